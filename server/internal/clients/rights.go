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

// checkRight returns ErrDenied if the client may not call the method. The client is identified at its first request,
// because a TLS connection has no certificate before that.
func (k *connection) checkRight(m wire.Method) error {
	if k.client.Right == 0 {
		k.client.Right = wire.RightAdmin
		if a := k.service.options.Authorizer; a != nil {
			k.client = a.Authorize(k.conn)
			k.client.Right = max(k.client.Right, wire.RightNone)
		}
	}
	if need := m.Right(); k.client.Right < need {
		return fmt.Errorf("%w: %s needs the right %s; %s has only the right %s", wire.ErrDenied, m, need,
			cmp.Or(k.client.Name, "this client"), k.client.Right)
	}
	return nil
}
