package statetext

import (
	"bytes"
	"io"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock/internal/testcluster"
)

func opened(state []byte) *io.SectionReader {
	return io.NewSectionReader(bytes.NewReader(state), 0, int64(len(state)))
}

func isMessagePack(t *testing.T, state []byte) bool {
	is, err := IsMessagePack(opened(state))
	require.NoError(t, err)
	return is
}

func textOf(state []byte, schema ...string) (string, error) {
	var text strings.Builder
	err := Write(&text, opened(state), schema)
	return text.String(), err
}

func TestStateAsTextHasOneLineForEachValue(t *testing.T) {
	state, err := msgpack.Marshal(struct {
		Accounts map[[2]int][]any
		Empty    []int
		At       time.Time
	}{map[[2]int][]any{{1, 2}: {"a\nb", []byte{0xff}, -0.1, nil}}, []int{}, time.Unix(1, 0)})
	require.NoError(t, err)
	text, err := textOf(state)
	require.NoError(t, err)
	require.Equal(t, `state["Accounts"][1, 2][0] = "a\nb"
state["Accounts"][1, 2][1] = "\xff"
state["Accounts"][1, 2][2] = -0.1
state["Accounts"][1, 2][3] = <nil>
state["Empty"] = []
state["At"] = 1970-01-01T00:00:01Z
`, text)
	require.True(t, isMessagePack(t, state))

	others := [][]byte{append(state, 0), {0xc1}, {0xc6, 0x7f, 0xff, 0xff, 0xff}, bytes.Repeat([]byte{0x91}, 1<<20)}
	for cut := range state {
		others = append(others, state[:cut])
	}
	for _, other := range others {
		_, err := textOf(other)
		require.ErrorIs(t, err, ErrOtherFormat, "%.40q", other)
		require.False(t, isMessagePack(t, other), "%.40q", other)
	}
}

func TestPythonStateWithATaggedValueHasAText(t *testing.T) {
	state := []byte("\x81\xa4Tags\xc1\x92\xa5tuple\x07")
	text, err := textOf(state)
	require.NoError(t, err)
	require.Equal(t, "state[\"Tags\"][tagged][0] = \"tuple\"\nstate[\"Tags\"][tagged][1] = 7\n", text)
	require.False(t, isMessagePack(t, state))
}

func TestChangeOfOneValueChangesOneLineOfTheStateAsText(t *testing.T) {
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	var numbers []*int
	var generate func(depth int) any
	generate = func(depth int) any {
		switch random.IntN(3) * min(depth, 1) {
		case 1:
			return []any{generate(depth - 1), generate(depth - 1)}
		case 2:
			return struct{ A, B any }{generate(depth - 1), generate(depth - 1)}
		}
		number := random.IntN(1 << 20)
		numbers = append(numbers, &number)
		return &number
	}
	for range 200 {
		numbers = nil
		state := generate(6)
		lines := func() []string {
			encoded, err := msgpack.Marshal(state)
			require.NoError(t, err)
			text, err := textOf(encoded)
			require.NoError(t, err)
			return strings.Split(strings.TrimSuffix(text, "\n"), "\n")
		}
		want, changed := lines(), random.IntN(len(numbers))
		require.Len(t, want, len(numbers), "seed %d", seed)
		*numbers[changed] = -1
		path, _, _ := strings.Cut(want[changed], " = ")
		want[changed] = path + " = -1"
		require.Equal(t, want, lines(), "seed %d", seed)
	}
}

func TestPythonKeyWithADateAndABoolHasAText(t *testing.T) {
	readers, err := pythonKeyParts("table[tuple[date,bool,date,bool]]")
	require.NoError(t, err)
	key := []byte("\x00\x00\x01\x00\x37\xb9\xdb\x01")
	for i, want := range []string{"0001-01-01", "false", "9999-12-31", "true"} {
		var text string
		text, key, err = readers[i].read(style{}, key)
		require.NoError(t, err)
		require.Equal(t, want, text)
	}
	require.Empty(t, key)
}
