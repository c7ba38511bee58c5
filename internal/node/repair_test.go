package node_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// damagePlacesVariable names the environment variable that sets how many bytes of each kind of file are corrupted.
const damagePlacesVariable = "OARLOCK_DAMAGE_PLACES"

func newConfig(t *testing.T, members int) *config.Config {
	t.Helper()
	c, err := config.Generate(members, t.TempDir(), testcluster.Ports(t, members))
	require.NoError(t, err)
	return c
}

// listFiles returns the paths of all files below dir.
func listFiles(t *testing.T, dir string) (paths []string) {
	require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() {
			paths = append(paths, path)
		}
		return err
	}))
	return paths
}

// repairCluster is a cluster of three nodes with log.repair, and a client.
type repairCluster struct {
	*testcluster.Cluster[*node.Node]
	t       *testing.T
	c       *config.Config
	client  *client.Client
	written int
}

func newRepairCluster(t *testing.T) *repairCluster {
	t.Helper()
	r := &repairCluster{Cluster: testcluster.New[*node.Node](t), t: t, c: newConfig(t, 3)}
	r.c.Log.Kind, r.c.Log.Repair, r.c.Log.SegmentBytes = config.LogSegments, true, 1<<20
	r.c.Snapshots.LogBytes, r.c.Snapshots.KeepBytes = 32<<10, 32<<10
	r.c.Timing.ElectionTimeoutMin, r.c.Timing.ElectionTimeoutMax = time.Second, 1500*time.Millisecond
	for _, m := range r.c.Members {
		require.NoError(t, r.c.Format(m.ID))
		r.open(m.ID)
	}
	cl, err := client.New(client.Options{Addresses: r.c.ClientAddresses()})
	require.NoError(t, err)
	r.client = cl
	t.Cleanup(func() { require.NoError(t, cl.Close()) })
	r.write(40)
	return r
}

func (r *repairCluster) dir(id raft.ServerID) datadir.Dir {
	return datadir.Dir(r.c.DataDir(r.c.Members[id-1]))
}

func (r *repairCluster) open(id raft.ServerID) {
	r.t.Helper()
	r.Add(id)(launch.Open(r.c, id, node.Options{Machine: kv.New(), Renew: func(bool) (statemachine.StateMachine, error) { return kv.New(), nil }}))
}

// write puts keys of 2 KiB.
func (r *repairCluster) write(n int) {
	r.t.Helper()
	for range n {
		_, err := r.client.Propose(r.t.Context(), kv.Put(r.key(r.written), make([]byte, 2<<10)))
		require.NoError(r.t, err)
		r.written++
	}
}

func (r *repairCluster) key(n int) []byte { return fmt.Appendf(nil, "key %d", n) }

// awaitHealthy waits until a server is a member, holds the same state as the leader, and has read its whole log.
func (r *repairCluster) awaitHealthy(id raft.ServerID, what string) {
	r.t.Helper()
	want, err := r.client.Query(r.t.Context(), kv.HashOf())
	require.NoError(r.t, err)
	testcluster.Retry(r.t, fmt.Sprintf("server %d comes back after %s", id, what), func() error {
		require.NoError(r.t, r.Nodes[id].Err(), what)
		s := r.Nodes[id].Server()
		st, ok := s.GroupStatus(raft.DefaultGroup)
		_, _, begun, err := r.dir(id).PendingRepair()
		require.NoError(r.t, err)
		has, err := s.QueryLocal(r.t.Context(), raft.DefaultGroup, kv.HashOf())
		if ok && !begun && err == nil && !st.LostData && slices.Equal(has, want) && r.Nodes[id].Scrubbed() {
			return nil
		}
		return errors.Join(fmt.Errorf("%+v, repair %t", st, begun), err)
	})
}

// corruptByte changes one byte in a file of a stopped server, and describes its position.
func (r *repairCluster) corruptByte(id raft.ServerID, pattern string, random *rand.Rand) string {
	r.t.Helper()
	files, err := filepath.Glob(filepath.Join(r.c.DataDir(r.c.Members[id-1]), pattern))
	require.NoError(r.t, err)
	random.Shuffle(len(files), func(i, k int) { files[i], files[k] = files[k], files[i] })
	for _, path := range files {
		content, err := os.ReadFile(path)
		require.NoError(r.t, err)
		used := len(bytes.TrimRight(content, "\x00")) // Segments are padded with zeros, and a spare segment has nothing else.
		if used == 0 {
			continue
		}
		at := random.IntN(used)
		content[at] ^= byte(1 + random.IntN(255))
		require.NoError(r.t, os.WriteFile(path, content, 0o600))
		return fmt.Sprintf("byte %d of %s", at, path)
	}
	r.t.Fatalf("server %d has no data in %s", id, pattern)
	return ""
}

