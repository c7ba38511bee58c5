package servertest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/node/shardhost"
	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// member is one server of the cluster: its simulated disks, which survive restarts, and the running Server.
type member struct {
	cluster *Cluster
	id      raft.ServerID

	lifecycleMu sync.Mutex // held during a start or stop; guards the fields below
	identity    persistentlog.Identity
	joins       bool // the server is not an initial member
	runs        uint64
	log         *memlog.Log
	disk        *vfs.MemFS // holds the snapshots
	files       *persistentlog.Files
	serving     sync.WaitGroup

	claimedMachine atomic.Uintptr // the machineAddress of the machine in use, or 0

	mu      sync.Mutex // guards the fields below
	server  *server.Server
	machine statemachine.StateMachine
	shards  *shardhost.Host // nil without Options.Kinds
	failed  *stoppedError   // the failure that stopped the running server, or nil
}

// Errors returned by Cluster methods when the specified server is already running, is down, or does not exist.
var (
	ErrRunning  = errors.New("servertest: the server is already running")
	ErrDown     = errors.New("servertest: the server is down")
	ErrNoServer = errors.New("servertest: no such server")
)

func newMember(c *Cluster, id raft.ServerID) *member {
	m := &member{cluster: c, id: id}
	m.format(raft.StoreID{byte(id)})
	return m
}

// format gives the member an empty disk.
func (m *member) format(store raft.StoreID) {
	m.identity = persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: m.id, Store: store}
	m.log, m.disk = memlog.New(m.identity), vfs.NewCrashableMem()
}

func (m *member) raftMember() raft.Member {
	return raft.Member{ID: m.id, Store: m.identity.Store, Address: memnet.Address(m.id)}
}

// allMembers returns the current members.
func (c *Cluster) allMembers() []*member {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.members[:len(c.members):len(c.members)]
}

func (c *Cluster) member(id raft.ServerID) (*member, error) {
	all := c.allMembers()
	if id < 1 || int(id) > len(all) {
		return nil, fmt.Errorf("%w: %d", ErrNoServer, id)
	}
	return all[id-1], nil
}

// Add creates a new server with an empty disk. To make it a member, start it and then request a membership change:
//
//	added, err := cluster.Add()
//	err = cluster.Start(added.ID)
//	_, err = cluster.Client().ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddVoter, Member: added}}})
func (c *Cluster) Add() (raft.Member, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.members) >= serversMax {
		return raft.Member{}, fmt.Errorf("%w: a cluster has at most %d servers", ErrNoServer, serversMax)
	}
	m := newMember(c, raft.ServerID(len(c.members)+1))
	m.joins = true
	c.members = append(c.members, m)
	return m.raftMember(), nil
}

// Replace gives a stopped server an empty disk and a new store id. To bring the server back into the group, start it
// and pass the returned Member to a membership change of kind raft.ChangeReplace.
func (c *Cluster) Replace(id raft.ServerID) (raft.Member, error) {
	m, err := c.member(id)
	if err != nil {
		return raft.Member{}, err
	}
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.runningServer() != nil {
		return raft.Member{}, fmt.Errorf("%w: %d", ErrRunning, id)
	}
	store := m.identity.Store
	store[1]++ // a new store id for this server
	m.format(store)
	m.joins = true
	return m.raftMember(), nil
}

// Server returns the server with the given id, or nil if it is down. The Cluster is responsible for closing it.
func (c *Cluster) Server(id raft.ServerID) *server.Server {
	m, err := c.member(id)
	if err != nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.server
}

// Machine returns the state machine that was created when the server last started. The server may still be using it, so
// inspect it only while the server is down, or after Settle has returned and before anything else is proposed.
func (c *Cluster) Machine(id raft.ServerID) statemachine.StateMachine {
	m, err := c.member(id)
	if err != nil {
		return nil
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.machine
}

// Start starts a stopped server with the data on its disk and a new state machine.
func (c *Cluster) Start(id raft.ServerID) error {
	m, err := c.member(id)
	if err != nil {
		return err
	}
	return m.start()
}

// Stop stops a server cleanly.
func (c *Cluster) Stop(id raft.ServerID) error {
	m, err := c.member(id)
	if err != nil {
		return err
	}
	if c.Server(id) == nil {
		return fmt.Errorf("%w: %d", ErrDown, id)
	}
	return m.stop()
}

// Crash simulates a power failure on a server: some or all unsynced data is lost. Pending calls fail with ErrUnknown.
func (c *Cluster) Crash(id raft.ServerID) error {
	m, err := c.member(id)
	if err != nil {
		return err
	}
	return m.crash()
}

func (m *member) start() error {
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.runningServer() != nil {
		return fmt.Errorf("%w: %d", ErrRunning, m.id)
	}
	m.cluster.mu.Lock()
	closed := m.cluster.closed
	m.cluster.mu.Unlock()
	if closed {
		return server.ErrClosed
	}
	if err := m.open(); err != nil {
		return fmt.Errorf("servertest: server %d failed to start: %w", m.id, err)
	}
	return nil
}

func (m *member) runningServer() *server.Server {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.server
}

func (m *member) open() error {
	kinds, err := m.kinds()
	if err != nil {
		return err
	}
	dir, err := vfsdir.New(m.disk, "snapshots")
	if err != nil {
		return err
	}
	if m.files, err = persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir}); err != nil {
		return err
	}
	m.runs++
	machine := m.cluster.options.Machine(m.id)
	if err := m.claimMachine(machine); err != nil {
		return errors.Join(err, m.files.Close())
	}
	options := m.buildOptions(machine)
	s, err := server.Open(options)
	if err != nil {
		m.claimedMachine.Store(0)
		m.reopen()
		return errors.Join(err, options.Transport.Close(), m.files.Close())
	}
	listener, err := m.cluster.network.Listen(m.id)
	if err != nil {
		err = errors.Join(err, s.Close(), m.files.Close())
		m.claimedMachine.Store(0)
		m.reopen()
		return err
	}
	m.serving.Go(func() { _ = s.Serve(listener) }) // Serve returns ErrClosed when the server closes
	shards := m.startShards(s, options, kinds)
	m.mu.Lock()
	m.server, m.machine, m.shards = s, machine, shards
	m.mu.Unlock()
	m.serving.Go(func() { m.watchFailure(s) })
	return nil
}

