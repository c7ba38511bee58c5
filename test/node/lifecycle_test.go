package oarlock_test

import (
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// counter counts the commands that it executes.
type counter struct {
	value atomic.Int64
	// addOnRestore is a bug: Restore adds the snapshot to the state instead of replacing the state.
	addOnRestore bool
	gate         chan struct{} // if not nil, the command "block" waits until it is closed
	// onRestore, if set, is called at the beginning of Restore.
	onRestore func()
}

func (c *counter) Apply(e oarlock.Entry) []byte {
	if string(e.Command) == "block" && c.gate != nil {
		<-c.gate
	}
	return strconv.AppendInt(nil, c.value.Add(1), 10)
}

func (c *counter) Query([]byte) ([]byte, error) {
	return strconv.AppendInt(nil, c.value.Load(), 10), nil
}

func (c *counter) Snapshot() (oarlock.Snapshot, error) {
	return oarlock.Encoded(strconv.AppendInt(nil, c.value.Load(), 10)), nil
}

func (c *counter) Restore(r io.Reader) error {
	if c.onRestore != nil {
		c.onRestore()
	}
	text, readErr := io.ReadAll(r)
	value, err := strconv.ParseInt(string(text), 10, 64)
	if c.addOnRestore {
		value += c.value.Load()
	}
	c.value.Store(value)
	return errors.Join(readErr, err)
}

// codeCluster is a cluster whose servers are created, joined and removed in code. Its fields are the oracle: every node
// must report count, and the voters must be the running servers.
type codeCluster struct {
	*testcluster.Cluster[*oarlock.Node]
	t      *testing.T
	ctx    context.Context
	repair bool
	lastID oarlock.ServerID
	count  int
}

// newCodeCluster creates server 1 alone and lets two more join, so no configuration file lists all members.
func newCodeCluster(t *testing.T, repair bool) *codeCluster {
	c := &codeCluster{Cluster: testcluster.New[*oarlock.Node](t), t: t, ctx: testcluster.Context(t), repair: repair, lastID: 1}
	c.Add(1)(oarlock.Create(c.options(1, &counter{})))
	c.addServer()
	c.addServer()
	return c
}

func (c *codeCluster) options(id oarlock.ServerID, machine oarlock.StateMachine) oarlock.Options {
	o := clusterOptions(c.t, c.Cluster, id, machine)
	o.Settings = map[string]string{"log.repair": strconv.FormatBool(c.repair), "log.segment_bytes": "64 KiB", "snapshots.keep_bytes": "1 KiB"}
	if c.repair { // A new leader would not know what a server had acknowledged, so a stalled machine must not cause an election.
		o.Settings["timing.election_timeout_min"], o.Settings["timing.election_timeout_max"] = "3s", "4s"
	}
	return o
}

func (c *codeCluster) join(id oarlock.ServerID, machine oarlock.StateMachine) (*oarlock.Node, error) {
	return oarlock.Join(c.ctx, c.options(id, machine), c.RunningAddresses()...)
}

func (c *codeCluster) start(id oarlock.ServerID, machine oarlock.StateMachine) *oarlock.Node {
	return c.Add(id)(c.join(id, machine))
}

func (c *codeCluster) addServer() {
	c.lastID++
	c.start(c.lastID, &counter{})
}

func (c *codeCluster) write(id oarlock.ServerID) {
	result, err := c.Nodes[id].Propose(c.ctx, []byte("add"))
	require.NoError(c.t, err)
	c.count++
	require.Equal(c.t, strconv.Itoa(c.count), string(result))
}

// verify compares every node and the membership with the oracle. It also waits until each node has saved the addresses
// that its configuration file lacks, because a repair needs them.
func (c *codeCluster) verify() {
	for id, n := range c.Nodes {
		value, err := n.Query(c.ctx, nil)
		require.NoError(c.t, err, "server %d", id)
		require.Equal(c.t, strconv.Itoa(c.count), string(value), "server %d", id)
		at, err := n.Client().Members(c.ctx)
		require.NoError(c.t, err)
		var voters []oarlock.ServerID
		for _, m := range at.Membership.Voters {
			voters = append(voters, m.ID)
		}
		require.ElementsMatch(c.t, c.Running(), voters)
		testcluster.Wait(c.t, "the node lists no problem", func() bool { return len(n.Status().Problems) == 0 })
		if id != c.lastID {
			testcluster.Wait(c.t, "the newest member's address is saved", func() bool {
				saved, _ := os.ReadFile(filepath.Join(c.Dir(id), "peers"))
				return strings.Contains(string(saved), c.Address(c.lastID))
			})
		}
	}
}

// after returns the running server that follows id.
func (c *codeCluster) after(id oarlock.ServerID) oarlock.ServerID {
	return c.Running()[(slices.Index(c.Running(), id)+1)%len(c.Nodes)]
}

// restartBesideCopy restarts a server while an older copy of it runs at another address. The server must keep its store.
func (c *codeCluster) restartBesideCopy(id oarlock.ServerID) {
	other, store := c.after(id), c.Nodes[id].Server().Status().Identity.Store
	o := testOptions(c.t, c.t.TempDir(), id, freeAddress(c.t), &counter{})
	c.Stop(id)
	require.NoError(c.t, os.CopyFS(o.Dir, os.DirFS(c.Dir(id))))
	c.start(id, &counter{})
	c.write(other)
	c.verify()
	copied, err := oarlock.Start(o)
	require.NoError(c.t, err)
	closeAtCleanup(c.t, copied)
	testcluster.Wait(c.t, "all other servers refuse the copy", func() bool {
		refusals := 0
		for _, p := range copied.Server().Status().Transport.Peers {
			refusals += min(1, strings.Count(p.Error, "stop the copy"))
		}
		return refusals == len(c.Nodes)-1
	})
	c.Stop(id)
	c.write(other)
	require.NoError(c.t, c.start(id, &counter{}).WaitReady(c.ctx))
	require.NoError(c.t, copied.Close())
	c.verify()
	require.Equal(c.t, store, c.Nodes[id].Server().Status().Identity.Store)
}

// loseWrites puts an old copy of a follower's data directory in place, as a disk that ignores syncs would.
func (c *codeCluster) loseWrites(id oarlock.ServerID) {
	other := c.after(id)
	dir, image := c.Dir(id), filepath.Join(c.t.TempDir(), "image")
	c.Stop(id)
	require.NoError(c.t, os.CopyFS(image, os.DirFS(dir)))
	c.start(id, &counter{})
	c.write(other)
	c.verify()
	// Only a leader that has received the acknowledgement can notice the loss.
	leader := awaitLeader(c.ctx, c.t, c.Nodes[other], id)
	testcluster.Wait(c.t, "the leader has the acknowledgement", func() bool {
		status, _ := c.Nodes[leader].Server().GroupStatus(raft.DefaultGroup)
		return slices.ContainsFunc(status.Progress, func(p raft.ProgressStatus) bool { return p.ID == id && p.Match == status.Next-1 })
	})
	c.Stop(id)
	require.NoError(c.t, os.RemoveAll(dir))
	require.NoError(c.t, os.Rename(image, dir))
	require.NoError(c.t, filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		return errors.Join(err, os.Chmod(path, 0o700))
	}))
}

