package server_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

const group = raft.DefaultGroup

// cluster is a set of servers that run in virtual time, in one synctest bubble.
type cluster struct {
	t       *testing.T
	net     *memnet.Network
	members []*member
	machine func(*member) statemachine.StateMachine
	options func(*server.Options)

	blockBytesMax, frameBytesMax int // the limits of the transports; 0 selects the default
}

// member is a server that can crash and restart with the data on its disk.
type member struct {
	cluster *cluster
	id      raft.ServerID
	runs    uint64
	log     *memlog.Log
	dir     string
	files   *persistentlog.Files
	machine statemachine.StateMachine
	server  *server.Server
	disk    ledgerStorage
	joins   bool // the server is not an initial member
}

var clusterID = raft.ClusterID{1}

// inBubble runs a test in virtual time.
func inBubble(t *testing.T, f func(*testing.T)) { bubble.Test(t, f) }

func newCluster(t *testing.T, n int, change ...func(*cluster)) *cluster {
	c := &cluster{t: t, net: memnet.New(1), options: func(*server.Options) {}}
	c.machine = func(*member) statemachine.StateMachine { return new(ledger) }
	for _, f := range change {
		f(c)
	}
	for k := range n {
		id := raft.ServerID(k + 1)
		c.addEmptyMember(id, raft.StoreID{byte(id)})
	}
	t.Cleanup(func() {
		for _, m := range c.members {
			m.stop()
		}
		require.NoError(t, c.net.Err())
	})
	return c
}

// addEmptyMember adds a member with an empty store.
func (c *cluster) addEmptyMember(id raft.ServerID, store raft.StoreID) *member {
	m := &member{cluster: c, id: id, dir: testcluster.MemoryDir(c.t)}
	m.log = memlog.New(persistentlog.Identity{Cluster: clusterID, Server: id, Store: store})
	c.members = append(c.members, m)
	return m
}

// join starts a new server with an empty store, which can then be added to the group.
func (c *cluster) join(id raft.ServerID, store raft.StoreID) *member {
	m := c.addEmptyMember(id, store)
	m.joins = true
	m.start()
	return m
}

func (c *cluster) start() *cluster {
	for _, m := range c.members {
		m.start()
	}
	return c
}

func (c *cluster) initialMembers() []raft.Member {
	var all []raft.Member
	for _, m := range c.members {
		if !m.joins {
			all = append(all, raft.Member{ID: m.id, Address: memnet.Address(m.id)})
		}
	}
	return all
}

func (m *member) start() {
	t := m.cluster.t
	t.Helper()
	require.NoError(t, m.open())
}

func (m *member) open() error {
	var err error
	if m.files, err = persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{}); err != nil {
		return err
	}
	identity, err := m.log.Identity()
	if err != nil {
		return err
	}
	m.runs++
	m.machine = m.cluster.machine(m)
	o := server.Options{
		Log: m.log, Snapshots: m.files, Seed: uint64(m.id)*1000 + m.runs, Workers: 2,
		Transport: m.cluster.net.Transport(transport.Local{
			Cluster: identity.Cluster, Server: identity.Server, Store: identity.Store, Run: raft.RunID(uint64(m.id)<<32 + m.runs),
			BlockBytesMax: m.cluster.blockBytesMax, FrameBytesMax: m.cluster.frameBytesMax,
		}),
		Group: server.GroupOptions{
			// the default would retain the whole log of a test
			ID: group, StateMachine: m.machine, Founders: m.cluster.initialMembers(), SnapshotKeepBytes: 1,
		},
	}
	if m.joins {
		o.Group.Founders = nil
		o.Transport = &addressBook{o.Transport, m.cluster.initialMembers()}
	}
	m.cluster.options(&o)
	m.server, err = server.Open(o)
	return err
}

// addressBook is a transport with additional peers. A joining server needs them, because it must respond to the leader
// before it has received a membership.
type addressBook struct {
	transport.Transport
	known []raft.Member
}

// Start implements transport.Transport.
func (a *addressBook) Start(handler transport.Handler) error {
	if err := a.Transport.Start(handler); err != nil {
		return err
	}
	a.SetPeers(nil)
	return nil
}

// SetPeers implements transport.Transport.
func (a *addressBook) SetPeers(peers []raft.Member) {
	for _, k := range a.known {
		if !slices.ContainsFunc(peers, func(m raft.Member) bool { return m.ID == k.ID }) {
			peers = append(slices.Clone(peers), k)
		}
	}
	a.Transport.SetPeers(peers)
}

// stop closes the server normally.
func (m *member) stop() { m.stopBy((*server.Server).Close) }

func (m *member) stopBy(end func(*server.Server) error) {
	if m.server == nil {
		return
	}
	s := m.server
	m.server = nil
	if err := end(s); err != nil {
		m.cluster.t.Errorf("server %d: %v", m.id, err)
	}
	if err := m.files.Close(); err != nil {
		m.cluster.t.Errorf("server %d: %v", m.id, err)
	}
	m.log = reopenLog(m.cluster.t, m.log)
}

