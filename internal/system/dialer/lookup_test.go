package dialer

import (
	"bytes"
	"context"
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
)

// failingResolver uses a name server in memory, which gives each query the response code that code returns.
func failingResolver(code func() byte) *net.Resolver {
	return fakeResolver(func(message []byte) []byte {
		message[2], message[3] = 0x81, 0x80|code()
		return message
	})
}

func fakeResolver(respond func(query []byte) []byte) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		near, far := net.Pipe()
		go func() {
			defer far.Close()
			var size [2]byte
			io.ReadFull(far, size[:])
			message := make([]byte, binary.BigEndian.Uint16(size[:]))
			if n, _ := io.ReadFull(far, message); n > 3 {
				response := respond(message)
				far.Write(append(binary.BigEndian.AppendUint16(nil, uint16(len(response))), response...))
			}
		}()
		return near, nil
	}}
}

// familyResolver gives queries for IPv4 the response code v4, without an address. It answers those for IPv6 with v6, if that
// is not nil.
func familyResolver(v4 byte, v6 net.IP) *net.Resolver {
	const typeAAAA = 28
	return fakeResolver(func(query []byte) []byte {
		end := 12 + bytes.IndexByte(query[12:], 0) + 5
		response := slices.Concat(query[:2], []byte{0x81, 0x80, 0, 1, 0, 0, 0, 0, 0, 0}, query[12:end])
		switch {
		case query[end-3] != typeAAAA:
			response[3] |= v4
		case v6 != nil:
			response[7] = 1
			response = slices.Concat(response, []byte{0xc0, 12, 0, typeAAAA, 0, 1, 0, 0, 0, 30, 0, 16}, v6)
		}
		return response
	})
}

func TestFailureOfOneFamilyDeletesNoAddress(t *testing.T) {
	const serverFailure = 2
	old, fresh := net.IPAddr{IP: net.IPv4(127, 0, 0, 1)}, net.IPAddr{IP: net.IPv6loopback}
	l := lookup{host: "one.test.", previous: []net.IPAddr{old}}
	for range 50 { // The resolver reports the error of the later response.
		_, err := l.ask(t.Context(), familyResolver(serverFailure, nil))
		require.False(t, isAnswer(err), err)
	}
	for code, want := range map[byte][]net.IPAddr{serverFailure: {fresh, old}, 0: {fresh}} {
		addresses, err := l.ask(t.Context(), familyResolver(code, fresh.IP))
		require.NoError(t, err)
		require.True(t, sameAddresses(want, addresses), addresses)
	}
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

func TestUnconfirmedFamilyIsNotKeptForEver(t *testing.T) {
	const serverFailure = 2
	l := lookup{host: "one.test.", previous: []net.IPAddr{{IP: net.IPv4(127, 0, 0, 1)}}}
	for _, want := range []int{2, 2, 1} {
		addresses, err := l.ask(t.Context(), familyResolver(serverFailure, net.IPv6loopback))
		require.NoError(t, err)
		require.Len(t, addresses, want)
		l.doubtedAt = l.doubtedAt.Add(-unconfirmedMax / 2)
	}
}
