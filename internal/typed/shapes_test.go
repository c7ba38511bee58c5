package typed_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/typed"
)

// callWith returns a call of the method m with one argument, whose value is already encoded.
func callWith(key, value string) []byte {
	return fmt.Appendf(nil, "\x82\xa6Method\xa1m\xa4Args\x81\xda%s%s%s", []byte{byte(len(key) >> 8), byte(len(key))}, key, value)
}

func TestCommandsHaveOneShapeOnlyIfTheirValuesHaveOneType(t *testing.T) {
	types := [][]string{
		{"\xc0"},
		{"\xc2", "\xc3"},
		{"\x00", "\x03", "\xff", "\xcc\x80", "\xcf12345678", "\xd0\x80", "\xd312345678"},
		{"\xca1234", "\xcb12345678"},
		{"\xa0", "\xa2ä", "\xd9\x01a", "\xdb\x00\x00\x00\x01a"},
		{"\xc4\x00", "\xc5\x00\x01\xff"},
		{"\x80"},
		{"\x81\xa1a\x01", "\x81\xa1a\xcc\x80"},
		{"\x81\xa1b\x01"},
		{"\x81\xa1a\xc0"},
		{"\x90", "\xdc\x00\x00"},
		{"\x91\x01", "\x92\x02\xcc\x80", "\xdc\x10\x00" + strings.Repeat("\x01", 0x1000)},
		{"\x91\xa0"},
		{"\x91\x90"},
		{"\x91\x91\x01", "\x92\x91\x01\x92\x01\x02"},
		{"\x91\x81\xa1a\x01", "\x92\x81\xa1a\x01\x81\xa1a\x02"},
	}
	for i, values := range types {
		var shapes typed.Shapes
		shapes.Add(callWith("A", values[0]), true)
		for j, others := range types {
			for _, other := range others {
				require.Equal(t, i == j, shapes.Has(callWith("A", other)), "%q and %q", values[0], other)
			}
		}
		require.False(t, shapes.Has(callWith("B", values[0])))
		require.False(t, shapes.Has([]byte(strings.Replace(string(callWith("A", values[0])), "\xa1m", "\xa1n", 1))))
		shapes.Clear()
		require.False(t, shapes.Has(callWith("A", values[0])))
	}
}

func TestDamagedAndUnusualCommandsHaveNoShape(t *testing.T) {
	commands := [][]byte{nil, []byte("\x01"), callWith(strings.Repeat("k", 2000), "\x01")}
	for _, value := range []string{
		"", "\x01\x01", "\xcd\x01", "\xa2a", "\xc1", "\xd4\x00\x00", "\xa1\xff", "\xa3\xed\xa0\x80", "\xa4\xf4\x90\x80\x80",
		"\x81\x80\x01", "\xdf\xff\xff\xff\xff", strings.Repeat("\x81\x01", 1000) + "\x01",
		"\x91", "\x92\x01", "\x92\x01\xc0", "\x93\xa0\xa0\xa1\xff", "\x92\x90\x91\x01", "\x81\x90\x01", "\xdd\xff\xff\xff\xff\x01",
		strings.Repeat("\x91", 2000) + "\x01",
	} {
		commands = append(commands, callWith("A", value))
	}
	for _, command := range commands {
		var shapes typed.Shapes
		shapes.Add(callWith("A", "\xa1a"), true)
		shapes.Add(command, true)
		require.False(t, shapes.Has(command), "%q", command)
	}
}

func TestSetOfShapesIsBounded(t *testing.T) {
	var shapes typed.Shapes
	for i := range 1000 {
		shapes.Add(callWith(fmt.Sprint(i), "\x01"), true)
	}
	require.False(t, shapes.Has(callWith("0", "\x01")))
	require.True(t, shapes.Has(callWith("999", "\x01")))
}
