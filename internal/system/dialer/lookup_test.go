package dialer

import (
	"context"
	"encoding/binary"
	"io"
	"net"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// failingResolver uses a name server in memory, which gives each query the response code that code returns.
func failingResolver(code func() byte) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			var size [2]byte
			io.ReadFull(far, size[:])
			message := make([]byte, binary.BigEndian.Uint16(size[:]))
			if n, _ := io.ReadFull(far, message); n > 3 {
				message[2], message[3] = 0x81, 0x80|code()
				far.Write(append(size[:], message...))
			}
		}()
		return near, nil
	}}
}

// A test cannot set the search domains, so this name server fails only after the first lookup.
func TestKnownNameIsForgottenOnlyIfASecondLookupConfirmsIt(t *testing.T) {
	const serverFailure, noSuchName, queriesPerLookup = 2, 3, 2
	for second, forgotten := range map[byte]bool{serverFailure: false, noSuchName: true} {
		var queries atomic.Int32
		resolver := failingResolver(func() byte {
			if queries.Add(1) <= queriesPerLookup {
				return noSuchName
			}
			return second
		})
		l := lookup{host: "one.test.", previous: []net.IPAddr{{IP: net.IPv6loopback}}}
		_, err := l.ask(t.Context(), resolver)
		require.Error(t, err)
		require.Equal(t, forgotten, isAnswer(err), err)
	}
}
