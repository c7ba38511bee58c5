// Package servertest runs a cluster in memory, for tests of applications. The servers and clients are the real ones.
// The test controls the network and the disks.
//
//	cluster := servertest.Start(t, servertest.Options{
//		Machine: func(raft.ServerID) statemachine.StateMachine { return mine.New() },
//	})
//	result, err := cluster.Propose(ctx, command)
//	leader, err := cluster.Leader(ctx)
//	err = cluster.Crash(leader)
//
// A cluster needs about 0.3 s until it has a leader, and no real time with testing/synctest. To check the state machine
// itself, use packages smtest and sim. The package does not import testing, so that other programs can use it.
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
	// Servers is the number of servers, with ids from 1: 3 if zero.
	Servers int
	// Seed determines election timeouts, lost messages and what a crash keeps of a disk: 1 if zero. Two runs with the same
	// seed still differ, because goroutines run in any order.
	Seed uint64
	// Configure may change the options of a server before each start, except the log, the snapshots, the transport, and
	// the group's ID, StateMachine and Founders. It may be nil.
	Configure func(id raft.ServerID, o *server.Options)
	// FailuresExpected is for tests in which state machines fail on purpose: such a failure is then not an error of the
	// test. See Failures.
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

// Cluster is a cluster in this process, with one group, raft.DefaultGroup. Its methods may be called from any
// goroutine.
type Cluster struct {
	options Options
	network *memnet.Network
	teller  teller

	mu       sync.Mutex
	members  []*member // by id, from 1; they become more
	clients  []*client.Client
	shared   *client.Client
	failures []error
	closed   bool

	judging sync.Mutex      // guards what follows
	able    context.Context // ends when the group cannot go on
	disable context.CancelCauseFunc
}

// Start is Open for a test. The cluster is closed when the test ends. The test fails if the cluster cannot start, if a
// message is lost in its encoding, if Close fails, and, unless Options.FailuresExpected is set, if a state machine
// panics or fails.
func Start(t T, o Options) *Cluster {
	t.Helper()
	c, err := New(o)
	if err == nil {
		if !o.FailuresExpected {
			c.teller.test = t
		}
		if err = c.startAll(); err != nil {
			c.teller.end()
		}
	}
	if err != nil {
		t.Fatalf("%v", err)
		return nil
	}
	t.Cleanup(func() {
		err := c.Close()
		c.teller.end()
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

// startAll starts all servers, or closes the cluster.
func (c *Cluster) startAll() error {
	for _, m := range c.all() {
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
	c.able, c.disable = context.WithCancelCause(context.Background())
	for k := range o.Servers {
		c.members = append(c.members, newMember(c, raft.ServerID(k+1)))
	}
	return c, nil
}

// Close closes all clients and servers. The error names what did not end. A second Close does nothing.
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
	for _, m := range c.all() {
		all = append(all, m.stop())
	}
	return errors.Join(append(all, c.network.Err())...)
}

// IDs returns the ids of all servers, including stopped ones.
func (c *Cluster) IDs() []raft.ServerID {
	var all []raft.ServerID
	for _, m := range c.all() {
		all = append(all, m.id)
	}
	return all
}

// Addresses returns the addresses of the servers for clients. Connect with Network.DialAddress, or use NewClient.
func (c *Cluster) Addresses() []string {
	var all []string
	for _, m := range c.all() {
		all = append(all, memnet.Address(m.id))
	}
	return all
}

// Network returns the network between the servers. Use it to lose, delay and reorder messages. It does not affect
// clients.
func (c *Cluster) Network() *memnet.Network { return c.network }

// Client returns a client of the cluster, always the same one. The cluster closes it. Its calls retry until their
// context ends, so give them a deadline.
func (c *Cluster) Client() *client.Client {
	c.mu.Lock()
	shared := c.shared
	c.mu.Unlock()
	if shared != nil {
		return shared
	}
	fresh, err := c.NewClient(client.Options{})
	if err != nil {
		panic(err) // these options are always right
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.shared == nil {
		c.shared = fresh
	}
	return c.shared
}

// NewClient returns a new client with its own settings. Addresses and Dial are set if they are missing. The cluster
// closes it.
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

// allClients returns every client there is by now.
func (c *Cluster) allClients() []*client.Client {
	c.mu.Lock()
	defer c.mu.Unlock()
	return slices.Clone(c.clients)
}

// Propose executes a command at most once, and returns its result. It retries until ctx ends. The error matches
// ErrStopped if too many replicas have failed.
func (c *Cluster) Propose(ctx context.Context, command []byte) (result []byte, err error) {
	err = c.whileAble(ctx, func(ctx context.Context) error {
		result, err = c.Client().Propose(ctx, command)
		return err
	})
	return result, err
}

// Query reads from the leader's state machine, including everything that was acknowledged before the call. Its errors
// are those of Propose.
func (c *Cluster) Query(ctx context.Context, query []byte) (result []byte, err error) {
	err = c.whileAble(ctx, func(ctx context.Context) error {
		result, err = c.Client().Query(ctx, query)
		return err
	})
	return result, err
}

// Partition cuts the connections between servers of different sides, and restores those within each side. It does not
// affect servers that are in no side.
func (c *Cluster) Partition(sides ...[]raft.ServerID) { c.network.Partition(sides...) }

// Isolate cuts the connections between a server and all others, in both directions.
func (c *Cluster) Isolate(id raft.ServerID) {
	for _, m := range c.all() {
		if m.id != id {
			c.network.Cut(id, m.id)
			c.network.Cut(m.id, id)
		}
	}
}

// Heal ends all cuts of the network.
func (c *Cluster) Heal() { c.network.Heal() }