// awaitRepair waits until a node is a voter with a new store, and deletes the damaged store as an operator would.
func (c *codeCluster) awaitRepair(id oarlock.ServerID) {
	dir := c.Dir(id)
	testcluster.Wait(c.t, "the store was replaced", func() bool {
		_, kept := os.Stat(filepath.Join(dir, "damaged", "log"))
		_, pending := os.Stat(filepath.Join(dir, "repair"))
		return kept == nil && pending != nil || c.Nodes[id].Err() != nil
	})
	require.NoError(c.t, c.Nodes[id].Err())
	require.NoError(c.t, c.Nodes[id].WaitReady(c.ctx))
	require.NoError(c.t, os.RemoveAll(filepath.Join(dir, "damaged")))
}

// retire removes a server, which then stays removed although its program calls Join again.
func (c *codeCluster) retire(id oarlock.ServerID, by oarlock.ServerID) {
	testcluster.Wait(c.t, "the removal succeeds", func() bool {
		err := c.Nodes[by].Remove(c.ctx, id)
		require.True(c.t, err == nil || errors.Is(err, server.ErrChangeUnsafe), "%v", err)
		return err == nil
	})
	c.Stop(id)
	n, err := c.join(id, &counter{})
	if err != nil {
		require.ErrorIs(c.t, err, oarlock.ErrRemoved)
		return
	}
	// The server was closed before it learned of its removal.
	testcluster.Wait(c.t, "the server learns of its removal", func() bool { return n.Status().Role == "removed" })
	require.NoError(c.t, n.Close())
}

