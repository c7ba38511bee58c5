package node

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"reflect"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/sharedport"
)

// A program's listener outlives the servers that use it: a repair opens a new server, and a failed Join is repeated. A
// blocked Accept can be ended only by closing the listener. So one goroutine accepts for as long as the listener is
// open, and each server gets its connections through an inbox of its own (design/members.md#addresses).

// acceptLogInterval limits the log lines about errors of Accept, because each health check may cause one.
const acceptLogInterval = time.Minute

var (
	// acceptors holds the running acceptor of each listener.
	acceptors = make(map[net.Listener]*acceptor)
	// acceptorsMu guards acceptors, and the fields of each acceptor and lentListener.
	acceptorsMu sync.Mutex
)

// acceptor passes the connections of a program's listener to the server that currently uses it.
type acceptor struct {
	listener net.Listener
	inbox    *sharedport.Inbox // receives the connections for the current server; nil if there is no server
	closed   bool              // the program has closed the listener
	problem  error             // why the listener accepts nothing, or nil
	loggedAt time.Time

	// These belong to the current server. They are nil until it has started.
	logger *slog.Logger
	report func(problem error)
}

// lentListener is a member's reference to the program's listener.
type lentListener struct{ acceptor *acceptor }

// UsePort makes the member accept connections on the program's listener, and connect with the program's dial function.
// Either may be nil. The member never closes the listener. From this call on, connections that arrive while no server
// uses the listener are closed.
func (s *Spec) UsePort(listener net.Listener, dial certs.Dial) error {
	if dial != nil {
		s.Network = dialingNetwork{s.network(), dial}
	}
	if listener != nil {
		if !reflect.ValueOf(listener).Comparable() {
			return fmt.Errorf("oarlock: Options.Listener has the type %T, whose values cannot be compared: pass a pointer", listener)
		}
		acceptorsMu.Lock()
		s.lent = &lentListener{acceptorOf(listener)}
		acceptorsMu.Unlock()
	}
	if s.Pod != nil && (listener != nil || dial != nil) {
		reload := s.Pod.Reload
		s.Pod.Reload = func() (*Spec, error) {
			next, err := reload()
			if err != nil {
				return nil, err
			}
			return next, next.UsePort(listener, dial)
		}
	}
	return nil
}

// acceptorOf returns the running acceptor of a listener, and starts one if there is none. The caller holds acceptorsMu.
func acceptorOf(listener net.Listener) *acceptor {
	a := acceptors[listener]
	if a == nil {
		a = &acceptor{listener: listener}
		acceptors[listener] = a
		go a.run()
	}
	return a
}

func (a *acceptor) run() {
	if err := descriptors.AcceptAll(a.listener, a.pass, a.retry); errors.Is(err, net.ErrClosed) {
		acceptorsMu.Lock()
		defer acceptorsMu.Unlock()
		delete(acceptors, a.listener)
		a.closed = true
		a.setProblem(err)
	}
}

func (a *acceptor) pass(conn net.Conn) {
	acceptorsMu.Lock()
	inbox := a.inbox
	a.setProblem(nil)
	acceptorsMu.Unlock()
	// If no server uses the listener, close the connection, so that the peer retries or tries another server.
	if inbox == nil {
		_ = conn.Close()
	} else {
		_ = inbox.Hand(conn, nil)
	}
}

// retry reports whether to accept again. Without a server, the acceptor ends, because the error may mean that the program
// has closed its listener. The next server starts another acceptor.
func (a *acceptor) retry(err error, broken bool) bool {
	acceptorsMu.Lock()
	defer acceptorsMu.Unlock()
	if a.inbox == nil {
		delete(acceptors, a.listener)
		return false
	}
	if a.logger != nil && time.Since(a.loggedAt) >= acceptLogInterval {
		a.loggedAt = time.Now()
		a.logger.Warn("the program's listener has returned an error; retrying", "error", err)
	}
	if broken && a.problem == nil {
		a.setProblem(err)
	}
	return true
}

// setProblem records why the listener accepts nothing, or nil if it works. The caller holds acceptorsMu.
func (a *acceptor) setProblem(cause error) {
	a.problem = nil
	if cause != nil {
		a.problem = fmt.Errorf("the program's listener at %s accepts no connections any more: %w; start the node with an open listener",
			a.listener.Addr(), cause)
	}
	if a.report != nil {
		a.report(a.problem)
	}
}

// borrow returns a listener for one server. Closing it leaves the program's listener open.
func (l *lentListener) borrow() (net.Listener, error) {
	acceptorsMu.Lock()
	defer acceptorsMu.Unlock()
	if l.acceptor.closed {
		return nil, l.acceptor.problem
	}
	a := acceptorOf(l.acceptor.listener)
	if a.inbox != nil {
		return nil, errors.New("another node uses Options.Listener: close that node, or give each node its own listener")
	}
	l.acceptor = a
	a.inbox = sharedport.NewInbox(a.listener.Addr())
	return borrowedListener{a.inbox, a}, nil
}

// reportTo sends the listener's errors to the server that has borrowed it. report receives the listener's problem, or nil,
// at once and after each change.
func (l *lentListener) reportTo(logger *slog.Logger, report func(problem error)) {
	acceptorsMu.Lock()
	defer acceptorsMu.Unlock()
	l.acceptor.logger, l.acceptor.report = logger, report
	report(l.acceptor.problem)
}

// borrowedListener is the net.Listener through which one server receives the connections of an acceptor.
type borrowedListener struct {
	*sharedport.Inbox
	from *acceptor
}

// Close implements net.Listener.
func (b borrowedListener) Close() error {
	acceptorsMu.Lock()
	if b.from.inbox == b.Inbox {
		b.from.inbox = nil
		b.from.logger, b.from.report = nil, nil
	}
	acceptorsMu.Unlock()
	return b.Inbox.Close()
}

// dialingNetwork is a Network with another dial function.
type dialingNetwork struct {
	Network
	dial certs.Dial
}

// Dial implements Network.
func (n dialingNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	return n.dial(ctx, address)
}