func TestDamagedServersRepairThemselves(t *testing.T) {
	slowtest.Mark(t)
	places, err := strconv.Atoi(os.Getenv(damagePlacesVariable))
	if err != nil {
		places = 2
	}
	for _, pattern := range []string{"log/segments/*", "log/witness", "log/identity", "snapshots/*/*.snapshot"} {
		t.Run(filepath.Dir(pattern)+" "+filepath.Base(pattern), func(t *testing.T) {
			t.Parallel()
			const seed = 17
			random := rand.New(rand.NewPCG(seed, 0))
			r := newRepairCluster(t)
			repaired := 0
			for k := range places {
				id := raft.ServerID(k%3 + 1)
				kept := filepath.Join(r.c.DataDir(r.c.Members[id-1]), datadir.DamagedName)
				r.Stop(id)
				what := r.corruptByte(id, pattern, random)
				t.Log("damaged:", what)
				r.open(id)
				r.write(2)
				r.awaitHealthy(id, what)
				if there, err := r.dir(id).KeepsDamagedStore(); err != nil || there {
					require.NoError(t, err)
					require.NoError(t, os.RemoveAll(kept)) // An operator must do this before the next repair.
					repaired++
				}
			}
			if pattern == "log/identity" {
				require.Equal(t, places, repaired, "its damage is always found")
			}
			for n := range r.written {
				value, err := r.client.Query(t.Context(), kv.Get(r.key(n)))
				require.NoError(t, err)
				require.Greater(t, len(value), 2<<10, "key %d", n)
			}
			t.Logf("%d places, %d stores replaced, %d acknowledged writes kept, seed %d", places, repaired, r.written, seed)
		})
	}
}

func TestDamageIsReportedButNotRepairedWithoutTheSetting(t *testing.T) {
	t.Parallel()
	r := newRepairCluster(t)
	r.c.Log.Repair = false
	r.Stop(2)
	r.open(2)
	r.awaitHealthy(2, "a restart")
	r.Nodes[2].InjectDamage(persistentlog.ErrDamaged)
	require.Contains(t, strings.Join(r.Nodes[2].Problems(), "\n"), "oarlock repair")
	_, recorded, err := r.dir(2).RecordedDamage()
	require.NoError(t, err)
	require.False(t, recorded)
	r.Nodes[2].InjectDamage(nil)
	require.Empty(t, r.Nodes[2].Problems())
}

func TestNothingIsMovedWithoutAMajorityOfOthers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	random := rand.New(rand.NewPCG(1, 0))
	r.Stop(1, 2, 3)
	before := map[raft.ServerID][]string{}
	originals := map[string][]byte{}
	for _, id := range []raft.ServerID{1, 2} {
		path := filepath.Join(r.dir(id).Log(), "identity")
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		originals[path] = content
		r.corruptByte(id, "log/identity", random)
		before[id] = listFiles(t, r.c.DataDir(r.c.Members[id-1]))
	}
	r.open(3)
	for _, id := range []raft.ServerID{1, 2} {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		err := r.c.Repair(ctx, id)
		cancel()
		require.ErrorIs(t, err, node.ErrNotRepaired)
		require.ErrorContains(t, err, "Nothing was changed")
		require.Equal(t, before[id], listFiles(t, r.c.DataDir(r.c.Members[id-1])))
	}
	// The stores were not touched, so correcting the files brings the cluster back.
	for path, content := range originals {
		require.NoError(t, os.WriteFile(path, content, 0o600))
	}
	r.open(1)
	r.open(2)
	r.write(1)
	for _, m := range r.c.Members {
		r.awaitHealthy(m.ID, "nothing")
	}
}

