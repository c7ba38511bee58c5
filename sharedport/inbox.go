package sharedport

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"sync"
)

// backlogMax is the number of connections that can wait for Accept.
const backlogMax = 1024

// ErrBacklog reports that an Inbox has closed a connection, because 1,024 others were waiting to be accepted.
var ErrBacklog = errors.New("sharedport: too many connections are waiting to be accepted")

// An Inbox is a listener for connections that the program has accepted itself. Its methods may be called from any
// goroutine.
type Inbox struct {
	address net.Addr
	waiting chan net.Conn
	done    chan struct{}

	mu  sync.Mutex // held while a connection is added, so that none is added after the Inbox was emptied
	err error      // set before done is closed
}

// NewInbox returns an empty Inbox. Its method Addr returns address, which may be nil.
func NewInbox(address net.Addr) *Inbox {
	if address == nil {
		address = noAddress{}
	}
	return &Inbox{address: address, waiting: make(chan net.Conn, backlogMax), done: make(chan struct{})}
}

// Hand passes a connection to Accept, and never blocks. head holds the bytes that were already read from the
// connection; Hand copies them. If Hand fails, it closes the connection, and the error matches net.ErrClosed or
// ErrBacklog.
func (b *Inbox) Hand(conn net.Conn, head []byte) error {
	if len(head) > 0 {
		conn = &replayingConn{Conn: conn, head: bytes.Clone(head)}
	}
	if err := b.add(conn); err != nil {
		return errors.Join(err, conn.Close())
	}
	return nil
}

func (b *Inbox) add(conn net.Conn) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return b.err
	}
	select {
	case b.waiting <- conn:
		return nil
	default:
		return ErrBacklog
	}
}

// Accept implements net.Listener.
func (b *Inbox) Accept() (net.Conn, error) {
	select {
	case conn := <-b.waiting:
		return conn, nil
	case <-b.done:
		return nil, b.err
	}
}

// Addr implements net.Listener.
func (b *Inbox) Addr() net.Addr { return b.address }

// Close implements net.Listener. It closes the connections that were not accepted yet. Further calls do nothing.
func (b *Inbox) Close() error {
	b.end(nil)
	return nil
}

// end closes the Inbox. If cause is not nil, Accept reports it.
func (b *Inbox) end(cause error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.err != nil {
		return
	}
	b.err = fmt.Errorf("sharedport: %w", net.ErrClosed)
	if cause != nil && !errors.Is(cause, net.ErrClosed) {
		b.err = fmt.Errorf("%w: %w", b.err, cause)
	}
	close(b.done)
	for {
		select {
		case conn := <-b.waiting:
			_ = conn.Close() // Ignore the error: nothing was written to the connection.
		default:
			return
		}
	}
}

// noAddress is the address of a listener that has none.
type noAddress struct{}

func (noAddress) Network() string { return "none" }
func (noAddress) String() string  { return "(no address)" }

// replayingConn is a connection that first returns the bytes that were read to recognize it.
type replayingConn struct {
	net.Conn
	mu   sync.Mutex
	head []byte
}

// Read implements net.Conn.
func (c *replayingConn) Read(p []byte) (int, error) {
	c.mu.Lock()
	n, replayed := copy(p, c.head), len(c.head) > 0
	if c.head = c.head[n:]; len(c.head) == 0 {
		c.head = nil
	}
	c.mu.Unlock()
	if replayed {
		return n, nil
	}
	return c.Conn.Read(p)
}

// NetConn returns the underlying connection, like tls.Conn.NetConn, so that callers can set socket options.
func (c *replayingConn) NetConn() net.Conn { return c.Conn }

// CloseWrite shuts down the sending side. HTTP servers use it so that their last response is not lost.
func (c *replayingConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return errors.ErrUnsupported
}