func TestRandomLifecycleKeepsTheCountAndTheMembers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	seed := testcluster.Seed(t)
	random := rand.New(rand.NewPCG(seed, 0))
	c := newCodeCluster(t, true)
	pick := func() oarlock.ServerID { return c.Running()[random.IntN(len(c.Nodes))] }
	steps := []func(id oarlock.ServerID){
		func(id oarlock.ServerID) { c.Stop(id); c.start(id, &counter{}) },
		func(id oarlock.ServerID) {
			require.NoError(t, c.Nodes[id].Server().TakeSnapshot(c.ctx, raft.DefaultGroup))
		},
		func(id oarlock.ServerID) { c.addServer(); c.retire(id, pick()) },
		c.restartBesideCopy,
		c.leadTwice,
		func(id oarlock.ServerID) {
			c.loseWrites(id)
			monitored := monitorNode(t, c.start(id, &counter{}))
			c.awaitRepair(id)
			monitored.requireCurrent()
		},
		func(id oarlock.ServerID) {
			c.Stop(id)
			require.NoError(t, os.WriteFile(filepath.Join(c.Dir(id), "log", "identity"), []byte("damaged\n"), 0o600))
			c.start(id, &counter{})
			c.awaitRepair(id)
		},
	}
	for _, step := range random.Perm(2 * len(steps)) {
		c.write(pick())
		c.verify()
		id := pick()
		t.Logf("step %d on server %d", step%len(steps), id)
		steps[step%len(steps)](id)
	}
	c.write(pick())
	c.verify()
}

func TestNodeStopsForARepairIfRestoreDoesNotEmptyTheMachine(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newCodeCluster(t, true)
	c.write(1)
	c.loseWrites(3)
	broken := &counter{addOnRestore: true}
	broken.value.Store(100) // With an initial state of 0, the bug would show only if the server executes a command first.
	n, err := c.join(3, broken)
	require.NoError(t, err)
	testcluster.Wait(c.t, "the node stops", func() bool { return n.Err() != nil })
	<-n.Done()
	require.ErrorIs(t, n.Err(), oarlock.ErrStopped)
	require.ErrorContains(t, n.Err(), "start the server again")
	require.Equal(t, []string{n.Err().Error()}, n.Status().Problems)
	require.NoError(t, n.Close())
	c.start(3, &counter{})
	c.awaitRepair(3)
	c.verify()
}

func TestJoinDoesNotPromoteADemotedServer(t *testing.T) {
	t.Parallel()
	c := newCodeCluster(t, false)
	_, err := c.Nodes[1].Client().ChangeMembership(c.ctx, raft.MembershipChange{
		Forced: true, Changes: []raft.Change{{Kind: raft.ChangeDemote, Member: oarlock.Member{ID: 3}}},
	})
	require.NoError(t, err)
	testcluster.Wait(c.t, "server 3 learns of its demotion", func() bool { return c.Nodes[3].Status().Role == "learner" })
	c.Stop(3)
	require.NoError(t, c.start(3, &counter{}).WaitReady(c.ctx))
	at, err := c.Nodes[1].Client().Members(c.ctx)
	require.NoError(t, err)
	require.Len(t, at.Membership.Learners, 1)
}

