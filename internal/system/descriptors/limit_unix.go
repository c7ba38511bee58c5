//go:build unix

package descriptors

import (
	"math"
	"net"
	"syscall"
)

// descriptorLimit returns how many descriptors the process may open, or 0 if unknown. The Go runtime raises the limit
// at startup. The result is not cached, because the limit can change while the process runs.
func descriptorLimit() int {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return 0
	}
	return int(min(uint64(l.Cur), math.MaxInt32)) //nolint:unconvert // The field is signed on some systems
}

// descriptorNumber returns the file descriptor of a connection. It looks through wrappers such as TLS.
func descriptorNumber(conn net.Conn) (n int, ok bool) {
	for {
		switch c := conn.(type) {
		case syscall.Conn:
			raw, err := c.SyscallConn()
			if err == nil {
				err = raw.Control(func(fd uintptr) { n = int(fd) })
			}
			return n, err == nil // An error means that the connection is closed.
		case interface{ NetConn() net.Conn }:
			conn = c.NetConn()
		default:
			return 0, false
		}
	}
}
