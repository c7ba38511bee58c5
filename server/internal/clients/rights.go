package clients

import (
	"cmp"
	"fmt"
	"net"

	"github.com/oarlock/oarlock/internal/wire"
)

// Authorizer determines the access rights of clients. See its alias, server.Authorizer.
type Authorizer interface {
	Authorize(conn net.Conn) Client
}

// Client describes a connected client. See its alias, server.Client.
type Client struct {
	Name  string
	Right wire.Right
}

// may says why the client may not call a method. Who it is shows with its first request: a TLS connection has no
// certificate before that.
func (k *connection) may(m wire.Method) error {
	if k.who.Right == 0 {
		k.who.Right = wire.RightAdmin
		if a := k.c.options.Authorizer; a != nil {
			k.who = a.Authorize(k.conn)
			k.who.Right = max(k.who.Right, wire.RightNone)
		}
	}
	if need := m.Right(); k.who.Right < need {
		return fmt.Errorf("%w: %s needs the right %s; %s has only the right %s", wire.ErrDenied, m, need,
			cmp.Or(k.who.Name, "this client"), k.who.Right)
	}
	return nil
}
