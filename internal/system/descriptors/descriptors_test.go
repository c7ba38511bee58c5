//go:build unix

package descriptors

import (
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// wrappedConn exposes its underlying connection in the same way as tls.Conn.
type wrappedConn struct{ net.Conn }

func (c wrappedConn) NetConn() net.Conn { return c.Conn }

func TestHighestDescriptorNumbersAreReserved(t *testing.T) {
	var before syscall.Rlimit
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &before))
	lower := before
	lower.Cur = 100
	require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &lower))
	defer func() { require.NoError(t, syscall.Setrlimit(syscall.RLIMIT_NOFILE, &before)) }()
	require.Equal(t, 50, Reserve(512))
	require.Equal(t, 10, Reserve(10))

	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	one := func() net.Conn {
		conn, err := net.Dial("tcp", listener.Addr().String())
		require.NoError(t, err)
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	kept, refused := 0, 0
	for refused == 0 {
		if conn := one(); Reserved(wrappedConn{conn}, 30) {
			require.NoError(t, conn.Close())
			refused++
			continue
		}
		kept++
		require.Less(t, kept, 70)
	}
	for range 29 { // Connections in the listener's backlog use no descriptors.
		f, err := os.Open(os.DevNull)
		require.NoError(t, err, "a reserved descriptor was taken")
		defer f.Close()
	}
	require.True(t, Reserved(one(), 30))
}

func TestConnectionWithoutADescriptorIsNotReserved(t *testing.T) {
	a, b := net.Pipe()
	defer a.Close()
	defer b.Close()
	require.False(t, Reserved(a, 1<<20))
}
