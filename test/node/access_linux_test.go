//go:build !oarlock_portable

package oarlock_test

import (
	"context"
	"net"
	"os"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

// giveAway makes a socket that of another user.
func giveAway(raw syscall.RawConn) (err error) {
	if failed := raw.Control(func(fd uintptr) { err = syscall.Fchown(int(fd), 61002, -1) }); failed != nil {
		return failed
	}
	return err
}

func dialAsOtherUser(ctx context.Context, address string) (net.Conn, error) {
	dialer := net.Dialer{Control: func(_, _ string, raw syscall.RawConn) error { return giveAway(raw) }}
	return dialer.DialContext(ctx, "tcp", address)
}

func requireRoot(t *testing.T) {
	if os.Chown(t.TempDir(), 61002, -1) != nil {
		t.Skip("only root can act as two users")
	}
}

func TestLoopbackAdmitsAnotherUserOnlyWithInsecure(t *testing.T) {
	requireRoot(t)
	c, status := newListedCluster(t, 1), wire.ClientRequest{Method: wire.MethodStatus}
	c.run(1)
	c.requireOneHistory()
	err := c.ask(1, dialAsOtherUser, status)
	require.ErrorIs(t, err, wire.ErrDenied)
	require.Regexp(t, "uid 61002.*secret.*insecure", err)

	c.Stop(1)
	c.change = func(o *oarlock.Options) { o.Insecure = true }
	c.run(1)
	require.NoError(t, c.ask(1, dialAsOtherUser, status))
}

// otherUsersListener gives away each connection that it accepts.
type otherUsersListener struct{ net.Listener }

func (l otherUsersListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	raw, err := conn.(*net.TCPConn).SyscallConn()
	if err != nil {
		return nil, err
	}
	return conn, giveAway(raw)
}

func TestServerExchangesNoMessageWithAnotherUsersServer(t *testing.T) {
	requireRoot(t)
	slowtest.Mark(t)
	c := newListedCluster(t, 2)
	c.run(1, 2)
	c.requireOneHistory()
	c.Stop(2)
	listener, err := net.Listen("tcp", c.Address(2))
	require.NoError(t, err)
	defer listener.Close()
	c.change = func(o *oarlock.Options) {
		o.Insecure, o.Listener, o.Dial = true, otherUsersListener{listener}, dialAsOtherUser
	}
	c.run(2)
	testcluster.Wait(t, "a refusal in each direction", func() bool {
		status := c.Nodes[1].Server().Status().Transport
		return status.RefusedConns > 0 && strings.Contains(status.Peers[0].Error, "another user")
	})
}
