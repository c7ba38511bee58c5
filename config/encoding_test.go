package config

import (
	"encoding/binary"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/internal/text/textfile"
	"github.com/oarlock/oarlock/internal/text/units"
)

// encodeUTF16 encodes a file in the form that Windows editors call "Unicode".
func encodeUTF16(text string, order binary.AppendByteOrder) []byte {
	var b []byte
	for _, unit := range utf16.Encode([]rune(text)) {
		b = order.AppendUint16(b, unit)
	}
	return b
}

func TestFileWithBOMOrCRLFIsRead(t *testing.T) {
	want, err := Parse("c.toml", []byte(threeMemberFile))
	require.NoError(t, err)
	for name, text := range map[string]string{
		"byte-order mark":          "\ufeff" + threeMemberFile,
		"Windows' line ends":       strings.ReplaceAll(threeMemberFile, "\n", "\r\n"),
		"both":                     "\ufeff" + strings.ReplaceAll(threeMemberFile, "\n", "\r\n"),
		"UTF-16, little end first": string(encodeUTF16("\ufeff"+threeMemberFile, binary.LittleEndian)),
		"UTF-16, big end first":    string(encodeUTF16("\ufeff"+threeMemberFile, binary.BigEndian)),
		"no end of last line":      strings.TrimSpace(threeMemberFile),
	} {
		got, err := Parse("c.toml", []byte(text))
		require.NoError(t, err, name)
		require.Equal(t, want.Members, got.Members, name)
		require.Equal(t, want.Timing, got.Timing, name)
	}
	_, err = Parse("c.toml", []byte("\ufeff"+strings.Replace(threeMemberFile, "heartbeat_interval", "heartbeat", 1)))
	require.ErrorContains(t, err, "c.toml:6: timing.heartbeat: ", "the mark moves no line")
}

func TestErrorNamesTheWrongEncoding(t *testing.T) {
	for name, c := range map[string]struct {
		content []byte
		want    string
	}{
		"UTF-16 without its mark":   {encodeUTF16(threeMemberFile, binary.LittleEndian), "UTF-16 without a byte-order mark; save it as UTF-8"},
		"UTF-16 BE without a mark":  {encodeUTF16(threeMemberFile, binary.BigEndian), "UTF-16 without a byte-order mark; save it as UTF-8"},
		"UTF-16 that is cut":        {[]byte("\xff\xfe\n\x00#"), "c.toml:2: the file is in UTF-16, but has an incomplete character"},
		"UTF-32":                    {[]byte("\xff\xfe\x00\x00[\x00\x00\x00"), "is in UTF-32"},
		"a code page, in a comment": {[]byte("[cluster]\n# f\xfcr M\xfcnchen\n"), "c.toml:2: the text is not UTF-8; save the file as UTF-8"},
	} {
		_, err := Parse("c.toml", c.content)
		require.ErrorContains(t, err, c.want, name)
		var one *Error
		require.ErrorAs(t, err, &one, name)
	}
}

// TOML libraries of other languages write the same configuration in these forms.
func TestEveryFormOfTOMLIsRead(t *testing.T) {
	const form = `
cluster = {id = "0102030405060708090a0b0c0d0e0f10", insecure = false}
timing.heartbeat_interval = '50ms'
timing."election_timeout_max" = """
700 ms"""
limits = { sessions_max = +1_000, session_results_max = 0x10 }
sizes = {command_bytes_max = 0x10_0000, block_bytes_max = "3 MiB"}
member = [
  # the first
  {id = +1, address = "127.0.0.1:7101", data = 'one'},
  {address = "127.0.0.1:7102", data = "/srv/two", id = 0b10, priority = 0o7},
  {id = 0x3, address = "localhost:7103", client_address = "127.0.0.1:8103", data = "three", founder = false},
]
`
	c, err := Parse("c.toml", []byte(form))
	require.NoError(t, err)
	plain, err := Parse("c.toml", []byte(threeMemberFile))
	require.NoError(t, err)
	plain.Members[1].Priority = 7
	require.Equal(t, plain.Members, c.Members)
	require.Equal(t, plain.Cluster, c.Cluster)
	require.Equal(t, plain.Sizes, c.Sizes)
	require.Equal(t, 50*time.Millisecond, c.Timing.HeartbeatInterval)
	require.Equal(t, 700*time.Millisecond, c.Timing.ElectionTimeoutMax)
	require.EqualValues(t, 1000, c.Limits.SessionsMax)
	require.EqualValues(t, 16, c.Limits.SessionResultsMax)

	for _, mistake := range []struct{ old, new, want string }{
		{"insecure = false", `insecure = "no"`, `c.toml:2: cluster.insecure: must be written as true or false`},
		{"id = 0b10, ", "", "c.toml:11: member: has no id"},
		{"founder = false", "fonder = false", `c.toml:12: member.fonder: unknown key; did you mean "member.founder"?`},
		{"id = 0x3", "id = 0x1", "c.toml:12: member.id: member 1 is already defined on line 10"},
		{"priority = 0o7", "priority = 0x100", "c.toml:11: member.priority: 256 is out of range"},
		{"127.0.0.1:7102", "127.0.0.1:7101", "c.toml:11: member.2.address: "},
		{"'50ms'", "'50ms'\n\"timing.heartbeat_interval\" = '60ms'", "c.toml:4: timing.heartbeat_interval: is already set on line 3"},
		{"  # the first\n", "  1,\n", "write each member as [[member]]"},
	} {
		require.Equal(t, 1, strings.Count(form, mistake.old), mistake.old)
		_, err := Parse("c.toml", []byte(strings.Replace(form, mistake.old, mistake.new, 1)))
		require.ErrorContains(t, err, mistake.want)
	}
}

