//go:build linux

package virtual

import (
	"context"
	"io"
	"maps"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"syscall"
	"time"
	_ "unsafe" // for go:linkname
)

//go:linkname hookDial net.virtualDial
var hookDial func(ctx context.Context, network, address string) (net.Conn, error)

//go:linkname hookListen net.virtualListen
var hookListen func(network, address string) (net.Listener, error)

const (
	wireDelay   = 100 * time.Microsecond // minimum one-way latency; each connection adds a random amount
	windowBytes = 1 << 20                // A write blocks while the peer has at least this many unread bytes.
	backlog     = 4096
	smallBytes  = 1400 // the largest write that passes despite DropLargePackets
	never       = time.Duration(math.MaxInt64)
)

// Block holds back all traffic from m to the given machines, until unblock is called. The opposite direction is not affected.
func (m *Machine) Block(others ...*Machine) (unblock func()) {
	add := func(n int) {
		for _, other := range others {
			m.blocked[other] += n
		}
		m.system.wakeConns()
	}
	add(1)
	return func() { add(-1) }
}

// DropLargePackets holds back large writes between m and the given machines, and all that follows them on their
// connections, until end is called. That is what TCP makes of a wrong MTU.
func (m *Machine) DropLargePackets(others ...*Machine) (end func()) {
	set := func(drops bool) {
		for _, other := range others {
			m.linkTo(other).dropsLarge, other.linkTo(m).dropsLarge = drops, drops
		}
		m.system.wakeConns()
	}
	set(true)
	return func() { set(false) }
}

func (m *Machine) reaches(other *Machine) bool {
	return m == other || !m.off && !other.off && m.blocked[other] == 0
}

// ResetConnections resets all of the machine's connections, and drops the data in flight.
func (m *Machine) ResetConnections() {
	for _, c := range m.system.conns {
		if c.owner.Machine == m || c.peer.owner.Machine == m {
			c.inbox, c.unread, c.reset = nil, 0, true
			c.wake()
		}
	}
}

func (s *System) wakeConns() {
	for _, c := range s.conns {
		c.wake()
	}
}

func (s *System) closeSockets(p *Process) {
	for _, address := range slices.Sorted(maps.Keys(s.listeners)) {
		if l := s.listeners[address]; l.owner == p {
			l.close()
		}
	}
	for _, c := range s.conns {
		if c.owner == p {
			c.close()
		}
	}
	s.conns = slices.DeleteFunc(s.conns, func(c *conn) bool { return c.closed })
}

func socketError(op string, address net.Addr, err error) error {
	return &net.OpError{Op: op, Net: "tcp", Addr: address, Err: err}
}

type listener struct {
	owner   *Process
	address *net.TCPAddr
	waiting chan *conn
	closed  bool
}

func (s *System) listen(_, address string) (net.Listener, error) {
	p := Current()
	at, err := s.resolve(context.Background(), address)
	switch {
	case err != nil:
		return nil, socketError("listen", nil, err)
	case p.dead || !at.IP.Equal(p.Machine.IP):
		return nil, socketError("listen", at, syscall.EADDRNOTAVAIL)
	case s.listeners[at.String()] != nil:
		return nil, socketError("listen", at, syscall.EADDRINUSE)
	}
	l := &listener{owner: p, address: at, waiting: make(chan *conn, backlog)}
	s.listeners[at.String()] = l
	return l, nil
}

func (l *listener) Accept() (net.Conn, error) {
	c, ok := <-l.waiting
	if !ok {
		return nil, socketError("accept", l.address, net.ErrClosed)
	}
	l.owner.awaitResume()
	return c, nil
}

func (l *listener) Addr() net.Addr { return l.address }

func (l *listener) Close() error {
	if l.closed {
		return socketError("close", l.address, net.ErrClosed)
	}
	l.close()
	return nil
}

func (l *listener) close() {
	l.closed = true
	delete(l.owner.Machine.system.listeners, l.address.String())
	close(l.waiting)
	for c := range l.waiting {
		c.close()
	}
}

