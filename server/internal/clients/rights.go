package clients

import (
	"cmp"
	"fmt"
	"net"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Authorizer determines the access rights of clients. See its alias, server.Authorizer.
type Authorizer interface {
	Authorize(conn net.Conn) Client
}

// Client describes a connected client. See its alias, server.Client.
type Client struct {
	Name   string
	Right  wire.Right
	NoFeed bool
}

// checkRight returns ErrDenied if the client may not call the method. The client is identified at its first request,
// because a TLS connection has no certificate before that.
func (k *connection) checkRight(m wire.Method, group raft.GroupID, change *raft.MembershipChange) error {
	if k.client.Right == 0 {
		k.client.Right, k.restriction = wire.RightAdmin, k.service.backend.Restrict(k.conn)
		if a := k.service.options.Authorizer; a != nil {
			k.client = a.Authorize(k.conn)
			k.client.Right = max(k.client.Right, wire.RightNone)
		}
	}
	need := m.Right()
	if k.restriction != nil && need > wire.RightNone {
		if err := k.restriction(m, group, change); err != nil {
			k.service.warn("request denied", k.conn, err)
			return err
		}
	}
	if need == wire.RightWrite && group == wire.CatalogGroup && k.service.backend.IsCatalog(group) {
		need = wire.RightAdmin
	}
	if k.client.Right < need {
		k.logDenied(m, need.String())
		return fmt.Errorf("%w: %s needs the right %s; %s has only the right %s", wire.ErrDenied, m, need,
			cmp.Or(k.client.Name, "this client"), k.client.Right)
	}
	if k.client.NoFeed && m.ReadsFeed() {
		const toFeed = "to read the feed"
		k.logDenied(m, toFeed)
		return fmt.Errorf("%w: %s needs the right %s (rights.feed); %s has only the right %s", wire.ErrDenied, m, toFeed,
			cmp.Or(k.client.Name, "this client"), k.client.Right)
	}
	return nil
}

func (k *connection) logDenied(m wire.Method, need string) {
	c := k.service
	if c.log == nil {
		return
	}
	ok, missed := c.denials.allow(k.client.Name, time.Now())
	if !ok {
		return
	}
	args := []any{
		"client", k.client.Name, "remote", k.conn.RemoteAddr().String(), "request", m.String(),
		"needs", need, "has", k.client.Right.String(),
	}
	if missed > 0 {
		args = append(args, "not_logged", missed)
	}
	c.log.Warn("request denied", args...)
}

// deniedClientsMax is how many clients' denied requests are logged in a minute.
const deniedClientsMax = 100

// denialLimiter allows one log line per client per minute, so that a client that keeps retrying cannot hide another.
type denialLimiter struct {
	mu          sync.Mutex
	windowStart time.Time
	logged      map[string]bool
	suppressed  int
}

// allow reports whether to log a denial, and how many denials of all clients were not logged since the last line.
func (l *denialLimiter) allow(name string, now time.Time) (ok bool, missed int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.logged == nil || now.Sub(l.windowStart) >= time.Minute {
		l.windowStart, l.logged = now, make(map[string]bool)
	}
	if l.logged[name] || len(l.logged) == deniedClientsMax {
		l.suppressed++
		return false, 0
	}
	l.logged[name] = true
	missed, l.suppressed = l.suppressed, 0
	return true, missed
}