func TestCreateRefusesToReplaceALostDisk(t *testing.T) {
	t.Parallel()
	c := newCodeCluster(t, false)
	c.Stop(3)
	o := c.options(3, &counter{})
	require.NoError(t, os.RemoveAll(o.Dir))
	_, err := oarlock.Create(o, oarlock.Member{ID: 1, Address: c.Address(1)}, oarlock.Member{ID: 3, Address: c.Address(3)})
	require.ErrorIs(t, err, oarlock.ErrClusterExists)
	require.NoDirExists(t, o.Dir)
}

func TestFailedCreateAndJoinLeaveNoStore(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newCodeCluster(t, false)
	for id, open := range map[oarlock.ServerID]func(oarlock.Options) (*oarlock.Node, error){
		8: func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Join(c.ctx, o, c.Address(1)) },
		9: func(o oarlock.Options) (*oarlock.Node, error) { o.Cluster += " alone"; return oarlock.Create(o) },
	} {
		o := c.options(id, &counter{})
		file := filepath.Join(o.Dir, "cluster.toml")
		require.NoError(t, os.MkdirAll(filepath.Join(file, "obstacle"), 0o700))
		_, err := open(o)
		require.ErrorContains(t, err, file)
		require.NoError(t, os.RemoveAll(file))
		n, err := open(o)
		require.NoError(t, err)
		require.NoError(t, n.Close())
	}
}

func TestStuckNodeRefusesReadsAndForwardsWrites(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newCodeCluster(t, false)
	c.Stop(3)
	slow := &counter{gate: make(chan struct{})}
	defer close(slow.gate)
	n := c.start(3, slow)
	require.NoError(t, n.WaitReady(c.ctx))
	_, err := c.Nodes[1].Propose(c.ctx, []byte("block"))
	require.NoError(t, err)
	c.count++
	for _, level := range []oarlock.Consistency{{}, {Level: oarlock.Stale}} {
		_, err = n.Query(c.ctx, nil, level)
		require.ErrorIs(t, err, oarlock.ErrBehind)
		require.ErrorContains(t, err, "Node.Client().Query")
	}
	require.NoError(t, c.ctx.Err())
	c.write(3)
	value, err := n.Client().Query(c.ctx, nil)
	require.NoError(t, err)
	require.Equal(t, strconv.Itoa(c.count), string(value))
}

func TestWatchReportsTheStartAndEndOfAProblem(t *testing.T) {
	t.Parallel()
	n, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), &counter{}))
	require.NoError(t, err)
	closeAtCleanup(t, n)
	ctx := testcluster.Context(t)
	statuses := n.Watch(ctx)
	awaitProblems := func(want ...string) {
		for status := range statuses {
			if slices.Equal(status.Problems, want) {
				return
			}
		}
		t.Fatalf("no status had the problems %q", want)
	}
	n.Server().SetProblem("test", errors.New("the fan is broken"))
	awaitProblems("the fan is broken")
	n.Server().SetProblem("test", nil)
	awaitProblems()
}

func TestBackupsCoverAllGroupsUnlessLimited(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	dir := t.TempDir()
	o := testOptions(t, dir, 1, freeAddress(t), &counter{})
	n, err := oarlock.Create(o)
	require.NoError(t, err)
	require.NoError(t, n.Server().OpenGroup(server.GroupOptions{
		ID: 7, StateMachine: &counter{}, Founders: []oarlock.Member{{ID: 1, Address: o.Address}},
	}))
	require.NoError(t, n.WaitReady(ctx))
	file := filepath.Join(dir, "backup")
	info, err := n.BackupFile(ctx, file, oarlock.BackupOptions{})
	require.NoError(t, err)
	require.Len(t, info.Parts, 2)
	require.NoError(t, n.Rollback(ctx, file, oarlock.RollbackOptions{}))
	require.NoError(t, n.Close())

	o.Machine, o.DefaultGroupOnly = &counter{}, true
	n, err = oarlock.Start(o)
	require.NoError(t, err)
	closeAtCleanup(t, n)
	info, err = n.Backup(ctx, io.Discard)
	require.NoError(t, err)
	require.Empty(t, info.Parts)
}

