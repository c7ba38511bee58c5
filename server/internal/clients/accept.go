package clients

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/internal/wire"
)

// Serve accepts connections until the listener fails or the Service is closed.
func (c *Service) Serve(listener net.Listener) error {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		// Close has already run, so it will not close this listener
		if err := listener.Close(); err != nil && !errors.Is(err, net.ErrClosed) {
			return errors.Join(wire.ErrClosed, err)
		}
		return wire.ErrClosed
	}
	c.listeners[listener] = struct{}{}
	c.mu.Unlock()
	defer func() {
		c.mu.Lock()
		delete(c.listeners, listener)
		c.mu.Unlock()
	}()
	retry := func(err error, broken bool) bool {
		if broken || c.isClosed() {
			return false
		}
		c.warnWithAddress("cannot accept client connections, retrying", "listener", listener.Addr, err)
		return true
	}
	err := descriptors.AcceptAll(listener, func(conn net.Conn) { go c.ServeConn(conn) }, retry)
	if c.isClosed() {
		return wire.ErrClosed
	}
	return fmt.Errorf("server: accepting clients: %w", err)
}

const (
	// rejectionsMax limits how many rejected connections receive an explanation at the same time. Further ones are just
	// closed.
	rejectionsMax = 16
	// rejectedDrainBytesMax limits how much input is discarded while a rejected client reads its error.
	rejectedDrainBytesMax = 64 << 10
)

// rejectConn sends a client the reason why it is not served, so that it tries another server, and closes the
// connection.
func (c *Service) rejectConn(conn net.Conn, why error) {
	defer conn.Close() //nolint:errcheck // the connection was rejected, so an error changes nothing
	c.mu.Lock()
	tell := !c.closed && c.rejecting < rejectionsMax
	if tell {
		c.rejecting++
	}
	c.mu.Unlock()
	if !tell {
		return
	}
	defer func() {
		c.mu.Lock()
		c.rejecting--
		c.mu.Unlock()
	}()
	deadline := time.Now().Add(closeGracePeriod)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	if shakeHands(ctx, conn) != nil || conn.SetDeadline(deadline) != nil {
		return
	}
	if _, err := conn.Write(wire.AppendClientNotice(nil, why)); err != nil {
		return
	}
	// Closing a socket with unread input resets the connection, and the client could lose the error. So drain the input
	// first.
	if half, ok := conn.(interface{ CloseWrite() error }); ok && half.CloseWrite() != nil {
		return
	}
	_, _ = io.CopyN(io.Discard, conn, rejectedDrainBytesMax) // the connection is closed next, whatever the outcome
}

// refusalReportTime is how long a refusal counts as a problem. It spans the usual interval between two scrapes of metrics.
const refusalReportTime = time.Minute

// refusal describes a connection for which the server had no capacity.
type refusal struct {
	why error
	at  time.Time
}

func (c *Service) noteRefusal(why error) {
	if errors.Is(why, wire.ErrBusy) {
		c.refusal.Store(&refusal{why, time.Now()})
	}
}

// Problem returns why the server has recently refused a connection, or nil.
func (c *Service) Problem() error {
	if r := c.refusal.Load(); r != nil && time.Since(r.at) < refusalReportTime {
		return fmt.Errorf("clients were refused in the last minute: %w", r.why)
	}
	return nil
}