// claimMachine reserves a state machine for this member until it stops. It fails if another running member uses the
// same one.
func (m *member) claimMachine(machine statemachine.StateMachine) error {
	address := machineAddress(machine)
	m.claimedMachine.Store(address)
	for _, other := range m.cluster.allMembers() {
		if other != m && address != 0 && other.claimedMachine.Load() == address {
			m.claimedMachine.Store(0)
			return fmt.Errorf("server %d and server %d were given the same state machine: Options.Machine must return a new instance on each call", other.id, m.id)
		}
	}
	return nil
}

// machineAddress returns the memory address that identifies a state machine. It returns 0 for a machine that has no
// unique address: a plain value, or a pointer to an empty type.
func machineAddress(machine statemachine.StateMachine) uintptr {
	switch v := reflect.ValueOf(machine); {
	case v.Kind() == reflect.Pointer && v.Type().Elem().Size() > 0, v.Kind() == reflect.Map:
		return v.Pointer()
	}
	return 0
}

// buildOptions returns the options for the server's next start, including the changes made by Options.Configure.
func (m *member) buildOptions(machine statemachine.StateMachine) server.Options {
	var initialMembers []raft.Member
	for k := range m.cluster.options.Servers {
		id := raft.ServerID(k + 1)
		initialMembers = append(initialMembers, raft.Member{ID: id, Address: memnet.Address(id)})
	}
	if m.joins {
		initialMembers = nil
	}
	o := server.Options{Seed: m.cluster.options.Seed<<16 + uint64(m.id)<<8 + m.runs}
	if m.cluster.options.Configure != nil {
		m.cluster.options.Configure(m.id, &o)
	}
	o.Log, o.Snapshots = m.log, m.files
	o.Transport = m.cluster.network.Transport(transport.Local{
		Cluster: m.identity.Cluster, Server: m.id, Store: m.identity.Store, Run: raft.RunID(uint64(m.id)<<32 + m.runs),
		FrameBytesMax: o.FrameBytesMax, BlockBytesMax: o.BlockBytesMax,
	})
	o.Group.ID, o.Group.StateMachine, o.Group.Founders = raft.DefaultGroup, machine, initialMembers
	return o
}

// stop closes the server, if it runs.
func (m *member) stop() error {
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.runningServer() == nil {
		return nil
	}
	err := m.closeWith((*server.Server).Close)
	if !errors.Is(err, server.ErrStuck) {
		m.reopen()
	}
	return err
}

// closeWith closes the server with the given method, and then its snapshot store. The caller replaces the log.
func (m *member) closeWith(end func(*server.Server) error) error {
	if m.shards != nil {
		m.shards.Stop()
	}
	err := end(m.runningServer())
	if m.shards != nil && !errors.Is(err, server.ErrStuck) {
		err = errors.Join(err, m.shards.Close(shardsCloseTimeout))
	}
	if errors.Is(err, server.ErrStuck) {
		return fmt.Errorf("servertest: server %d: %w", m.id, err)
	}
	m.serving.Wait()
	m.mu.Lock()
	m.server, m.shards, m.failed = nil, nil, nil
	m.mu.Unlock()
	m.claimedMachine.Store(0)
	m.cluster.checkFailure()
	if err = errors.Join(err, m.files.Close()); err != nil {
		return fmt.Errorf("servertest: server %d: %w", m.id, err)
	}
	return nil
}

// reopen replaces the closed log with a copy that holds what a restarted process would find.
func (m *member) reopen() { m.log = m.log.CrashCopy(0) }

var errPowerLoss = errors.New("servertest: simulated power failure")

// crash simulates a power failure. It makes all log writes fail before it copies the disk, so that the server cannot
// acknowledge anything that the copy lacks.
func (m *member) crash() error {
	m.lifecycleMu.Lock()
	defer m.lifecycleMu.Unlock()
	if m.runningServer() == nil {
		return fmt.Errorf("%w: %d", ErrDown, m.id)
	}
	for _, call := range []memlog.Call{memlog.CallSave, memlog.CallCompact, memlog.CallDestroy} {
		m.log.Fail(call, 1, errPowerLoss)
	}
	seed := m.cluster.options.Seed<<16 + m.runs
	log := m.log.CrashCopy(seed)
	disk := m.disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: rand.New(rand.NewPCG(seed, uint64(m.id)))})
	err := m.closeWith((*server.Server).CloseNow)
	if errors.Is(err, server.ErrStuck) {
		return err
	}
	m.log, m.disk = log, disk
	return nil // errors from closing are expected, because all log writes failed
}
