package testcluster

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// Address reserves a port as [Ports] does, and returns its address.
func Address(t testing.TB) string {
	t.Helper()
	return fmt.Sprint("127.0.0.1:", Ports(t, 1))
}

// Listen listens on a reserved port. The listener is closed when the test ends, unless it was closed before.
func Listen(t testing.TB) net.Listener {
	t.Helper()
	listener, err := net.Listen("tcp", Address(t))
	require.NoError(t, err)
	t.Cleanup(func() {
		if err := listener.Close(); !errors.Is(err, net.ErrClosed) {
			require.NoError(t, err)
		}
	})
	return listener
}

// Ports reserves n consecutive ports of 127.0.0.1 until the test ends, and returns the first. A server in any process
// can listen there, stop and listen again; while none listens, connections are refused. The system gives the ports to
// no other call of Ports, no listener on port 0 and no outgoing connection.
//
// That holds on Linux. On other systems the ports are only known to be free when Ports returns.
func Ports(t testing.TB, n int) (first int) {
	t.Helper()
	var held []func() error
	release := func() {
		for _, closeSocket := range held {
			require.NoError(t, closeSocket())
		}
		held = nil
	}
	for failures := 0; len(held) < n; {
		port, closeSocket, err := reserve(first + len(held))
		if err != nil {
			release()
			first, failures = 0, failures+1
			require.Less(t, failures, 10_000, "cannot reserve %d consecutive ports: %v", n, err)
			continue
		}
		first, held = cmp.Or(first, port), append(held, closeSocket)
	}
	if runtime.GOOS != "linux" {
		release()
	}
	t.Cleanup(release)
	return first
}

// reserve binds a socket to the port want, or to any free port if want is 0, but does not listen. It sets SO_REUSEADDR
// only after the bind. So the bind fails if the port is in use or reserved, but a server, which sets that option before
// its own bind, can listen there.
func reserve(want int) (port int, closeSocket func() error, err error) {
	syscall.ForkLock.RLock() // A child process must not inherit the socket.
	defer syscall.ForkLock.RUnlock()
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM, 0)
	if err != nil {
		return 0, nil, err
	}
	syscall.CloseOnExec(socket)
	bindErr := syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}, Port: want})
	bound, err := syscall.Getsockname(socket)
	if err = errors.Join(bindErr, err, syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1)); err != nil {
		return 0, nil, errors.Join(err, syscall.Close(socket))
	}
	return bound.(*syscall.SockaddrInet4).Port, func() error { return syscall.Close(socket) }, nil
}
