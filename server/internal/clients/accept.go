package clients

import (
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// Serve accepts connections until the listener fails or the Service is closed.
func (c *Service) Serve(listener net.Listener) error {
	c.mu.Lock()
	if c.closed {
		c.mu.Unlock()
		if err := listener.Close(); err != nil && !errors.Is(err, net.ErrClosed) { // nobody else will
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
	const pauseMin, pauseMax = 5 * time.Millisecond, time.Second
	for pause := pauseMin; ; {
		conn, err := listener.Accept()
		switch {
		case err == nil:
			pause = pauseMin
			go c.ServeConn(conn)
			continue
		case c.isClosed():
			return wire.ErrClosed
		case !passes(err):
			return fmt.Errorf("server: accepting clients: %w", err)
		}
		c.warnOf("cannot accept client connections, retrying", "listener", listener.Addr, err)
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-c.done:
			timer.Stop()
		}
		pause = min(2*pause, pauseMax)
	}
}

// brokenListener are the errors of accept that say that the listener itself is not, or no more, one that can accept.
var brokenListener = []error{syscall.EBADF, syscall.EINVAL, syscall.ENOTSOCK, syscall.EFAULT}

// passes reports whether an error of Accept will pass: the connection was gone already, a firewall forbids it, or
// something has run out. Linux also reports errors of the network by accept, whichever there are (accept(2)). So
// every error of the system passes but those that are about the listener; of others, those that say so.
func passes(err error) bool {
	var number syscall.Errno
	if errors.As(err, &number) {
		return !slices.ContainsFunc(brokenListener, func(e error) bool { return errors.Is(number, e) })
	}
	var says interface{ Temporary() bool }
	return isTimeout(err) || errors.As(err, &says) && says.Temporary()
}

const (
	// refusedMax is how many connections at a time are told why they are not served. More are closed without a word.
	refusedMax = 16
	// refusedBytesMax is how much a client that is refused may have sent until it reads why.
	refusedBytesMax = 64 << 10
)

// turnAway tells a client that it is not served, so that it tries another server, and closes the connection.
func (c *Service) turnAway(conn net.Conn, why error) {
	defer conn.Close() //nolint:errcheck // it was never used
	c.mu.Lock()
	tell := !c.closed && c.refused < refusedMax
	if tell {
		c.refused++
	}
	c.mu.Unlock()
	if !tell {
		return
	}
	defer func() {
		c.mu.Lock()
		c.refused--
		c.mu.Unlock()
	}()
	if conn.SetDeadline(time.Now().Add(lastWords)) != nil {
		return
	}
	if _, err := conn.Write(wire.AppendClientNotice(nil, why)); err != nil {
		return
	}
	// Closed with requests unread, TCP would throw the answer away.
	if half, ok := conn.(interface{ CloseWrite() error }); ok && half.CloseWrite() != nil {
		return
	}
	_, _ = io.CopyN(io.Discard, conn, refusedBytesMax) // however it ends, the connection is closed next
}
