package errno

import (
	"net"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestCodesOfWindowsCountOnlyThere(t *testing.T) {
	require.Contains(t, codes("windows", syscall.ENOSPC), syscall.Errno(112))
	require.Contains(t, codes("windows", syscall.ENOSPC), syscall.ENOSPC, "simulated disks return the Unix name")
	require.Equal(t, []syscall.Errno{syscall.ENOSPC}, codes("linux", syscall.ENOSPC))
}

func TestRefusedConnectionIsRecognized(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer listener.Close()
	conn, err := net.Dial("tcp", listener.Addr().String())
	require.NoError(t, err)
	defer conn.Close()

	// The connection holds its local port, and nothing listens there.
	_, err = net.Dial("tcp", conn.LocalAddr().String())
	require.True(t, Is(err, syscall.ECONNREFUSED), "%v", err)
	require.True(t, InText(err.Error(), syscall.ECONNREFUSED))
	require.False(t, Is(err, syscall.ENOSPC))
	require.False(t, InText(err.Error(), syscall.ENOSPC))
}
