package oarlock

import (
	"context"
	"errors"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// A Node is one running server of a cluster. Its methods may be called from any goroutine.
type Node struct {
	id     ServerID
	server *config.Server
	client *client.Client

	closing   sync.Mutex
	closed    bool
	closeErr  error
	closeOnce sync.Once
	ended     chan struct{} // closed when Close begins
}

// Open starts server id of a cluster file. It is short for Load, then Start with Machine set.
func Open(file string, id ServerID, machine StateMachine) (*Node, error) {
	o, err := Load(file, id)
	if err != nil {
		return nil, err
	}
	o.Machine = machine
	return Start(o)
}

// Create starts a server of a new cluster. Call it once on each initial server, with the same members; without
// members the cluster has one server, and others Join. The error matches ErrStoreExists if Dir holds a store.
//
// Do not call Create at every start: after the loss of a disk it would begin a second, empty cluster.
func Create(o Options, members ...Member) (*Node, error) {
	if err := errors.Join(o.check(true), o.among(members)); err != nil {
		return nil, err
	}
	c, err := o.fresh(members, true)
	if err != nil {
		return nil, err
	}
	if err := o.mustBeNew(c); err != nil {
		return nil, err
	}
	if err := errors.Join(o.write(c), c.Format(o.ID)); err != nil {
		return nil, err
	}
	return start(o, c, nil)
}

// mustBeNew refuses a directory that holds a store, before anything is changed.
func (o Options) mustBeNew(c *config.Config) error {
	made, err := hasStore(o)
	if err != nil || !made || c.Log.Kind == config.LogMemory {
		return err
	}
	return fmt.Errorf("%w: %s: call Start to use the existing store", ErrStoreExists, filepath.Clean(o.Dir))
}

// Start starts a server whose store exists, after Create, Join, Restore or `oarlock init`. It does not wait for a
// leader. The error matches ErrNoStore if Dir holds no store.
func Start(o Options) (*Node, error) {
	if err := o.check(false); err != nil {
		return nil, err
	}
	c, err := o.stored()
	if err != nil {
		return nil, err
	}
	return start(o, c, nil)
}

// start opens the server, and a client that reaches it within the process.
func start(o Options, c *config.Config, others []string) (*Node, error) {
	m, err := c.Member(o.ID)
	if err != nil {
		return nil, err
	}
	dial, err := dialer(c, m)
	if err != nil {
		return nil, err
	}
	s, err := c.OpenServer(o.ID, o.Machine, o.logger())
	if err != nil {
		return nil, err
	}
	n := &Node{id: o.ID, server: s, ended: make(chan struct{})}
	n.client, err = client.New(client.Options{
		Servers: append([]string{ownAddress}, clientAddresses(c, o.ID, others)...), Addresses: map[ServerID]string{o.ID: ownAddress},
		Cluster: c.Cluster, Dial: n.dial(dial),
	})
	if err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return n, nil
}

// Propose executes a command on the cluster and returns the result of Apply. It works on every node, waits for a leader,
// and executes the command at most once. It retries until ctx ends; see NotApplied for errors.
func (n *Node) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return n.client.Propose(ctx, command)
}

// Query reads from this node's state machine. The answer includes all writes acknowledged before the call, unless you
// pass a weaker Consistency. It waits for a leader until ctx ends. An error has no effect on the state; call again.
func (n *Node) Query(ctx context.Context, query []byte, consistency ...Consistency) (result []byte, err error) {
	err = patiently(ctx, func() (err error) {
		result, err = n.server.Query(ctx, raft.DefaultGroup, query, consistency...)
		return err
	})
	return result, err
}

// TransferLeadership moves leadership to a voter, or to the best voter if to is 0. Use it before maintenance.
func (n *Node) TransferLeadership(ctx context.Context, to ServerID) error {
	return n.client.TransferLeadership(ctx, to)
}

// Close transfers leadership, ends all calls and releases everything, in at most timing.close_timeout, 10 s by default.
// The server remains a member; restart it with Start. If something does not end in time, the error names it, and Close
// may be called again. Otherwise a second Close returns what the first one returned.
func (n *Node) Close() error {
	n.closeOnce.Do(func() { close(n.ended) })
	n.closing.Lock()
	defer n.closing.Unlock()
	if n.closed {
		return n.closeErr
	}
	err := errors.Join(n.client.Close(), n.server.Close())
	if errors.Is(err, server.ErrStuck) || errors.Is(err, client.ErrStuck) {
		return err
	}
	n.closed, n.closeErr = true, err
	return err
}

// Done is closed when the node has stopped: by Close, or because its disk or its state machine failed.
func (n *Node) Done() <-chan struct{} { return n.server.Done() }

// Err returns why the node has stopped, ErrClosed after Close, and nil while it runs.
func (n *Node) Err() error { return n.server.Err() }

// Server returns the underlying server. Use it for sessions, asynchronous proposals, plans of membership changes and
// further groups. It belongs to the node; do not close it.
func (n *Node) Server() *server.Server { return n.server.Server }

// ownAddress stands for the node's own server among the addresses of its client. No host has such a name.
const ownAddress = "(this server)"

// clientAddresses lists where clients reach the others, as far as the configuration knows. The client learns the rest.
func clientAddresses(c *config.Config, self ServerID, others []string) []string {
	known := c.ClientAddresses()
	for _, m := range c.Members {
		if address := known[m.ID]; m.ID != self && !slices.Contains(others, address) {
			others = append(others, address)
		}
	}
	return others
}

// dial reaches the node's own server within the process, and all others over the network.
func (n *Node) dial(others func(context.Context, string) (net.Conn, error)) func(context.Context, string) (net.Conn, error) {
	return func(ctx context.Context, address string) (net.Conn, error) {
		if address != ownAddress {
			return others(ctx, address)
		}
		near, far := net.Pipe()
		go n.server.ServeConn(far)
		return near, nil
	}
}
