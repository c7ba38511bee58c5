// Package dialer opens TCP connections while name servers are slow or down. Every default dial function uses it
// (design/members.md#addresses).
package dialer

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/internal/system/forks"
	"github.com/oarlock/oarlock/internal/system/progress"
)

const (
	// lookupGrace is how long a lookup may run before the name's last addresses are tried. It is also the pause between
	// the failing lookups of one dial.
	lookupGrace = 500 * time.Millisecond
	// attemptDelay is the head start that each address of a name has over the next one (RFC 8305, section 5).
	attemptDelay = 300 * time.Millisecond
)

// Dialer remembers the lookups of its own dials. Its zero value is ready for use, and it is safe for concurrent use.
type Dialer struct {
	// Lookup and Connect replace the system's resolver and sockets in tests. Both may be nil.
	Lookup  func(ctx context.Context, host string) ([]net.IPAddr, error)
	Connect func(ctx context.Context, address string) (net.Conn, error)

	mu    sync.Mutex
	names map[string]*name
}

// Dial connects to host:port. It looks a host name up each time, or joins the lookup that is running. That lookup
// continues if ctx ends. While it fails or is slow, Dial tries the addresses that the name had last.
func (d *Dialer) Dial(ctx context.Context, address string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(address)
	if _, notNumeric := netip.ParseAddr(host); err != nil || host == "" || notNumeric == nil {
		return d.connect(ctx, address)
	}
	l := d.lookUp(host)
	if len(l.previous) > 0 && !l.answersPromptly(ctx) {
		return d.dialPrevious(ctx, l, port)
	}
	addresses, err := l.wait(ctx)
	if err != nil {
		return nil, err
	}
	return d.connectAny(ctx, addresses, port)
}

// dialPrevious tries the addresses that a name had before the lookup l, until a lookup replaces them.
func (d *Dialer) dialPrevious(ctx context.Context, l *lookup, port string) (net.Conn, error) {
	previous := l.previous
	attempt, cancel := context.WithCancel(ctx)
	latest := make(chan *lookup)
	go func() { latest <- d.cancelOnChange(attempt, cancel, l) }()
	conn, previousErr := d.connectAny(attempt, previous, port)
	cancel()
	l = <-latest
	if previousErr == nil {
		return conn, nil
	}
	addresses, err := l.wait(ctx)
	switch {
	case err != nil:
		return nil, fmt.Errorf("%w; at the last known address: %w", err, previousErr)
	case sameAddresses(addresses, previous):
		return nil, previousErr
	}
	return d.connectAny(ctx, addresses, port)
}

// cancelOnChange repeats a failing lookup until ctx ends, and calls cancel if the answer differs from l.previous. An
// attempt at an abandoned address may hang, and must not delay the new one. It returns the latest lookup.
func (d *Dialer) cancelOnChange(ctx context.Context, cancel func(), l *lookup) *lookup {
	previous := l.previous
	for {
		if addresses, err := l.wait(ctx); isAnswer(err) {
			if !sameAddresses(addresses, previous) {
				cancel()
			}
			return l
		}
		select {
		case <-ctx.Done():
			return l
		case <-time.After(lookupGrace):
			l = d.lookUp(l.host)
		}
	}
}

type suspectKey struct{}

// Suspect returns a context for a dial that asks whether the process at a numeric address has ended. If the name still has
// that address, the dial tries it first, and returns its refusal without waiting for the other addresses.
func Suspect(ctx context.Context, address string) context.Context {
	return context.WithValue(ctx, suspectKey{}, address)
}

// connectAny tries the addresses in order, with overlapping attempts, and returns the first connection. If all fail, it
// returns the error of the first address.
func (d *Dialer) connectAny(ctx context.Context, addresses []net.IPAddr, port string) (conn net.Conn, err error) {
	progress.Note(ctx) // The lookup may have used most of the caller's timeout.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	suspect := slices.IndexFunc(addresses, func(a net.IPAddr) bool { return net.JoinHostPort(a.String(), port) == ctx.Value(suspectKey{}) })
	if suspect > 0 {
		addresses = slices.Concat(addresses[suspect:], addresses[:suspect])
	}
	type outcome struct {
		first bool
		conn  net.Conn
		err   error
	}
	outcomes := make(chan outcome)
	for started, ended := 0, 0; ; {
		var next <-chan time.Time
		if started == 0 || started < len(addresses) && ctx.Err() == nil {
			first, address := started == 0, net.JoinHostPort(addresses[started].String(), port)
			go func() {
				conn, err := d.connect(ctx, address)
				outcomes <- outcome{first, conn, err}
			}()
			started++
			next = time.After(attemptDelay)
		}
		if ended == started {
			break
		}
		select {
		case <-next:
		case o := <-outcomes:
			ended++
			switch {
			case o.err == nil && conn == nil:
				conn = o.conn
				cancel()
			case o.err == nil:
				o.conn.Close() //nolint:errcheck // another address has already connected
			case o.first:
				err = o.err
				if suspect >= 0 && errno.Is(err, syscall.ECONNREFUSED) {
					cancel()
				}
			}
		}
	}
	if conn != nil {
		return conn, nil
	}
	return nil, err
}

func (d *Dialer) connect(ctx context.Context, address string) (net.Conn, error) {
	if d.Connect != nil {
		return d.Connect(ctx, address)
	}
	return forks.Dial(ctx, address)
}
