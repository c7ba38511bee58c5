package dialer

import (
	"context"
	"errors"
	"net"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/system/progress"
)

const (
	// LookupTimeout ends a lookup that the resolver has not ended. A resolver waits 5 s for each silent name server, and
	// does so again for each search domain.
	LookupTimeout = time.Minute
	// namesMax limits the names whose addresses a Dialer remembers.
	namesMax = 1024
	// unconfirmedMax is how long a family's addresses outlast answers that have only the other family. Where one search domain
	// always fails, no lookup ever confirms that they are gone.
	unconfirmedMax = time.Hour
)

// name is what a Dialer knows about a host name. It has addresses, a running lookup, or both.
type name struct {
	addresses  []net.IPAddr // the latest answer
	answeredAt time.Time
	doubtedAt  time.Time // since when the answers have lacked some of the addresses, or zero
	running    *lookup
}

// lookup is one request to the resolver.
type lookup struct {
	host      string
	previous  []net.IPAddr // the name's addresses when the lookup began
	began     time.Time
	doubtedAt time.Time // as in name; ask updates it
	cancel    context.CancelFunc

	done      chan struct{} // closed after addresses and err are set
	addresses []net.IPAddr
	err       error
}

// Resolve returns the addresses of a host name. It shares its lookup with the dials.
func (d *Dialer) Resolve(ctx context.Context, host string) ([]net.IPAddr, error) {
	return d.lookUp(host).wait(ctx)
}

// lookUp returns the running lookup of host, and starts one if there is none.
func (d *Dialer) lookUp(host string) *lookup {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.names == nil {
		d.names = make(map[string]*name)
	}
	n := d.names[host]
	if n == nil {
		n = &name{}
		d.names[host] = n
	}
	if n.running == nil {
		ctx, cancel := context.WithTimeout(context.Background(), LookupTimeout)
		n.running = &lookup{host: host, previous: n.addresses, doubtedAt: n.doubtedAt, began: time.Now(), cancel: cancel, done: make(chan struct{})}
		go d.run(ctx, n, n.running)
	}
	return n.running
}

// run performs a lookup and records its answer.
func (d *Dialer) run(ctx context.Context, n *name, l *lookup) {
	defer l.cancel()
	defer close(l.done)
	if d.Lookup != nil {
		l.addresses, l.err = d.Lookup(ctx, l.host)
	} else {
		l.addresses, l.err = l.ask(ctx, net.DefaultResolver)
	}
	if l.err == nil && len(l.addresses) == 0 {
		l.err = &net.DNSError{Err: "no such host", Name: l.host, IsNotFound: true}
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	n.running = nil
	if isAnswer(l.err) {
		n.addresses, n.answeredAt = l.addresses, time.Now()
		n.doubtedAt = l.doubtedAt
	}
	if len(n.addresses) == 0 {
		delete(d.names, l.host)
	}
	if len(d.names) > namesMax {
		d.forgetOldest()
	}
}

// ask looks the name up. Go's resolver hides the failure of a search domain, and that of one address family: it then reports
// the other family, or that the name does not exist. So a strict lookup of that one family must confirm an answer before it
// deletes the family's addresses. The first lookup is not strict, because a later search domain may have the name.
func (l *lookup) ask(ctx context.Context, resolver *net.Resolver) ([]net.IPAddr, error) {
	addresses, err := resolver.LookupIPAddr(ctx, l.host)
	if !isAnswer(err) {
		return nil, err
	}
	strict := net.Resolver{PreferGo: resolver.PreferGo, Dial: resolver.Dial, StrictErrors: true}
	var unconfirmed []net.IPAddr
	for _, family := range []string{"ip4", "ip6"} {
		previous := ofFamily(l.previous, family)
		if len(previous) == 0 || len(ofFamily(addresses, family)) > 0 {
			continue
		}
		found, strictErr := strict.LookupIP(ctx, family, l.host)
		for _, ip := range found {
			addresses = append(addresses, net.IPAddr{IP: ip})
		}
		// If the hosts file has only the other family, the error is a net.AddrError.
		if _, isDNS := errors.AsType[*net.DNSError](strictErr); isDNS && !isAnswer(strictErr) {
			unconfirmed, err = append(unconfirmed, previous...), strictErr
		}
	}
	if len(addresses) == 0 {
		return nil, err
	}
	if l.doubtedAt.IsZero() {
		l.doubtedAt = time.Now()
	}
	if len(unconfirmed) == 0 || time.Since(l.doubtedAt) >= unconfirmedMax {
		unconfirmed, l.doubtedAt = nil, time.Time{}
	}
	return slices.Concat(addresses, unconfirmed), nil
}

func ofFamily(addresses []net.IPAddr, family string) []net.IPAddr {
	return slices.DeleteFunc(slices.Clone(addresses), func(a net.IPAddr) bool { return (a.IP.To4() != nil) != (family == "ip4") })
}

// forgetOldest removes the idle name with the oldest answer. The caller holds mu.
func (d *Dialer) forgetOldest() {
	oldest := ""
	for host, n := range d.names {
		if n.running == nil && (oldest == "" || n.answeredAt.Before(d.names[oldest].answeredAt)) {
			oldest = host
		}
	}
	delete(d.names, oldest)
}

// CancelLookups ends the running lookups. The Dialer's owner calls it when it closes. The Dialer stays usable.
func (d *Dialer) CancelLookups() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, n := range d.names {
		if n.running != nil {
			n.running.cancel()
		}
	}
}