func (s *System) dial(ctx context.Context, _, address string) (net.Conn, error) {
	p := Current()
	at, err := s.resolve(ctx, address)
	if err != nil {
		return nil, socketError("dial", nil, err)
	}
	i := slices.IndexFunc(s.machines, func(m *Machine) bool { return m.IP.Equal(at.IP) })
	first := 2 * wireDelay
	if i >= 0 && at.Port != s.VaryingPort {
		first += p.Machine.linkTo(s.machines[i]).latency() + s.machines[i].linkTo(p.Machine).latency()
	}
	for delay := first; ; delay = time.Second { // Retry every second, as TCP retransmits its SYN.
		select {
		case <-ctx.Done():
			return nil, socketError("dial", at, ctx.Err())
		case <-time.After(delay + p.Machine.NetworkDelay):
		}
		switch l := s.listeners[at.String()]; {
		case i < 0 || p.dead:
			return nil, socketError("dial", at, syscall.EHOSTUNREACH)
		case !p.Machine.reaches(s.machines[i]) || !s.machines[i].reaches(p.Machine):
		case l == nil:
			return nil, socketError("dial", at, syscall.ECONNREFUSED)
		case len(l.waiting) < backlog:
			near, far := s.newConn(p, &net.TCPAddr{IP: p.Machine.IP, Port: 32768 + rand.N(28000)}), s.newConn(l.owner, at)
			near.peer, far.peer = far, near
			if at.Port != s.VaryingPort {
				near.link, far.link = p.Machine.linkTo(l.owner.Machine), l.owner.Machine.linkTo(p.Machine)
			}
			l.waiting <- far
			s.spend(50)
			return near, nil
		}
	}
}

// conn is one end of a connection.
type conn struct {
	system        *System
	owner         *Process
	address       *net.TCPAddr
	peer          *conn
	link          *link // to the peer
	delay         time.Duration
	unsent        [][]byte // what waits for the link's queue
	unsentBytes   int
	inbox         []packet
	unread        int
	closed, reset bool
	read, write   waiter
}

type packet struct {
	due  time.Duration
	data []byte // the payload; nil marks the end of the stream
}

// waiter blocks the reader or the writer of a connection.
type waiter struct {
	deadline time.Duration
	woken    chan struct{}
	timer    *time.Timer
}

func newWaiter() waiter { return waiter{never, make(chan struct{}, 1), time.NewTimer(0)} }

// wait returns when it is woken, at the deadline, or at the given time.
func (w *waiter) wait(now, until time.Duration) {
	if until = min(until, w.deadline); until == never {
		<-w.woken
		return
	}
	w.timer.Reset(until - now)
	select {
	case <-w.woken:
	case <-w.timer.C:
	}
}

func (s *System) newConn(owner *Process, address *net.TCPAddr) *conn {
	c := &conn{system: s, owner: owner, address: address, delay: wireDelay + rand.N(2*wireDelay), read: newWaiter(), write: newWaiter()}
	c.link = owner.Machine.linkTo(owner.Machine)
	s.conns = append(s.conns, c)
	return c
}

func (c *conn) wake() {
	signal(c.read.woken)
	signal(c.write.woken)
}

// failure returns an error if the connection is closed or reset, or if w's deadline has passed. It first blocks while the
// process is paused.
func (c *conn) failure(op string, w *waiter) error {
	c.owner.awaitResume()
	switch {
	case c.closed:
		signal(w.woken) // Wake any other goroutine that is blocked on w.
		return socketError(op, c.peer.address, net.ErrClosed)
	case c.reset:
		return socketError(op, c.peer.address, syscall.ECONNRESET)
	case w.deadline <= c.system.Elapsed():
		return socketError(op, c.peer.address, os.ErrDeadlineExceeded)
	}
	return nil
}

// nextArrival returns the time at which the next packet can be read, or the constant never if no packet can arrive.
func (c *conn) nextArrival() time.Duration {
	if len(c.inbox) == 0 || !c.peer.owner.Machine.reaches(c.owner.Machine) {
		return never
	}
	if c.link.dropsLarge && len(c.inbox[0].data) > smallBytes {
		return never
	}
	return c.inbox[0].due
}

