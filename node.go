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

// Open reads a cluster file and starts the server that has the given id. It calls Load, sets Machine, and calls Start.
func Open(file string, id ServerID, machine StateMachine) (*Node, error) {
	o, err := Load(file, id)
	if err != nil {
		return nil, err
	}
	o.Machine = machine
	return Start(o)
}

// Create starts a server of a new cluster. Call it once on each initial server, with the same members. If you pass no
// members, it creates a one-server cluster that others can Join. The error matches ErrStoreExists if Dir contains a
// store.
//
// Do not call Create at every start: if the disk is lost, the call would create a second, empty cluster.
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

// Start starts a server from an existing store, created by Create, Join, Restore or `oarlock init`. It does not wait
// for a leader. The error matches ErrNoStore if Dir contains no store.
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

// Propose executes a command on the cluster and returns the result of Apply. It works on every node, waits for a
// leader, and executes the command at most once. It retries until ctx is done. After an error, use NotApplied to check
// whether it is safe to propose the command again.
func (n *Node) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return n.client.Propose(ctx, command)
}

// Query reads from this node's state machine. The answer includes all writes acknowledged before the call, unless you
// pass a weaker Consistency. If there is no leader, Query waits for one until ctx is done. A failed query is always
// safe to retry.
func (n *Node) Query(ctx context.Context, query []byte, consistency ...Consistency) (result []byte, err error) {
	err = patiently(ctx, func() (err error) {
		result, err = n.server.Query(ctx, raft.DefaultGroup, query, consistency...)
		return err
	})
	return result, err
}

// TransferLeadership transfers leadership to the given voter. Pass 0 to select the most suitable voter. Use it before
// maintenance.
func (n *Node) TransferLeadership(ctx context.Context, to ServerID) error {
	return n.client.TransferLeadership(ctx, to)
}

// Close transfers leadership, ends pending calls and releases all resources within timing.close_timeout (default 10 s).
// The server remains a member; restart it with Start. On a timeout, the error identifies the stuck component and you
// may call Close again. If Close did not time out, calling it again returns the same result.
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

// Done returns a channel that is closed when the node stops, either because of Close or because its disk or state
// machine failed.
func (n *Node) Done() <-chan struct{} { return n.server.Done() }

// Err returns nil while the node is running, ErrClosed after Close, and otherwise the failure that stopped it.
func (n *Node) Err() error { return n.server.Err() }

// Server returns the underlying server. Use it for sessions, asynchronous proposals, planning membership changes and
// additional groups. The node owns the server; do not close it.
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
