package memnet

import (
	"context"
	"fmt"
	"net"
	"strconv"
	"strings"
	"sync"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/raft"
)

// address implements net.Addr for this network.
type address string

func (address) Network() string  { return "memnet" }
func (a address) String() string { return string(a) }

// listener accepts the client connections of one server.
type listener struct {
	network *Network
	id      raft.ServerID
	backlog chan *conn
	done    chan struct{}
	once    sync.Once
}

// backlogMax is the number of unaccepted connections at which Dial starts to block.
const backlogMax = 128

// Listen returns a listener for client connections to a server. The listener is independent of the server's transport.
// Each server can have only one open listener.
func (n *Network) Listen(id raft.ServerID) (net.Listener, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.listeners[id] != nil {
		return nil, fmt.Errorf("memnet: server %d is already listening", id)
	}
	l := &listener{network: n, id: id, backlog: make(chan *conn, backlogMax), done: make(chan struct{})}
	n.listeners[id] = l
	return l, nil
}

// Dial connects a client to a server's listener. The connection supports deadlines and is not affected by Faults, Cut
// or Partition.
func (n *Network) Dial(ctx context.Context, id raft.ServerID) (net.Conn, error) {
	n.mu.Lock()
	l := n.listeners[id]
	n.mu.Unlock()
	if l == nil {
		return nil, fmt.Errorf("memnet: connection refused: server %d is not listening", id)
	}
	client, server := newConns(address("memnet:client"), address(Address(id)))
	if chans.IsClosed(l.done) {
		return nil, fmt.Errorf("memnet: connection refused: server %d is not listening", id)
	}
	select {
	case l.backlog <- server:
		if chans.IsClosed(l.done) { // Close may have drained the backlog just before this connection was added.
			server.Close() //nolint:errcheck // Close never fails
		}
		return client, nil
	case <-l.done:
		return nil, fmt.Errorf("memnet: connection refused: server %d is not listening", id)
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

// DialAddress is like Dial, but takes an address returned by Address. Use it as client.Options.Dial.
func (n *Network) DialAddress(ctx context.Context, text string) (net.Conn, error) {
	id, err := parseAddress(text)
	if err != nil {
		return nil, err
	}
	return n.Dial(ctx, id)
}

// parseAddress returns the server id in an address that Address created.
func parseAddress(address string) (raft.ServerID, error) {
	number, ok := strings.CutPrefix(address, "memnet:")
	id, err := strconv.ParseUint(number, 10, 64)
	if !ok || err != nil || id == 0 {
		return 0, fmt.Errorf("memnet: %q is not an address of this network; addresses have the form %q", address, Address(1))
	}
	return raft.ServerID(id), nil
}

// CheckAddress implements transport.AddressChecker. It accepts only addresses returned by Address.
func (*Endpoint) CheckAddress(address string) error {
	_, err := parseAddress(address)
	return err
}

// Accept implements net.Listener.
func (l *listener) Accept() (net.Conn, error) {
	if chans.IsClosed(l.done) {
		return nil, net.ErrClosed
	}
	select {
	case c := <-l.backlog:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

// Close implements net.Listener. Accepted connections stay open, and waiting ones are closed.
func (l *listener) Close() error {
	l.once.Do(func() {
		l.network.mu.Lock()
		if l.network.listeners[l.id] == l {
			delete(l.network.listeners, l.id)
		}
		l.network.mu.Unlock()
		close(l.done)
		for {
			select {
			case c := <-l.backlog:
				c.Close() //nolint:errcheck // Close never fails
				continue
			default:
			}
			return
		}
	})
	return nil
}

// Addr implements net.Listener.
func (l *listener) Addr() net.Addr { return address(Address(l.id)) }
