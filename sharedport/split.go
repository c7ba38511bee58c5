package sharedport

import (
	"errors"
	"net"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/system/descriptors"
)

// headTimeout is how long a new connection may take to send the bytes that show whether it is for oarlock or for the
// application.
const headTimeout = 2 * time.Second

// Split accepts the connections of port, and passes each to one of two listeners. Use the first as
// oarlock.Options.Listener, and serve the application's protocol on the second. If the application uses TLS, add it to
// the second listener and not to port.
//
// A connection that is still undecided after 2 s goes to the application, whose own timeouts then apply. Protocols in
// which the server sends first therefore work, with that delay.
//
// Closing one of the listeners does not affect the other. Closing both closes port, and closing port closes both. An error
// from the Accept method of port closes both only if it is not temporary and repeats for a second.
func Split(port net.Listener) (node, application net.Listener) {
	s := &splitter{port: port, node: NewInbox(port.Addr()), application: NewInbox(port.Addr()), open: 2}
	go s.acceptAll()
	return &side{Inbox: s.node, splitter: s}, &side{Inbox: s.application, splitter: s}
}

// splitter is the state of one call to Split.
type splitter struct {
	port              net.Listener
	node, application *Inbox

	mu   sync.Mutex
	open int // how many of the two listeners are still open
}

func (s *splitter) acceptAll() {
	err := descriptors.AcceptAll(s.port, func(conn net.Conn) { go s.route(conn) }, func(_ error, broken bool) bool { return !broken })
	s.node.end(err)
	s.application.end(err)
}

// route reads the first bytes of a connection, and passes it to the node's or the application's listener. If that
// fails, the connection is closed, so the remote side notices the failure.
func (s *splitter) route(conn net.Conn) {
	head, owner, err := readHead(conn)
	switch {
	case err != nil:
		_ = conn.Close()
	case owner == Oarlock:
		_ = s.node.Hand(conn, head)
	default:
		_ = s.application.Hand(conn, head)
	}
}

// readHead reads until the owner is known, the connection ends, or headTimeout has passed.
func readHead(conn net.Conn) (head []byte, owner Owner, err error) {
	if err := conn.SetReadDeadline(time.Now().Add(headTimeout)); err != nil {
		return nil, Undecided, err
	}
	for owner == Undecided && err == nil {
		var n int
		head = slices.Grow(head, 512)
		n, err = conn.Read(head[len(head):cap(head)])
		head = head[:len(head)+n]
		owner = Recognize(head)
	}
	if len(head) == 0 && !errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, Undecided, err
	}
	_ = conn.SetReadDeadline(time.Time{}) // This fails only if the connection has ended. Pass on the bytes already read anyway.
	return head, owner, nil
}

// side is one of the two listeners of Split.
type side struct {
	*Inbox
	splitter *splitter
	once     sync.Once
}

// Close implements net.Listener.
func (l *side) Close() (err error) {
	l.once.Do(func() {
		l.end(nil)
		s := l.splitter
		s.mu.Lock()
		defer s.mu.Unlock()
		s.open--
		if s.open == 0 {
			err = s.port.Close()
		}
	})
	if errors.Is(err, net.ErrClosed) {
		return nil
	}
	return err
}