func reopenLog(t *testing.T, l *memlog.Log) *memlog.Log {
	again, err := l.Reopen()
	require.NoError(t, err)
	return again
}

// crash stops the server, and discards what its log had not synced at that moment.
func (m *member) crash(seed uint64) {
	// Writes fail before the copy is taken. Otherwise the server could act on a save that the copy lacks.
	powerCut := errors.New("power cut")
	for _, call := range []memlog.Call{memlog.CallSave, memlog.CallCompact, memlog.CallDestroy} {
		m.log.Fail(call, 1, powerCut)
	}
	kept := m.log.CrashCopy(seed)
	m.stopBy(func(s *server.Server) error {
		if err := s.CloseNow(); !errors.Is(err, powerCut) {
			return err
		}
		return nil
	})
	m.log = kept
}

// leader waits for a leader and returns it.
func (c *cluster) leader() *member {
	c.t.Helper()
	for range 400 {
		for _, m := range c.members {
			if m.server == nil {
				continue
			}
			if st, ok := m.server.GroupStatus(group); ok && st.Role == raft.RoleLeader {
				// The barrier succeeds only if the server can still reach a quorum.
				ctx, cancel := context.WithTimeout(c.t.Context(), 300*time.Millisecond)
				err := m.server.Barrier(ctx, group)
				if err == nil && !st.Upgrade.Finalized { // a new group still has its upgrade entry to execute
					_, err = m.server.Upgrade(ctx, group, server.UpgradeShow)
				}
				cancel()
				// it may have become a follower meanwhile
				if st, _ = m.server.GroupStatus(group); err == nil && st.Role == raft.RoleLeader {
					return m
				}
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	for _, m := range c.members {
		if m.server != nil {
			st, _ := m.server.GroupStatus(group)
			c.t.Logf("server %d: %+v", m.id, st)
		}
	}
	c.t.Fatal("no leader")
	return nil
}

func (c *cluster) others(but *member) []*member {
	var all []*member
	for _, m := range c.members {
		if m != but {
			all = append(all, m)
		}
	}
	return all
}

// propose executes a command on the current leader. Like a client without a session, it retries only if the command was
// certainly not executed.
func (c *cluster) propose(command string) string {
	c.t.Helper()
	for range 100 {
		result, err := c.leader().server.Propose(c.t.Context(), group, []byte(command))
		if err == nil {
			return string(result)
		}
		if errors.Is(err, server.ErrUnknown) {
			c.t.Fatalf("%s: %v", command, err)
		}
		time.Sleep(20 * time.Millisecond)
	}
	c.t.Fatalf("%s: never taken", command)
	return ""
}

// awaitSameState waits until all running servers have executed the same commands, and returns their state.
func (c *cluster) awaitSameState() string {
	c.t.Helper()
	var all []string
	for range 200 {
		all = all[:0]
		for _, m := range c.members {
			if m.server != nil {
				all = append(all, ledgerOf(m.machine).dump())
			}
		}
		same := true
		for _, s := range all {
			same = same && s == all[0]
		}
		if same && c.allApplied() {
			return all[0]
		}
		time.Sleep(20 * time.Millisecond)
	}
	for k, s := range all {
		c.t.Logf("%d: %d bytes, ends with %.40q", k, len(s), s[max(0, len(s)-40):])
	}
	for _, m := range c.members {
		if m.server != nil {
			st := m.status()
			st.Membership = raft.Membership{}
			c.t.Logf("server %d: %+v", m.id, st)
		}
	}
	c.t.Fatal("servers do not agree")
	return ""
}

func (c *cluster) allApplied() bool {
	var commit raft.Index
	for _, m := range c.members {
		if m.server != nil {
			st, _ := m.server.GroupStatus(group)
			commit = max(commit, st.Commit)
		}
	}
	for _, m := range c.members {
		if m.server != nil {
			if st, _ := m.server.GroupStatus(group); st.Applied < commit {
				return false
			}
		}
	}
	return true
}

func ledgerOf(m statemachine.StateMachine) *ledger {
	switch m := m.(type) {
	case *hookedRestore:
		return &m.ledger
	case *levelLedger:
		return &m.ledger
	case *versionedLedger:
		return &m.ledger
	case *durableVersionedLedger:
		return &m.ledger
	case *admittingLedger:
		return &m.ledger
	case *ledger:
		return m
	case *batchLedger:
		return &m.ledger
	case *concurrentLedger:
		return &m.ledger
	case *syncingLedger:
		return &m.ledger
	case *streamingLedger:
		return &m.ledger
	case embeddingLedger:
		return &m.ledger
	case *durableLedger:
		return &m.ledger
	case *pausingLedger:
		return &m.ledger
	case *delayedLedger:
		return &m.ledger
	case *durableSlowIO:
		return &m.ledger
	case *slowIO:
		return &m.ledger
	case *reentrant:
		return &m.ledger
	case *timedLedger:
		return &m.ledger
	case *namedLedger:
		return &m.ledger
	case *slowRestoreLedger:
		return &m.ledger
	case *hashedLedger:
		return &m.ledger
	}
	panic(fmt.Sprintf("%T", m))
}
