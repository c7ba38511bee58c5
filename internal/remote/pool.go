package remote

import (
	"context"
	"net"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// poolIdleMax is how long a Pool trusts an unused connection. A firewall may forget an older one in silence.
const poolIdleMax = 30 * time.Second

// DialFunc opens a connection to a client address.
type DialFunc = func(ctx context.Context, address string) (net.Conn, error)

// Pool keeps the connection of an answered Question for the next dial of that address (design/clients.md#reused-connections).
// Its zero value is ready for use, and it is safe for concurrent use.
type Pool struct {
	mu     sync.Mutex
	idle   map[string]*pooledConn
	closed bool
}

// pooledConn is a connection that may return to its Pool.
type pooledConn struct {
	net.Conn
	pool     *Pool
	dialTime time.Duration
	paged    bool      // the server sends its status in pages
	idleAt   time.Time // when it last returned; zero for a new connection
}

// Over returns a function that dials only if the pool has no connection. All functions of one pool must present the same
// certificate. If p is nil, Over returns dial.
func (p *Pool) Over(dial DialFunc) DialFunc {
	if p == nil {
		return dial
	}
	return func(ctx context.Context, address string) (net.Conn, error) {
		if kept := p.swap(address, nil); kept != nil {
			if time.Since(kept.idleAt) < poolIdleMax && kept.SetDeadline(time.Time{}) == nil {
				return kept, nil
			}
			kept.discard()
		}
		began := time.Now()
		conn, err := dial(ctx, address)
		if err != nil {
			return nil, err
		}
		return &pooledConn{Conn: conn, pool: p, dialTime: time.Since(began)}, nil
	}
}

// swap stores conn, and returns the connection that the pool does not keep. Both may be nil.
func (p *Pool) swap(address string, conn *pooledConn) *pooledConn {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return conn
	}
	if p.idle == nil {
		p.idle = make(map[string]*pooledConn)
	}
	old := p.idle[address]
	p.idle[address] = conn
	return old
}

// Close closes the idle connections, and those that return later.
func (p *Pool) Close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, conn := range p.idle {
		conn.discard()
	}
	p.idle, p.closed = nil, true
}

func (c *pooledConn) discard() {
	if c != nil {
		_ = c.Close() // No request is pending, so an error changes nothing.
	}
}

// reusedConn returns conn if it has been idle in a pool, or else nil.
func reusedConn(conn net.Conn) *pooledConn {
	if c, ok := conn.(*pooledConn); ok && !c.idleAt.IsZero() {
		return c
	}
	return nil
}

// release is like Close, but returns the connection to its pool, if it has one.
func (s *Stream) release() {
	if c, ok := s.conn.(*pooledConn); ok && s.writer.isIdle() && !s.responses.IsMidResponse() && ownsAddress(&s.Hello, s.Address) {
		s.conn, c.idleAt = nil, time.Now()
		c.paged = s.Hello.StatusPages
		c.pool.swap(s.Address, c).discard()
	}
	s.Close()
}

// ownsAddress reports whether an address belongs only to the server that has answered there. At a load balancer, the next
// connection must be able to reach another server.
func ownsAddress(hello *wire.ClientHello, address string) bool {
	owns := hello.PeerAddress == address
	for _, m := range hello.Members {
		if m.Address == address && m.ID != hello.Server {
			return false
		}
		owns = owns || m.Address == address
	}
	return owns
}
