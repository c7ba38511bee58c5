package clients

import (
	"encoding/hex"
	"flag"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
)

var rewriteDocs = flag.Bool("rewrite-docs", false, "write the servers' lines in docs/spec/client-protocol.md anew instead of comparing with them")

const clientProtocol = "../../../docs/spec/client-protocol.md"

var hexBytes = regexp.MustCompile(`^[0-9a-f ]*`)

// This test replays every example in docs/spec/client-protocol.md. It sends each line that begins with ">", and compares the
// response byte for byte with the line that begins with "<".
func TestDocumentedExchangesMatchTheServer(t *testing.T) {
	text, err := os.ReadFile(clientProtocol)
	require.NoError(t, err)
	lines := strings.Split(string(text), "\n")
	methods := map[wire.Method]int{}
	for at := 0; at < len(lines); at++ {
		if lines[at] == "```exchange" {
			bubble.Test(t, func(t *testing.T) { at = playExchange(t, lines, at+1, methods) })
		}
	}
	for m := wire.MethodHello; m <= wire.MethodLast; m++ {
		if m.String() != "" { // not every number is in use
			require.Positive(t, methods[m], "%s has no example", m)
		}
	}
	if *rewriteDocs {
		require.NoError(t, os.WriteFile(clientProtocol, []byte(strings.Join(lines, "\n")), 0o644))
	}
}

func playExchange(t *testing.T, lines []string, at int, methods map[wire.Method]int) (end int) {
	f := newFakeBackend()
	c := New(f, Options{}, nil)
	defer c.Close()
	v := connectClient(t, c)
	for ; lines[at] != "```"; at++ {
		line := lines[at]
		direction, rest := line[0], line[1:]
		rest = strings.TrimPrefix(rest, " ")
		raw, err := hex.DecodeString(strings.ReplaceAll(hexBytes.FindString(rest), " ", ""))
		require.NoError(t, err, line)
		switch direction {
		case '>':
			request, _, err := wire.ParseClientRequest(raw)
			require.NoError(t, err, line)
			require.Equal(t, raw, wire.AppendClientRequest(nil, &request), line)
			methods[request.Method]++
			_, err = v.conn.Write(raw)
			require.NoError(t, err)
		case '<':
			got, err := v.receiveRaw()
			require.NoError(t, err)
			if *rewriteDocs {
				lines[at] = "< " + formatHex(got) + " " + strings.TrimSpace(rest[len(hexBytes.FindString(rest)):])
				continue
			}
			require.Equal(t, hex.EncodeToString(raw), hex.EncodeToString(got), line)
		case '!':
			f.leader = false // the page explains that "!" marks a change of leader
		default:
			t.Fatalf("%q begins with neither > nor < nor !", line)
		}
	}
	return at
}

// formatHex formats b as hexadecimal, in groups of four bytes.
func formatHex(b []byte) string {
	var s strings.Builder
	for i := range b {
		if i > 0 && i%4 == 0 {
			s.WriteByte(' ')
		}
		s.WriteString(hex.EncodeToString(b[i : i+1]))
	}
	return s.String()
}