// isAnswer reports whether a lookup with this error has reached a name server. That the name does not exist is an answer
// too: its address may belong to another machine by now (RFC 8767, section 4).
func isAnswer(err error) bool {
	failure, ok := errors.AsType[*net.DNSError](err)
	return err == nil || ok && failure.IsNotFound
}

// sameAddresses ignores the order, which name servers rotate.
func sameAddresses(a, b []net.IPAddr) bool {
	isNew := func(x net.IPAddr) bool {
		return !slices.ContainsFunc(b, func(y net.IPAddr) bool { return x.IP.Equal(y.IP) && x.Zone == y.Zone })
	}
	return len(a) == len(b) && !slices.ContainsFunc(a, isNew)
}

// answersPromptly waits until the lookup is lookupGrace old. It returns false if there is no answer by then, unless ctx
// has ended first.
func (l *lookup) answersPromptly(ctx context.Context) bool {
	select {
	case <-l.done:
		return isAnswer(l.err)
	case <-time.After(lookupGrace - time.Since(l.began)):
		return false
	case <-ctx.Done():
		return true
	}
}

// wait returns the result of the lookup. Its errors have the types and texts of net.Dialer's.
func (l *lookup) wait(ctx context.Context) ([]net.IPAddr, error) {
	select {
	case <-l.done:
	case <-ctx.Done():
	}
	select {
	case <-l.done:
		if l.err != nil {
			return nil, &net.OpError{Op: "dial", Net: "tcp", Err: l.err}
		}
		return l.addresses, nil
	default:
	}
	failure := &net.DNSError{UnwrapErr: &unfinishedError{ctx.Err(), l}, Err: "operation was canceled", Name: l.host}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		failure.Err, failure.IsTimeout, failure.IsTemporary = "i/o timeout", true, true
	}
	return nil, &net.OpError{Op: "dial", Net: "tcp", Err: failure}
}

// unfinishedError is the error of a context that has ended before a lookup.
type unfinishedError struct {
	error
	lookup *lookup
}

func (e *unfinishedError) Unwrap() error { return e.error }

// AwaitLookup is for callers that dial only once. If err is from a dial that ended before its lookup, AwaitLookup waits
// for that lookup. It returns true if the lookup has found addresses that the dial did not try, which counts as progress.
//
// It waits for at most limit, and leaves half of ctx's remaining time to the caller, who may have other servers to ask.
func AwaitLookup(ctx context.Context, err error, limit time.Duration) bool {
	unfinished, ok := errors.AsType[*unfinishedError](err)
	if !ok || ctx.Err() != nil {
		return false
	}
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline)/2)
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	addresses, err := unfinished.lookup.wait(ctx)
	if err != nil || sameAddresses(addresses, unfinished.lookup.previous) {
		return false
	}
	progress.Note(ctx)
	return true
}