func TestStoreWithAContradictionIsNotRepaired(t *testing.T) {
	t.Parallel()
	c := newConfig(t, 3)
	require.NoError(t, c.Format(1))
	dir := datadir.Dir(c.DataDir(c.Members[0]))
	stores, err := dir.StoreIDs()
	require.NoError(t, err)
	record, err := wire.EncodeClientValue(contradiction.Record{Store: stores[0], Leader: 2, Index: 7})
	require.NoError(t, err)
	files, err := persistentlog.OpenFiles(dir.Snapshots(), persistentlog.FilesOptions{})
	require.NoError(t, err)
	require.NoError(t, errors.Join(files.WriteRecord(raft.DefaultGroup, contradiction.RecordName, record), files.Close()))
	require.NoError(t, dir.RecordDamage(errors.New("a flipped bit")))
	require.ErrorIs(t, c.Repair(t.Context(), 1), contradiction.ErrFound)
}

func TestRepairRefusesHealthyRunningAndReplacedStores(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	random := rand.New(rand.NewPCG(1, 0))
	r.Stop(2)
	require.ErrorIs(t, r.c.Repair(t.Context(), 2), node.ErrNotDamaged)
	require.ErrorIs(t, r.c.Repair(t.Context(), 1), persistentlog.ErrInUse)

	m := r.c.Members[1]
	kept := filepath.Join(r.c.DataDir(m), datadir.DamagedName)
	r.corruptByte(2, "log/identity", random)
	require.NoError(t, os.Mkdir(kept, 0o700))
	require.ErrorContains(t, r.c.Repair(t.Context(), 2), "the damaged store from an earlier repair")
	require.NoError(t, os.Remove(kept))

	// An operator has replaced the server's store by another one.
	require.NoError(t, os.Rename(r.c.DataDir(m), r.c.DataDir(m)+"-old"))
	require.NoError(t, r.c.FormatJoining(2))
	r.open(2)
	at, err := r.client.Members(t.Context())
	require.NoError(t, err)
	change := raft.Repair{Server: 2, Address: m.Address, New: r.Nodes[2].Server().Status().Identity.Store}.Change(at)
	testcluster.Retry(t, "the store is replaced", func() error {
		_, err := r.client.ChangeMembership(t.Context(), change)
		return err
	})
	r.Stop(2)
	require.NoError(t, os.Rename(r.c.DataDir(m), r.c.DataDir(m)+"-new"))
	require.NoError(t, os.Rename(r.c.DataDir(m)+"-old", r.c.DataDir(m)))
	before := listFiles(t, r.c.DataDir(m))
	require.ErrorIs(t, r.c.Repair(t.Context(), 2), node.ErrUnknownStore)
	require.Equal(t, before, listFiles(t, r.c.DataDir(m)))
}

func TestInterruptedRepairIsContinuedAtTheNextStart(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	random := rand.New(rand.NewPCG(1, 0))
	r.c.Log.Repair = false // A pending repair must continue even if repairs are off.
	m := r.c.Members[1]
	dir, kept := r.c.DataDir(m), filepath.Join(r.c.DataDir(m), datadir.DamagedName)
	// A follower records the application after a heartbeat, and a fast cluster finishes its first writes before that.
	require.Eventually(t, func() bool {
		status, _ := r.Nodes[2].Server().GroupStatus(raft.DefaultGroup)
		return status.ApplicationRecorded
	}, time.Minute, time.Millisecond)
	for step := range 4 {
		t.Log("step", step)
		r.Stop(2)
		r.corruptByte(2, "log/identity", random)
		stores, err := r.dir(2).StoreIDs()
		require.NoError(t, err)
		require.NoError(t, r.dir(2).BeginRepair(stores[len(stores)-1], raft.StoreID{0x57, byte(step)}))
		for _, name := range []string{datadir.SnapshotsName, datadir.LogName}[:min(step, 2)] {
			require.NoError(t, os.MkdirAll(kept, 0o700))
			require.NoError(t, os.Rename(filepath.Join(dir, name), filepath.Join(kept, name)))
		}
		if step == 3 { // This interruption is in the middle of formatting.
			require.NoError(t, os.MkdirAll(filepath.Join(dir, datadir.LogName, "segments"), 0o700))
			require.NoError(t, os.WriteFile(filepath.Join(dir, datadir.LogName, "identity"+".tmp"), []byte("oar"), 0o600))
		}
		r.open(2)
		record, err := node.RecordedApplication(r.dir(2), raft.DefaultGroup)
		require.NoError(t, err)
		require.NotNil(t, record, "the new store must know its application before a leader has reached it")
		r.write(1)
		r.awaitHealthy(2, fmt.Sprintf("an interruption at step %d", step))
		require.FileExists(t, filepath.Join(kept, datadir.LogName, "identity"))
		require.NoError(t, os.RemoveAll(kept))
	}
}

