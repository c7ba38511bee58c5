package testcluster

import (
	"fmt"
	"net"
	"runtime"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestReservedPortsAreGivenToNobodyElseWhileServersRestart(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux keeps the ports reserved")
	}
	reserved := map[int]bool{}
	for n := 1; n <= 20; n++ {
		first := Ports(t, n)
		for port := first; port < first+n; port++ {
			require.False(t, reserved[port], "port %d was reserved twice", port)
			reserved[port] = true
			address := fmt.Sprint("127.0.0.1:", port)
			for range 2 {
				listener, err := net.Listen("tcp", address)
				require.NoError(t, err)
				require.NoError(t, listener.Close())
			}
			_, err := net.Dial("tcp", address)
			require.ErrorIs(t, err, syscall.ECONNREFUSED)
			_, _, err = reserve(port)
			require.ErrorIs(t, err, syscall.EADDRINUSE)
		}
	}
	for range 2000 { // Without the reservation, dozens of these would get one of the 210 ports.
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		require.NoError(t, listener.Close())
		require.False(t, reserved[listener.Addr().(*net.TCPAddr).Port], "the system chose %s", listener.Addr())
	}
}
