// Package servertest runs an in-memory cluster for application tests. It uses the real server and client code, with a
// simulated network and simulated disks that the test controls.
//
//	cluster := servertest.Start(t, servertest.Options{
//		Machine: func(raft.ServerID) statemachine.StateMachine { return mine.New() },
//	})
//	result, err := cluster.Propose(ctx, command)
//	leader, err := cluster.Leader(ctx)
//	err = cluster.Crash(leader)
//
// A cluster elects a leader in about 0.3 s, or without any real delay under testing/synctest. To test the state machine
// itself, use packages smtest and sim. This package does not import package testing, so non-test programs can use it
// too.
package servertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// T is the part of *testing.T that Start uses.
type T interface {
	Helper()
	Errorf(format string, args ...any)
	Fatalf(format string, args ...any)
	Cleanup(func())
}

// Options are the settings of a cluster. Machine is required.
type Options struct {
	// Machine returns a new state machine. It is called at each start of a server.
	Machine func(id raft.ServerID) statemachine.StateMachine
	// Kinds returns the kinds of shards that a server can run. It is called at each start of a server. Create a set with
	// Cluster.Client().CreateShards. GroupInfo.Dir is empty, and a server's zone is the tag "zone" of its profile. If
	// Kinds is nil, the cluster cannot have shards.
	Kinds func(id raft.ServerID) map[string]statemachine.Kind
	// Servers is the number of servers. Their ids start at 1. Default: 3.
	Servers int
	// Seed determines the election timeouts, which messages are lost, and which unsynced data survives a crash. Runs
	// with the same seed can still differ, because goroutine scheduling is not deterministic. Default: 1.
	Seed uint64
	// Configure, if not nil, is called before each server start to adjust the server's options. Changes to Log,
	// Snapshots, Transport, Group.ID, Group.StateMachine and Group.Founders are ignored.
	Configure func(id raft.ServerID, o *server.Options)
	// FailuresExpected prevents state machine failures from failing the test. Set it in tests that cause such failures
	// on purpose, and inspect them with Cluster.Failures.
	FailuresExpected bool
}

// Validate returns an error that names the first invalid setting.
func (o Options) Validate() error {
	switch {
	case o.Machine == nil:
		return errors.New("servertest: Options.Machine is missing")
	case o.Servers < 0 || o.Servers > serversMax:
		return fmt.Errorf("servertest: Options.Servers is %d; use 1 to %d, or 0 for the default of 3", o.Servers, serversMax)
	}
	return nil
}

const serversMax = 64

// Cluster is an in-process cluster with the group raft.DefaultGroup, and with shards if Options.Kinds is set. It is safe
// for concurrent use.
type Cluster struct {
	options  Options
	network  *memnet.Network
	reporter failureReporter

	mu       sync.Mutex
	members  []*member // the member with id n is at index n-1; the slice only grows
	clients  []*client.Client
	shared   *client.Client
	failures []error
	closed   bool

	failureMu     sync.Mutex      // guards the fields below
	runningCtx    context.Context // cancelled when the group loses its majority to failures
	cancelRunning context.CancelCauseFunc
}

// Start is like Open but closes the cluster automatically when the test ends. It fails the test if the cluster cannot
// start, if a message cannot be encoded or decoded, or if Close fails. Unless Options.FailuresExpected is set, it also
// fails the test if a state machine panics or fails.
func Start(t T, o Options) *Cluster {
	t.Helper()
	c, err := New(o)
	if err == nil {
		if !o.FailuresExpected {
			c.reporter.test = t
		}
		if err = c.startAll(); err != nil {
			c.reporter.stop()
		}
	}
	if err != nil {
		t.Fatalf("%v", err)
		return nil
	}
	t.Cleanup(func() {
		err := c.Close()
		c.reporter.stop()
		if err != nil {
			t.Errorf("%v", err)
		}
	})
	return c
}

// Open starts all servers of a new cluster, without waiting for a leader. Call Close at the end.
func Open(o Options) (*Cluster, error) {
	c, err := New(o)
	if err == nil {
		err = c.startAll()
	}
	if err != nil {
		return nil, err
	}
	return c, nil
}

// startAll starts all servers. If one fails to start, startAll closes the cluster.
func (c *Cluster) startAll() error {
	for _, m := range c.allMembers() {
		if err := m.start(); err != nil {
			return errors.Join(err, c.Close())
		}
	}
	return nil
}

