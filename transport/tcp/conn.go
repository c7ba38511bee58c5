package tcp

import (
	"net"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/transport"
)

// unreadConn is a connection that returns an already consumed first byte again.
type unreadConn struct {
	net.Conn
	first []byte
}

func (c *unreadConn) Read(p []byte) (int, error) {
	if len(c.first) > 0 && len(p) > 0 {
		n := copy(p, c.first)
		c.first = c.first[n:]
		return n, nil
	}
	return c.Conn.Read(p)
}

// NetConn returns the underlying connection, like tls.Conn.NetConn, so that callers can set socket options.
func (c *unreadConn) NetConn() net.Conn { return c.Conn }

// setNoDelay disables Nagle's algorithm, unwrapping the connection if necessary. The writers do their own batching.
func setNoDelay(conn net.Conn) error {
	for {
		switch c := conn.(type) {
		case interface{ SetNoDelay(bool) error }:
			return c.SetNoDelay(true)
		case interface{ NetConn() net.Conn }:
			conn = c.NetConn()
		default:
			return nil
		}
	}
}

// sourceHost returns the remote IP address without the port. Connection limits are counted per host.
func sourceHost(conn net.Conn) string {
	address := conn.RemoteAddr()
	if address == nil {
		return ""
	}
	if host, _, err := net.SplitHostPort(address.String()); err == nil {
		return host
	}
	return address.String()
}

// frameBytesMax returns the size of the largest frame that a stream of this kind accepts.
func frameBytesMax(lane wire.Lane, local transport.Local) int {
	if lane == wire.LaneChunks {
		return max(local.FrameBytesMax, transport.ChunkBytesMax+64<<10)
	}
	return local.FrameBytesMax
}
