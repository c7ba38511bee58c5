package node

import (
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/system/sockuser"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// loopbackConn has only the addresses of a connection.
type loopbackConn struct{ net.Conn }

func (loopbackConn) LocalAddr() net.Addr  { return &net.TCPAddr{IP: net.IPv6loopback, Port: 1} }
func (loopbackConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv6loopback, Port: 2} }

func TestFailedLookupOfAUserIsRepeatedUntilItHasAResult(t *testing.T) {
	original := sockuser.Peer
	t.Cleanup(func() { sockuser.Peer = original })
	answer := func(uid int, err error) {
		sockuser.Peer = func(_, _ netip.AddrPort) (int, error) { return uid, err }
	}
	for _, later := range []struct {
		uid       int
		err, want error
	}{
		{uid: os.Geteuid()},
		{uid: os.Geteuid() + 1000, want: wire.ErrDenied},
		{err: sockuser.ErrNoOwner, want: wire.ErrDenied},
		{err: sockuser.ErrUnmapped, want: wire.ErrDenied},
	} {
		answer(0, syscall.EMFILE)
		check := (&access{ownUserOnly: true}).RestrictClient(loopbackConn{}, nil)
		err := check(wire.MethodPropose, raft.DefaultGroup, nil)
		require.ErrorIs(t, err, wire.ErrBusy)
		require.NotErrorIs(t, err, wire.ErrDenied)

		answer(later.uid, later.err)
		require.ErrorIs(t, check(wire.MethodPropose, raft.DefaultGroup, nil), later.want)
		answer(0, syscall.EMFILE)
		require.ErrorIs(t, check(wire.MethodPropose, raft.DefaultGroup, nil), later.want, "a result is kept")
	}
}