func TestDamagedServerKeepsRunningWhileTheClusterNeedsIt(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	r.Stop(3)
	needed, spared := r.Nodes[2].Server(), r.Nodes[2].CanBeSpared
	require.Eventually(t, func() bool { return !spared() }, time.Minute, time.Millisecond)
	r.Nodes[2].InjectDamage(persistentlog.ErrDamaged)
	for began := time.Now(); time.Since(began) < 2*node.DamageCheckInterval; {
		r.write(1)
	}
	require.Same(t, needed, r.Nodes[2].Server(), "the two that are left are the majority")

	kept := string(r.dir(2).Damaged())
	require.NoError(t, os.Mkdir(kept, 0o700))
	r.open(3)
	r.awaitHealthy(3, "a pause")
	require.False(t, spared(), "no second repair before somebody has looked at the first one")
	require.NoError(t, os.Remove(kept))
	require.Eventually(t, func() bool { return r.Nodes[2].Server() != needed }, time.Minute, time.Millisecond)
	r.awaitHealthy(2, "damage that a running server has found")
	require.DirExists(t, kept)
}

// loseEndOfLog makes a server run on an old copy of its log. It cannot repair itself, because a damaged store is kept.
func (r *repairCluster) loseEndOfLog(id raft.ServerID) {
	segments, older := filepath.Join(r.dir(id).Log(), "segments"), filepath.Join(r.t.TempDir(), "older")
	r.Stop(id)
	require.NoError(r.t, os.CopyFS(older, os.DirFS(segments)))
	r.open(id)
	r.write(2)
	r.awaitHealthy(id, "a restart")
	r.Stop(id)
	require.NoError(r.t, os.RemoveAll(segments))
	require.NoError(r.t, os.Mkdir(segments, 0o700))
	copies, err := os.ReadDir(older)
	require.NoError(r.t, err)
	for _, file := range copies {
		content, err := os.ReadFile(filepath.Join(older, file.Name()))
		require.NoError(r.t, err)
		require.NoError(r.t, os.WriteFile(filepath.Join(segments, file.Name()), content, 0o600))
	}
	require.NoError(r.t, r.dir(id).Damaged().Create())
	r.open(id)
	require.Eventually(r.t, func() bool {
		status, _ := r.Nodes[id].Server().GroupStatus(raft.DefaultGroup)
		return status.LostData && status.Leader != 0
	}, time.Minute, time.Millisecond)
}

func TestServerThatHasLostDataDoesNotStandInForADamagedOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	require.Eventually(t, r.Nodes[3].CanBeSpared, time.Minute, 10*time.Millisecond)
	r.loseEndOfLog(2)
	r.write(1)
	require.False(t, r.Nodes[3].CanBeSpared())
	require.Error(t, health.Confirm(testcluster.Context(t), r.Nodes[2].Server()), "a rolling restart must not count on it")

	r.Nodes[3].InjectDamage(persistentlog.ErrDamaged)
	r.Stop(3)
	require.ErrorContains(t, r.Nodes[1].RefuseHopelessRepair(t.Context()), "the servers [2] have lost data")
	r.open(3)
	r.write(1)
	require.NoDirExists(t, string(r.dir(3).Damaged()))
}

// restartAsWitness restarts a server as a witness, and waits until it is ready.
func (r *repairCluster) restartAsWitness(id raft.ServerID) {
	r.t.Helper()
	r.Stop(id)
	require.NoError(r.t, r.Add(id)(launch.Open(r.c, id, node.Options{Witness: true})).WaitReady(testcluster.Context(r.t), 0))
}

func TestWitnessRepairsItselfButNeverStandsInAlone(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	r.restartAsWitness(3)
	damaged := r.Nodes[3].Server()
	r.Nodes[3].InjectDamage(persistentlog.ErrDamaged)
	testcluster.Wait(t, "the repair", func() bool { return r.Nodes[3].Server() != damaged })
	require.DirExists(t, string(r.dir(3).Damaged()))
	require.True(t, r.Nodes[3].Server().Status().Groups[0].Witness)
	testcluster.Wait(t, "a full server and the witness suffice", r.Nodes[1].CanBeSpared)

	r.restartAsWitness(2)
	testcluster.Wait(t, "the second witness can be spared", r.Nodes[2].CanBeSpared)
	require.False(t, r.Nodes[1].CanBeSpared())
}