func (c *conn) Read(b []byte) (n int, err error) {
	for len(b) > 0 && n == 0 {
		if err := c.failure("read", &c.read); err != nil {
			return 0, err
		}
		now := c.system.Elapsed()
		if due := c.nextArrival(); due > now {
			c.read.wait(now, due)
		} else if c.inbox[0].data == nil {
			return 0, io.EOF
		} else {
			n = c.take(b, now)
		}
	}
	return n, nil
}

// take moves the data that has arrived by now into b, and returns the number of bytes.
func (c *conn) take(b []byte, now time.Duration) (n int) {
	for n < len(b) && c.nextArrival() <= now && c.inbox[0].data != nil {
		first := &c.inbox[0]
		copied := copy(b[n:], first.data)
		if n, first.data = n+copied, first.data[copied:]; len(first.data) == 0 {
			c.inbox = c.inbox[1:]
		}
	}
	if c.unread >= windowBytes {
		signal(c.peer.write.woken)
	}
	c.unread -= n
	return n
}

func (c *conn) Write(b []byte) (n int, err error) {
	for {
		if err := c.failure("write", &c.write); err != nil || len(b) == 0 {
			return n, err
		}
		now := c.system.Elapsed()
		if c.hasSeenEnd(now) {
			return n, socketError("write", c.peer.address, syscall.EPIPE)
		}
		size := min(len(b)-n, c.capacity())
		if size <= 0 {
			c.write.wait(now, now+time.Second) // Check again every second, because the peer may close instead of reading.
			continue
		}
		if c.address.Port != c.system.VaryingPort {
			c.system.record(c.owner.Machine, size)
			c.system.spend(size >> 10)
		}
		c.link.send(c, slices.Clone(b[n:n+size]))
		n += size
		if n == len(b) {
			return n, nil
		}
	}
}

// hasSeenEnd reports whether the end of the peer's stream has arrived.
func (c *conn) hasSeenEnd(now time.Duration) bool {
	if !c.peer.closed || c.nextArrival() > now {
		return false
	}
	last := c.inbox[len(c.inbox)-1]
	return last.data == nil && last.due <= now
}

// capacity returns how many bytes a write can take without blocking.
func (c *conn) capacity() int {
	free := windowBytes - c.peer.unread
	if c.link.BytesPerSecond == 0 || free <= 0 {
		return free
	}
	return c.link.SocketBytes - c.unsentBytes
}

// deliver lets the peer read data after the given time.
func (c *conn) deliver(data []byte, after time.Duration) {
	c.peer.inbox = append(c.peer.inbox, packet{c.system.Elapsed() + after + c.delay + c.owner.Machine.NetworkDelay, data})
	c.peer.unread += len(data)
	if len(c.peer.inbox) == 1 {
		signal(c.peer.read.woken)
	}
}

func (c *conn) close() {
	if !c.closed {
		c.closed = true
		c.link.send(c, nil)
		c.wake()
	}
}

func (c *conn) Close() error {
	c.close()
	return nil
}

func (c *conn) setDeadline(w *waiter, t time.Time) error {
	before := w.deadline
	w.deadline = never
	if !t.IsZero() {
		w.deadline = c.system.Elapsed() + time.Until(t)
	}
	if w.deadline < before {
		signal(w.woken)
	}
	return nil
}

func (c *conn) SetReadDeadline(t time.Time) error  { return c.setDeadline(&c.read, t) }
func (c *conn) SetWriteDeadline(t time.Time) error { return c.setDeadline(&c.write, t) }
func (c *conn) LocalAddr() net.Addr                { return c.address }
func (c *conn) RemoteAddr() net.Addr               { return c.peer.address }

func (c *conn) SetDeadline(t time.Time) error {
	_ = c.SetReadDeadline(t) // It never fails.
	return c.SetWriteDeadline(t)
}
