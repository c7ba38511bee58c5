package node

import (
	"context"
	"errors"
	"fmt"
	"net"
	"reflect"
	"sync"

	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/sharedport"
)

// A program's listener outlives the servers that use it: a repair opens a new server, and a failed Join is repeated. A
// blocked Accept can be ended only by closing the listener. So one goroutine accepts for as long as the listener is
// open, and each server gets its connections through an inbox of its own (decision 77).

// lentListeners maps each listener of the program that is still open to its *lentListener.
var lentListeners sync.Map

// lentListener passes the connections of a program's listener to the server that currently uses it.
type lentListener struct {
	listener net.Listener

	mu      sync.Mutex
	inbox   *sharedport.Inbox // receives the connections for the current server; nil if there is no server
	failed  error             // why the listener accepts nothing any more
	onError func(error)       // notifies the current server when failed is set
}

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
		stored, known := lentListeners.LoadOrStore(listener, &lentListener{listener: listener})
		s.lent = stored.(*lentListener)
		if !known {
			go s.lent.acceptAll()
		}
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

func (l *lentListener) acceptAll() {
	err := descriptors.AcceptAll(l.listener, func(conn net.Conn) {
		l.mu.Lock()
		inbox := l.inbox
		l.mu.Unlock()
		// If no server uses the listener, close the connection, so that the peer retries or tries another server.
		if inbox == nil {
			_ = conn.Close()
		} else {
			_ = inbox.Hand(conn, nil)
		}
	})
	lentListeners.Delete(l.listener)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.failed = fmt.Errorf("the program's listener at %s accepts no connections any more: %w; start the node with an open listener",
		l.listener.Addr(), err)
	if l.onError != nil {
		l.onError(l.failed)
	}
}

// borrow returns a listener for one server. Closing it leaves the program's listener open.
func (l *lentListener) borrow() (net.Listener, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.failed != nil:
		return nil, l.failed
	case l.inbox != nil:
		return nil, errors.New("another node uses Options.Listener: close that node, or give each node its own listener")
	}
	l.inbox = sharedport.NewInbox(l.listener.Addr())
	return borrowedListener{l.inbox, l}, nil
}

// reportFailure registers report, which is called if the program's listener fails while the current server uses it. If
// the listener has failed already, report is called at once.
func (l *lentListener) reportFailure(report func(error)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.onError = report
	if l.failed != nil {
		report(l.failed)
	}
}

// borrowedListener is the net.Listener through which one server receives the connections of a lentListener.
type borrowedListener struct {
	*sharedport.Inbox
	lender *lentListener
}

// Close implements net.Listener.
func (b borrowedListener) Close() error {
	b.lender.mu.Lock()
	if b.lender.inbox == b.Inbox {
		b.lender.inbox, b.lender.onError = nil, nil
	}
	b.lender.mu.Unlock()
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