func TestTwoDamagedServersAreNotSparedTogether(t *testing.T) {
	t.Parallel()
	r := newRepairCluster(t)
	require.Eventually(t, r.Nodes[3].CanBeSpared, time.Minute, 10*time.Millisecond)
	require.NoError(t, r.dir(2).Damaged().Create()) // This keeps server 2 running.
	r.Nodes[2].InjectDamage(persistentlog.ErrDamaged)
	require.False(t, r.Nodes[3].CanBeSpared())
	require.Eventually(t, r.Nodes[1].CanBeSpared, time.Minute, 10*time.Millisecond, "the lower id goes first")
}

func TestNodeWithSeveralGroupsStopsForARepairOnlyIfEachCanSpareIt(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	r := newRepairCluster(t)
	members := map[raft.GroupID][]raft.ServerID{2: {1, 2, 3}, 3: {1, 2}}
	for group, ids := range members {
		for _, id := range ids {
			require.NoError(t, r.Nodes[id].OpenGroup(node.Group{ID: group, StateMachine: kv.New(), Founders: ids}))
		}
	}
	for _, n := range r.Nodes {
		require.NoError(t, n.WaitReady(t.Context(), 0))
	}
	require.Eventually(t, r.Nodes[3].CanBeSpared, time.Minute, 10*time.Millisecond)
	require.False(t, r.Nodes[2].CanBeSpared(), "group 3 has two voters")

	r.Nodes[3].InjectDamage(persistentlog.ErrDamaged)
	<-r.Nodes[3].Done()
	require.ErrorContains(t, r.Nodes[3].Err(), "start the server again")
	r.Stop(3)
	r.open(3)
	require.DirExists(t, string(r.dir(3).Damaged()))
	require.Eventually(t, func() bool {
		return strings.Contains(strings.Join(r.Nodes[3].Problems(), "\n"), "group 2: the program has not opened the group")
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, r.Nodes[3].OpenGroup(node.Group{ID: 2, StateMachine: kv.New(), Founders: members[2], New: true}))
	r.awaitHealthy(3, "a repair of two groups")
	require.NoError(t, r.Nodes[3].WaitReady(t.Context(), 2))
}

func TestSolvedProblemsOfAStoreDisappear(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newConfig(t, 1)
	c.Log.Repair = true
	require.NoError(t, c.Format(1))
	dir := datadir.Dir(c.DataDir(c.Members[0]))
	require.NoError(t, dir.Damaged().Create())
	n, err := launch.Open(c, 1, node.Options{Machine: kv.New()})
	require.NoError(t, err)
	defer func() { require.NoError(t, n.Close()) }()
	n.InjectDamage(persistentlog.ErrDamaged)
	require.Len(t, n.Problems(), 2)
	require.FileExists(t, dir.Path(datadir.DamageName))

	require.NoError(t, os.Remove(string(dir.Damaged())))
	n.InjectDamage(nil)
	require.Eventually(t, func() bool { return len(n.Problems()) == 0 }, time.Minute, time.Millisecond)
	require.NoFileExists(t, dir.Path(datadir.DamageName))
}

// A log directory that is a mount point cannot be moved. The test uses an immutable directory for the same effect.
func TestStoreIsMovedAsAWholeOrNotAtAll(t *testing.T) {
	slowtest.Mark(t)
	r := newRepairCluster(t)
	r.Stop(2)
	dir := r.c.DataDir(r.c.Members[1])
	log, note := filepath.Join(dir, datadir.LogName), filepath.Join(dir, datadir.DamageName)
	immutable := func(flag string) error { return exec.Command("chattr", flag, log).Run() }
	if err := immutable("+i"); err != nil {
		t.Skipf("needs chattr, and the right to use it: %v", err)
	}
	t.Cleanup(func() { _ = immutable("-i") })
	require.NoError(t, os.WriteFile(note, []byte("a bit was flipped\n"), 0o600))
	data := func() []string { // Opening a log creates spare segments, which hold no data.
		return slices.DeleteFunc(listFiles(t, dir), func(name string) bool { return strings.Contains(name, ".spare") })
	}
	before := data()
	err := r.c.Repair(t.Context(), 2)
	require.ErrorContains(t, err, "replace the store by hand")
	require.ElementsMatch(t, append(before, filepath.Join(dir, datadir.JoinedName)), data())
	require.NoError(t, immutable("-i"))
	r.open(2)
	r.awaitHealthy(2, "a repair after one that was not possible")
	require.FileExists(t, filepath.Join(dir, datadir.DamagedName, datadir.DamageName))
}

func TestServerWithoutOthersStartsAgainAfterItsStoreWasCorrected(t *testing.T) {
	c := newConfig(t, 1)
	c.Log.Repair = true
	require.NoError(t, c.Format(1))
	path := filepath.Join(c.DataDir(c.Members[0]), datadir.DamageName)
	require.NoError(t, os.WriteFile(path, []byte("a bit was flipped\n"), 0o600))
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
	require.NoFileExists(t, path)
}

func TestStoreWhoseGroupsAreUnknownIsNotRepaired(t *testing.T) {
	c := newConfig(t, 3)
	require.NoError(t, c.Format(1))
	dir := c.DataDir(c.Members[0])
	require.NoError(t, os.WriteFile(filepath.Join(dir, datadir.GroupsName), []byte("release 0.2.0 lists no groups\n"), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, datadir.DamageName), []byte("a bit was flipped\n"), 0o600))
	require.ErrorContains(t, c.Repair(t.Context(), 1), "has several groups")
	require.NoDirExists(t, filepath.Join(dir, datadir.DamagedName))
}

