package clients

import (
	"net"

	"github.com/oarlock/oarlock/internal/wire"
)

// localConn is the client's end of a connection within the process. It implements wire.LocalServer.
type localConn struct {
	net.Conn
	served *connection
}

// Connect returns the client's end of a new connection, and serves the other end until either is closed.
func (c *Service) Connect() net.Conn {
	clientEnd, serverEnd := net.Pipe()
	k := newConnection(c, serverEnd)
	k.isLocal = true
	go c.serveConnection(k)
	return &localConn{Conn: clientEnd, served: k}
}

// Enqueue implements wire.LocalServer.
func (l *localConn) Enqueue(p wire.LocalProposal, done wire.LocalCompletion) wire.LocalTurn {
	if err := l.served.checkRight(wire.MethodPropose, p.Group, nil); err != nil {
		done.Complete(nil, err)
		return nil
	}
	return l.served.service.backend.Enqueue(p, done)
}

// Hint implements wire.LocalServer.
func (l *localConn) Hint(err error) error { return l.served.service.backend.Hint(err) }