// New returns a cluster in which no server runs yet.
func New(o Options) (*Cluster, error) {
	if err := o.Validate(); err != nil {
		return nil, err
	}
	if o.Servers == 0 {
		o.Servers = 3
	}
	if o.Seed == 0 {
		o.Seed = 1
	}
	c := &Cluster{options: o, network: memnet.New(o.Seed)}
	c.runningCtx, c.cancelRunning = context.WithCancelCause(context.Background())
	for k := range o.Servers {
		c.members = append(c.members, newMember(c, raft.ServerID(k+1)))
	}
	return c, nil
}

// Close closes all clients and servers, and returns an error for any that failed to shut down. Further calls do
// nothing.
func (c *Cluster) Close() error {
	c.mu.Lock()
	clients, closed := c.clients, c.closed
	c.clients, c.closed = nil, true
	c.mu.Unlock()
	if closed {
		return nil
	}
	var all []error
	for _, each := range clients {
		all = append(all, each.Close())
	}
	for _, m := range c.allMembers() {
		all = append(all, m.stop())
	}
	return errors.Join(append(all, c.network.Err())...)
}

// IDs returns the ids of all servers, including stopped ones.
func (c *Cluster) IDs() []raft.ServerID {
	var all []raft.ServerID
	for _, m := range c.allMembers() {
		all = append(all, m.id)
	}
	return all
}

// Addresses returns the servers' client addresses. Connect to them with Network.DialAddress, or use NewClient.
func (c *Cluster) Addresses() []string {
	var all []string
	for _, m := range c.allMembers() {
		all = append(all, memnet.Address(m.id))
	}
	return all
}

// Network returns the simulated network between the servers. Use it to drop, delay and reorder messages. These faults
// do not affect client connections.
func (c *Cluster) Network() *memnet.Network { return c.network }

// Client returns the cluster's shared client, which is closed with the cluster. The client retries each call until its
// context is done, so use contexts with deadlines.
func (c *Cluster) Client() *client.Client {
	c.mu.Lock()
	shared := c.shared
	c.mu.Unlock()
	if shared != nil {
		return shared
	}
	fresh, err := c.NewClient(client.Options{})
	if err != nil {
		panic(err) // cannot happen, because the default options are valid
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shared == nil {
		c.shared = fresh
	}
	return c.shared
}

// NewClient returns a new client with the given options. If o specifies no addresses or no Dial function, NewClient
// fills them in for this cluster. The client is closed with the cluster.
func (c *Cluster) NewClient(o client.Options) (*client.Client, error) {
	if len(o.Servers) == 0 && len(o.Addresses) == 0 {
		o.Servers = c.Addresses()
	}
	if o.Dial == nil {
		o.Dial = c.network.DialAddress
	}
	fresh, err := client.New(o)
	if err != nil {
		return nil, err
	}
	c.mu.Lock()
	closed := c.closed
	if !closed {
		c.clients = append(c.clients, fresh)
	}
	c.mu.Unlock()
	if closed {
		return fresh, fresh.Close()
	}
	return fresh, nil
}

// closeClients closes all clients, so that a failed test's calls do not retry until go test times out.
func (c *Cluster) closeClients() {
	c.mu.Lock()
	clients := slices.Clone(c.clients)
	c.mu.Unlock()
	for _, each := range clients {
		_ = each.Close() // Cluster.Close reports the result.
	}
}

// Propose executes a command at most once, and returns its result. It retries until ctx ends. The error matches
// ErrStopped if too many replicas have failed.
func (c *Cluster) Propose(ctx context.Context, command []byte) (result []byte, err error) {
	err = c.withClusterContext(ctx, func(ctx context.Context) error {
		result, err = c.Client().Propose(ctx, command)
		return err
	})
	return result, err
}

// Query performs a linearizable read on the leader's state machine. It retries and reports errors as Propose does.
func (c *Cluster) Query(ctx context.Context, query []byte) (result []byte, err error) {
	err = c.withClusterContext(ctx, func(ctx context.Context) error {
		result, err = c.Client().Query(ctx, query)
		return err
	})
	return result, err
}

// Partition splits the network into the given sets of servers. It cuts the connections between sets and restores the
// connections within each set. Servers that are not listed are unaffected.
func (c *Cluster) Partition(sides ...[]raft.ServerID) { c.network.Partition(sides...) }

// Isolate cuts the connections between a server and all others, in both directions.
func (c *Cluster) Isolate(id raft.ServerID) {
	for _, m := range c.allMembers() {
		if m.id != id {
			c.network.Cut(id, m.id)
			c.network.Cut(m.id, id)
		}
	}
}

// Heal restores all connections that were cut.
func (c *Cluster) Heal() { c.network.Heal() }