func TestGroupThatIsOpenedDirectlyIsRecordedForRepairs(t *testing.T) {
	c := newConfig(t, 1)
	c.Log.Repair = true
	require.NoError(t, c.Format(1))
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	dir := datadir.Dir(c.DataDir(c.Members[0]))
	require.NoFileExists(t, dir.Path(datadir.GroupsName))
	second := c.ServerOptions(c.Members[0], kv.New()).Group
	second.ID = 2
	require.NoError(t, s.OpenGroup(second))
	require.FileExists(t, dir.Path(datadir.GroupsName))
	groups, err := dir.RecordedGroups()
	require.NoError(t, err)
	require.Equal(t, []raft.GroupID{2}, groups)

	_, err = c.GroupOptions(s.Member, config.Group{ID: 3, StateMachine: struct {
		statemachine.StateMachine
		statemachine.Durable
	}{}})
	require.ErrorContains(t, err, "log.repair")
}

// pausedQuerier is a key-value store whose concurrent query waits until the test lets it proceed.
type pausedQuerier struct {
	*kv.Machine
	entered, proceed chan struct{}
}

func (m pausedQuerier) Query(query []byte) ([]byte, error) {
	close(m.entered)
	<-m.proceed
	return m.Machine.Query(query)
}

// A repair empties the state machine after closing the server. A query that was still running would read that state.
func TestCloseWaitsForAConcurrentQuery(t *testing.T) {
	slowtest.Mark(t)
	c := newConfig(t, 1)
	c.Log.Kind, c.Timing.CloseTimeout = config.LogMemory, time.Second
	machine := pausedQuerier{Machine: kv.New(), entered: make(chan struct{}), proceed: make(chan struct{})}
	n, err := launch.Open(c, 1, node.Options{Machine: machine})
	require.NoError(t, err)
	answered := make(chan error)
	go func() {
		_, err := n.Query(t.Context(), kv.HashOf())
		answered <- err
	}()
	<-machine.entered
	require.ErrorIs(t, n.Close(), server.ErrStuck)
	close(machine.proceed)
	require.NoError(t, <-answered)
	require.Eventually(t, func() bool { return n.Close() == nil }, time.Minute, time.Millisecond)
}

// closingMachine ends its replica with ErrClosed, as the C library does when the program closes its work queue.
type closingMachine struct{ statemachine.StateMachine }

func (closingMachine) Apply(statemachine.Entry) []byte {
	panic(&statemachine.Broken{Err: server.ErrClosed})
}

func TestStoppedNodeAlwaysHasAnError(t *testing.T) {
	c := newConfig(t, 1)
	c.Log.Kind = config.LogMemory
	n, err := launch.Open(c, 1, node.Options{Machine: closingMachine{kv.New()}})
	require.NoError(t, err)
	require.NoError(t, n.WaitReady(t.Context(), 0))
	_, err = n.Server().Propose(t.Context(), raft.DefaultGroup, []byte("command"))
	require.Error(t, err)
	<-n.Done()
	_, err = n.WaitLeading(t.Context())
	require.ErrorIs(t, err, server.ErrClosed)
	require.NoError(t, n.Close())
}