func TestDurationsMayContainSpaces(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"300 ms": 300 * time.Millisecond, " 1.5  s ": 1500 * time.Millisecond, "1 h 30 m": 90 * time.Minute, "1h 30m": 90 * time.Minute,
		"300\u00a0ms": 300 * time.Millisecond, "2 µs": 2 * time.Microsecond,
	} {
		got, err := units.ParseDuration(text)
		require.NoError(t, err, text)
		require.Equal(t, want, got, text)
	}
	for _, text := range []string{"3 00ms", "5 m s", "1 .5s", "300", "3 0", "", " ", "ms", "300 ms ms"} {
		_, err := units.ParseDuration(text)
		require.ErrorContains(t, err, `like "300ms"`, text)
	}
}

func TestTypographicCharactersAreNamed(t *testing.T) {
	for text, want := range map[string]string{
		"[cluster]\nid =\u00a01\n": "c.toml:2: unexpected character '\\u00a0'; the line contains a special space character (U+00A0): replace it with a normal space",
		"[cluster]\nid = “x”\n":    "c.toml:2: unexpected character '“'; the line contains a typographic quote (“): replace it with \"",
		"[cluster]\nid = \"x”\n":   "the line contains a typographic quote (”): replace it with \"",
		"[cluster]\nü = 3\n":       "c.toml:2: unexpected character 'ü'",
	} {
		_, err := Parse("c.toml", []byte(text))
		require.ErrorContains(t, err, want)
	}
}

func TestAddMemberNeverMakesTheFileInvalid(t *testing.T) {
	added := Member{ID: 4, Address: "127.0.0.1:7104", Data: "four"}
	const inline = `cluster = {id = "0102030405060708090a0b0c0d0e0f10"}
member = [{id = 1, address = "127.0.0.1:7101", data = "one"}]`
	for name, c := range map[string]struct {
		text  string
		taken bool
	}{
		"as init writes it":          {threeMemberFile, true},
		"as Windows' Notepad does":   {"\ufeff" + strings.ReplaceAll(strings.TrimSpace(threeMemberFile), "\n", "\r\n"), true},
		"in UTF-16":                  {string(encodeUTF16("\ufeff"+inline+"\n# the end", binary.LittleEndian)), false},
		"with its members in a list": {inline, false},
	} {
		path := filepath.Join(t.TempDir(), "c.toml")
		require.NoError(t, os.WriteFile(path, []byte(c.text), 0o600))
		conf, err := Load(path)
		require.NoError(t, err, name)
		err = conf.AddMember(added)
		again, broken := Load(path)
		require.NoError(t, broken, name)
		_, absent := again.Member(4)
		if c.taken {
			require.NoError(t, err, name)
			require.NoError(t, absent, name)
			continue
		}
		require.ErrorContains(t, err, "add the member by hand:\n\n[[member]]\nid = 4\n", name)
		require.Error(t, absent, name)
		require.Len(t, conf.Members, 1, name)
	}
}

// The oracle is package utf16: a file is valid if its units survive a round trip.
func TestTextIsDecodedExactlyOrRefused(t *testing.T) {
	units := rapid.SampledFrom([]uint16{'a', '\n', 0xe9, 0xd83d, 0xde00, 0xfffd, 0xfdff, 0xfeff, 0xfffe, 0xbfef})
	rapid.Check(t, func(t *rapid.T) {
		// The padding moves the units across the end of the library's buffers.
		padding := rapid.OneOf(rapid.Just(0), rapid.IntRange(2040, 2050), rapid.IntRange(4088, 4098)).Draw(t, "padding")
		written := append(slices.Repeat([]uint16{' '}, padding), rapid.SliceOfN(units, 0, 6).Draw(t, "units")...)
		want := string(utf16.Decode(written))
		isValid := slices.Equal(written, utf16.Encode([]rune(want)))
		content := []byte("\ufeff" + want)
		if order := rapid.SampledFrom([]binary.AppendByteOrder{nil, binary.LittleEndian, binary.BigEndian}).Draw(t, "order"); order != nil {
			content = order.AppendUint16(nil, 0xfeff)
			for _, unit := range written {
				content = order.AppendUint16(content, unit)
			}
		} else if !isValid {
			content = slices.Insert(content, rapid.IntRange(len("\ufeff")+padding, len(content)).Draw(t, "fault"), 0xfc)
		}
		got, err := textfile.Decode(content)
		if !isValid {
			require.Error(t, err)
			require.True(t, strings.HasPrefix(want, string(got)))
			return
		}
		require.NoError(t, err)
		require.Equal(t, want, string(got))
	})
}