// compactLog takes enough snapshots that the log no longer starts at its first entry.
func compactLog(ctx context.Context, t *testing.T, n *oarlock.Node, from uint64) (commands int) {
	for {
		if status, _ := n.Server().GroupStatus(raft.DefaultGroup); uint64(status.First) > from {
			return commands
		}
		_, err := n.Propose(ctx, make([]byte, 32<<10))
		require.NoError(t, err)
		require.NoError(t, n.Server().TakeSnapshot(ctx, raft.DefaultGroup))
		commands++
	}
}

func TestNodeStopsIfItsStoreCannotBeRepaired(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), &counter{})
	o.Settings = map[string]string{"log.repair": "true", "snapshots.keep_bytes": "1 KiB"}
	n, err := oarlock.Create(o)
	require.NoError(t, err)
	compactLog(ctx, t, n, 1)
	require.NoError(t, n.Close())
	snapshots, err := filepath.Glob(filepath.Join(o.Dir, "snapshots", "*", "*.snapshot"))
	require.NoError(t, err)
	for _, path := range snapshots {
		require.NoError(t, os.Truncate(path, 10))
	}
	o.Machine = &counter{}
	n, err = oarlock.Start(o)
	require.NoError(t, err)
	closeAtCleanup(t, n)
	select {
	case <-n.Done():
		require.ErrorContains(t, n.Err(), "snapshot")
	case <-ctx.Done():
		t.Fatal("the node has no other server to repair from, but did not stop")
	}
}

func TestRestartedNodeIsReadyOnlyAfterItHasTheLeadersSnapshot(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newCodeCluster(t, false)
	c.write(1)
	c.verify()
	behind := c.Nodes[3].Status().Commit
	c.Stop(3)
	for _, n := range c.Nodes {
		c.count += compactLog(c.ctx, t, n, behind+5)
	}
	restoring, proceed := make(chan struct{}), make(chan struct{})
	n := c.start(3, &counter{onRestore: sync.OnceFunc(func() { close(restoring); <-proceed })})
	ready, answered := make(chan error, 1), make(chan error, 1)
	go func() { ready <- n.WaitReady(c.ctx) }()
	go func() {
		_, err := n.Query(c.ctx, nil)
		answered <- err
	}()
	<-restoring
	testcluster.Wait(c.t, "the server refuses reads", func() bool {
		return errors.Is(n.Server().Barrier(c.ctx, raft.DefaultGroup), oarlock.ErrBehind)
	})
	early := len(ready) + len(answered)
	close(proceed)
	require.Zero(t, early, "a call returned before the snapshot was restored")
	require.NoError(t, errors.Join(<-ready, <-answered))
	c.verify()
}

func TestJoinRefusesTheStoreOfASeparateClusterWithTheSameName(t *testing.T) {
	t.Parallel()
	c := newCodeCluster(t, false)
	separate, err := oarlock.Create(c.options(9, &counter{}))
	require.NoError(t, err)
	require.NoError(t, separate.WaitReady(c.ctx))
	require.NoError(t, separate.Close())
	_, err = c.join(9, &counter{})
	require.ErrorContains(t, err, "different history")
}

func TestShortWaitsOfARemovedServerReportTheRemoval(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newCodeCluster(t, false)
	require.NoError(t, c.Nodes[1].Remove(c.ctx, 3))
	testcluster.Wait(c.t, "WaitReady fails without a timeout", func() bool {
		ctx, cancel := context.WithTimeout(c.ctx, time.Millisecond)
		defer cancel()
		err := c.Nodes[3].WaitReady(ctx)
		return err != nil && !errors.Is(err, context.DeadlineExceeded) && strings.Contains(err.Error(), "removed")
	})
}
