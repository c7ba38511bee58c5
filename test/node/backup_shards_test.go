package oarlock_test

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// withStores adds the kinds "kv", in memory, and "disk", whose state machines have their own storage.
func withStores(o *oarlock.Options) {
	o.Kinds["kv"] = oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return kv.New(), nil }}
	o.Kinds["disk"] = oarlock.Kind{New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
		return diskkv.Open(g.Dir, pebblestate.Options{})
	}}
}

func (c *shardCluster) createOf(kind, name string, count int) *oarlock.Shards {
	set, err := c.Any().CreateShards(c.ctx, name, oarlock.ShardOptions{Kind: kind, Count: count})
	require.NoError(c.t, err)
	return set
}

func (c *shardCluster) existing(name string) *oarlock.Shards {
	set, err := c.Any().Shards(c.ctx, name)
	require.NoError(c.t, err)
	return set
}

// putAll gives a key of every shard the value, followed by the shard's number.
func (c *shardCluster) putAll(set *oarlock.Shards, value string) {
	for n, shard := range set.All() {
		_, err := shard.Propose(c.ctx, kv.Put([]byte("key"), fmt.Append(nil, value, n)))
		require.NoError(c.t, err)
	}
}

func (c *shardCluster) valueOf(shard *client.Client) string {
	result, err := shard.Query(c.ctx, kv.Get([]byte("key")))
	require.NoError(c.t, err)
	value, _, err := kv.DecodeGet(result)
	require.NoError(c.t, err)
	return string(value)
}

func (c *shardCluster) requireAll(name, value string) {
	c.t.Helper()
	for n, shard := range c.existing(name).All() {
		require.Equal(c.t, fmt.Sprint(value, n), c.valueOf(shard))
	}
}

func (c *shardCluster) catalog() *catalog.State {
	state, err := catalog.Load(c.ctx, c.Any().Client().Group(catalog.Group))
	require.NoError(c.t, err)
	return state
}

func (c *shardCluster) backUpTo(file string, o oarlock.BackupOptions) backup.Info {
	info, err := c.Any().BackupFile(c.ctx, file, o)
	require.NoError(c.t, err)
	return info
}

// loseAll stops the cluster, and returns an empty one with the given name.
func (c *shardCluster) loseAll(name string, tune func(*oarlock.Options)) *shardCluster {
	c.Stop(c.Running()...)
	return newShardCluster(c.t, 0, func(o *oarlock.Options) {
		o.Cluster = name
		tune(o)
	})
}

// largeValueBytes is the size of a value that needs several chunks, and makes a snapshot larger than any other in a test.
const largeValueBytes = 400 << 10

// streamedStore is a store with a large value. It reports each restore for which its server holds no snapshot file.
type streamedStore struct {
	*diskkv.Machine
	snapshotsDir string
	onStream     func()
}

func (s *streamedStore) StreamingMachine() statemachine.StateMachine { return s }

func (s *streamedStore) RestoreDurable(r io.Reader, index uint64, records []statemachine.Record) error {
	hasFile := false
	_ = filepath.Walk(s.snapshotsDir, func(_ string, file os.FileInfo, err error) error { // Other groups delete files meanwhile.
		hasFile = hasFile || err == nil && file.Size() >= largeValueBytes
		return nil
	})
	err := s.Machine.RestoreDurable(r, index, records)
	if err == nil && !hasFile {
		s.onStream()
	}
	return err
}

// The restored cluster uses TLS, and its new servers get the shards on disk as streams.
func TestShardedClusterIsBackedUpLostAndRestoredOnAnotherNumberOfServers(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 3, withStores)
	counts := make([]int, 12)
	c.load(c.create("users", 6), counts)()
	large := strings.Repeat("k", largeValueBytes)
	c.putAll(c.createOf("disk", "files", 2), large)
	c.create("old", 1)
	file := filepath.Join(t.TempDir(), "backup")
	require.Len(t, c.backUpTo(file, oarlock.BackupOptions{}).Shards, 3)
	require.NoError(t, c.Any().DeleteShards(c.ctx, "old"))
	require.Len(t, c.backUpTo(file, oarlock.BackupOptions{History: true}).Parts, 2+6+2, "the file is replaced without the deleted set")

	cluster := raft.ClusterID{7}
	files := testcluster.NewAuthority(t).Issue("server", certs.ServerURI(cluster))
	var streams atomic.Int32
	c = c.loseAll(cluster.String(), func(o *oarlock.Options) {
		o.TLS, o.ClientAddress = oarlock.TLS(files), freeAddress(t)
		o.Kinds["disk"] = oarlock.Kind{New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
			m, err := diskkv.Open(g.Dir, pebblestate.Options{})
			return &streamedStore{m, datadir.Dir(o.Dir).Path(datadir.SnapshotsName), func() { streams.Add(1) }}, err
		}}
	})
	first := c.options(2)
	c.Add(2)(oarlock.Restore(first, file))
	c.requireAll("files", large)
	for _, group := range c.catalog().Set("files").Groups {
		testcluster.Wait(t, "the shard is finalized, so that it may stream", func() bool {
			status, _ := c.Any().Server().GroupStatus(group)
			return status.Upgrade.Finalized
		})
	}
	stop := c.load(c.existing("users"), counts)
	for _, id := range []oarlock.ServerID{1, 7, 8} {
		c.Add(id)(oarlock.Join(c.ctx, c.options(id), first.ClientAddress))
	}
	require.Equal(t, map[oarlock.ServerID]int{1: 6, 2: 6, 7: 6, 8: 6}, c.settle())
	testcluster.Wait(t, "a new server has restored a stream", func() bool { return streams.Load() > 0 })
	stop()
	testcluster.Wait(c.t, "the catalog is finalized, although it grew before its first entry", func() bool {
		status, _ := c.Any().Server().GroupStatus(catalog.Group)
		return status.Upgrade.Finalized
	})
	c.Stop(2)
	c.load(c.existing("users"), counts)()
	c.requireAll("files", large)
	c.load(c.create("old", 2), make([]int, 4))()
}

func TestClientThatNamesNoGroupBacksUpTheShards(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, withStores)
	file := filepath.Join(t.TempDir(), "nightly")
	nightly := func() backup.Info {
		info, err := c.Any().Client().BackupFile(c.ctx, file, client.BackupOptions{})
		require.NoError(t, err)
		return info
	}
	require.Empty(t, nightly().Parts, "without shards, the file is a backup of one group")
	c.putAll(c.createOf("kv", "users", 2), "kept ")
	require.Len(t, nightly().Shards, 1)
	require.Len(t, nightly().Shards, 1, "the set replaces the older set")

	c = c.loseAll("restored", withStores)
	c.Add(1)(oarlock.Restore(c.options(1), file))
	c.requireAll("users", "kept ")
}

// The second restore returns to the cluster's first name, which group 1 has recorded together with its catalog.
func TestClusterRestoredFromGroupOneAloneCreatesNewShards(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, nil)
	c.load(c.create("users", 2), make([]int, 4))()
	for _, name := range []string{"other", t.Name()} {
		file := filepath.Join(t.TempDir(), "backup")
		_, err := c.Any().Client().Group(1).BackupFile(c.ctx, file, client.BackupOptions{})
		require.NoError(t, err)
		c = c.loseAll(name, withStores)
		o := c.options(1)
		if name == "other" {
			_, err = oarlock.Restore(o, file)
			require.ErrorContains(t, err, "lacks the shards")
			o.InitialBackup, o.SettingsFile = file, settingsFile(t, "[start]\npartial = true")
			c.Add(1)(oarlock.Run(c.ctx, o, oarlock.Member{ID: 1, Address: o.Address}))
		} else {
			c.Add(1)(oarlock.Restore(o, file))
		}
	}
	_, err := c.Any().Shards(c.ctx, "users")
	require.ErrorIs(t, err, oarlock.ErrNoShards)
	require.Empty(t, c.backUpTo(filepath.Join(t.TempDir(), "backup"), oarlock.BackupOptions{}).Parts)
	c.load(c.create("users", 2), make([]int, 4))()
}

func TestSetThatARestoreHasLostRepeatsNoFencingToken(t *testing.T) {
	slowtest.Mark(t)
	for _, hasCatalog := range []bool{false, true} {
		t.Run(fmt.Sprint("catalog=", hasCatalog), func(t *testing.T) {
			t.Parallel()
			c, file := newShardCluster(t, 1, withStores), filepath.Join(t.TempDir(), "backup")
			token := func() uint64 {
				set := c.createOf("kv", "locks", 1)
				c.putAll(set, "held")
				return uint64(set.Shard(0).Seen())
			}
			if hasCatalog {
				c.putAll(c.createOf("kv", "users", 1), "kept ")
			}
			c.backUpTo(file, oarlock.BackupOptions{})
			last := token()
			for range 2 {
				c = c.loseAll("restored", withStores)
				c.Add(1)(oarlock.Restore(c.options(1), file))
				next := token()
				require.Greater(t, next, max(last, 1<<40))
				last = next
			}
		})
	}
}

func TestRestoredShardsRefuseAnotherApplication(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 1, withStores)
	c.putAll(c.createOf("kv", "users", 2), "kept ")
	file := filepath.Join(t.TempDir(), "backup")
	c.backUpTo(file, oarlock.BackupOptions{})
	wrong := true
	c = c.loseAll("restored", func(o *oarlock.Options) {
		withStores(o)
		if wrong {
			o.Kinds["kv"] = oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return catalog.NewMachine(func() {}), nil }}
		}
	})
	c.Add(1)(oarlock.Restore(c.options(1), file))
	testcluster.Wait(c.t, "the server reports the other application", func() bool {
		return strings.Contains(strings.Join(c.Any().Server().Status().Troubles, "\n"), catalog.Application)
	})
	c.Stop(1)
	wrong = false
	c.start(1)
	c.requireAll("users", "kept ")
}

// interruptedWriter calls a function when it has received a number of bytes.
type interruptedWriter struct {
	bytes.Buffer
	after     int
	interrupt func()
}

func (w *interruptedWriter) Write(p []byte) (int, error) {
	if w.Len() >= w.after && w.interrupt != nil {
		w.interrupt()
		w.interrupt = nil
	}
	return w.Buffer.Write(p)
}

func TestSetThatIsDeletedDuringABackupIsLeftOutWhole(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, withStores)
	doomed := c.createOf("kv", "doomed", 6)
	c.putAll(c.createOf("kv", "users", 2), "kept ")
	for i := range 10 { // The first shard is too large for the client's buffer, so it cannot be started again.
		_, err := doomed.Shard(0).Propose(c.ctx, kv.Put(fmt.Append(nil, i), make([]byte, 500<<10)))
		require.NoError(t, err)
	}
	to := &interruptedWriter{after: 1 << 20, interrupt: func() {
		require.NoError(t, c.Any().DeleteShards(c.ctx, "doomed"))
		c.createOf("kv", "later", 1)
		testcluster.Wait(c.t, "only the shard that is being read is left", func() bool { return len(c.catalog().Groups) <= 2+1+1 })
	}}
	info, err := c.Any().Client().Backup(c.ctx, to, client.BackupOptions{BytesPerSecondMax: 1 << 30})
	require.NoError(t, err)
	require.Equal(t, []string{"doomed"}, info.Deleted)
	file := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, os.WriteFile(file, to.Bytes(), 0o600))

	c = c.loseAll("restored", withStores)
	c.Add(1)(oarlock.Restore(c.options(1), file))
	c.requireAll("users", "kept ")
	require.Equal(t, map[oarlock.ServerID]int{1: 2}, c.settle())
	require.Len(t, c.catalog().Sets, 1)
	require.Empty(t, c.Any().Server().Status().UnopenedGroups)
}

func TestRollbackMatchesShardsByNameAndNumber(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newShardCluster(t, 1, withStores)
	c.putAll(c.createOf("kv", "users", 2), "old ")
	c.putAll(c.createOf("kv", "orders", 2), "old ")
	file := filepath.Join(t.TempDir(), "backup")
	c.backUpTo(file, oarlock.BackupOptions{})
	rollBack := func(set string) error { return c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{Shards: set}) }
	c.putAll(c.existing("users"), "new ")
	require.NoError(t, c.Any().DeleteShards(c.ctx, "orders"))
	c.createOf("kv", "later", 1)

	err := rollBack("")
	require.ErrorIs(t, err, backup.ErrMissing)
	require.ErrorContains(t, err, `"orders" (only the backup has it`)
	require.ErrorContains(t, err, `"later" (only the cluster has it`)
	c.createOf("kv", "orders", 3)
	require.ErrorContains(t, rollBack("orders"), `2 shards of the kind "kv" in the backup, but 3`)
	c.requireAll("users", "new ")

	require.NoError(t, c.Any().DeleteShards(c.ctx, "orders"))
	orders := c.createOf("kv", "orders", 2)
	c.putAll(orders, "new ")
	require.NoError(t, rollBack("orders"))
	c.requireAll("orders", "old ")
	c.requireAll("users", "new ")
	require.NoError(t, c.Any().DeleteShards(c.ctx, "later"))
	require.NoError(t, rollBack(""))
	c.requireAll("users", "old ")
}

// A partial restore from an archive writes such a backup, for a time that the archived catalog has not reached.
func TestRollbackSaysThatTheBackupLacksTheCatalog(t *testing.T) {
	t.Parallel()
	c := newShardCluster(t, 1, withStores)
	c.createOf("kv", "users", 1)
	var first, whole bytes.Buffer
	info, err := c.Any().Client().Group(raft.DefaultGroup).Backup(c.ctx, &first, client.BackupOptions{})
	require.NoError(t, err)
	set, err := backup.NewSetWriter(&whole, info.Cluster, []raft.GroupID{raft.DefaultGroup, catalog.Group})
	require.NoError(t, err)
	_, err = first.WriteTo(set)
	require.NoError(t, err)
	require.NoError(t, set.EndPart(info))
	require.NoError(t, set.Omit(catalog.Group, "it was not archived in time"))
	_, err = set.Close()
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "backup")
	require.NoError(t, os.WriteFile(file, whole.Bytes(), 0o600))

	err = c.Any().Rollback(c.ctx, file, oarlock.RollbackOptions{})
	require.ErrorContains(t, err, `"users" (the backup lacks the catalog`)
}

func TestShardThatHasLostItsMajorityGetsANewGroup(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	var mu sync.Mutex
	opened := map[raft.GroupID]int{}
	c := newShardCluster(t, 5, func(o *oarlock.Options) {
		withStores(o)
		disk := o.Kinds["disk"]
		o.Kinds["disk"] = oarlock.Kind{New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
			mu.Lock()
			defer mu.Unlock()
			opened[raft.GroupID(g.ID)]++
			return disk.New(g)
		}}
	})
	c.createOf("disk", "files", 1)
	c.settle()
	old := c.catalog().Groups[0]
	admin := func() *client.Client { return c.Any().Client() }
	_, err := admin().RecoverShard(c.ctx, old.ID, client.RecoverOptions{})
	require.ErrorContains(t, err, "has not lost its majority")
	c.Stop(old.Wanted[2])
	set := c.existing("files")
	c.putAll(set, "kept ")
	_, index, err := set.Shard(0).ProposeIndexed(c.ctx, kv.Put(nil, nil))
	require.NoError(t, err)
	c.Stop(old.Wanted[1])
	testcluster.Wait(c.t, "the catalog knows", func() bool { return c.catalog().Server(old.Wanted[1]).Down && c.catalog().Server(old.Wanted[2]).Down })

	_, err = admin().RecoverShard(c.ctx, old.ID, client.RecoverOptions{Server: old.Wanted[1]})
	require.ErrorContains(t, err, fmt.Sprintf("but server %d has one", old.Wanted[0]))
	done, err := admin().RecoverShard(c.ctx, old.ID, client.RecoverOptions{})
	require.NoError(t, err)
	require.Equal(t, old.Wanted[0], done.Server)
	c.requireAll("files", "kept ")
	_, later, err := c.existing("files").Shard(0).ProposeIndexed(c.ctx, kv.Put(nil, nil))
	require.NoError(t, err)
	require.Greater(t, later, index+1<<40, "indexes jump beyond all that the lost servers may have given out")

	records, err := persistentlog.OpenFiles(datadir.Dir(c.Dir(old.Wanted[1])).Path(datadir.SnapshotsName), persistentlog.FilesOptions{})
	require.NoError(t, err)
	require.NoError(t, records.DeleteRecord(catalog.Group, "placement")) // A damaged pack of records has that effect.
	require.NoError(t, records.Close())
	c.start(old.Wanted[1])
	c.start(old.Wanted[2])
	for _, id := range old.Wanted {
		testcluster.Wait(c.t, "the server has retired its replica", func() bool {
			return !slices.Contains(c.Nodes[id].Server().Status().UnopenedGroups, old.ID)
		})
		dirs, err := filepath.Glob(filepath.Join(c.Dir(id), datadir.ShardsName, "*", fmt.Sprint(old.ID)))
		require.NoError(t, err)
		require.Len(t, dirs, 1, "the old replica is kept")
	}
	mu.Lock()
	require.Equal(t, 3, opened[old.ID], "the returning servers must not start the old group")
	mu.Unlock()
	require.ErrorIs(t, admin().DiscardGroup(c.ctx, done.New), client.ErrPlacement)
	require.NoError(t, admin().DiscardGroup(c.ctx, old.ID))
	c.settle()
	c.requireAll("files", "kept ")
}

func TestRepairGivesEveryShardTheNewStore(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	outside := t.TempDir()
	c := newShardCluster(t, 3, func(o *oarlock.Options) {
		withStores(o)
		o.Settings["log.repair"] = "true"
		dir := func(g oarlock.GroupInfo) string { return filepath.Join(outside, fmt.Sprint(o.ID, "-", g.ID)) }
		o.Kinds["outside"] = oarlock.Kind{
			New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
				return diskkv.Open(dir(g), pebblestate.Options{})
			},
			Drop: func(g oarlock.GroupInfo) error { return os.RemoveAll(dir(g)) },
		}
	})
	c.putAll(c.createOf("disk", "inside", 1), "kept ")
	c.putAll(c.createOf("outside", "outside", 1), "kept ")
	c.createOf("kv", "gone", 1)
	c.settle()
	dir, old := datadir.Dir(c.Dir(3)), c.Nodes[3].Server().Status().Identity.Store
	c.Stop(3)
	require.NoError(t, c.Any().DeleteShards(c.ctx, "gone")) // Its group has no leader that could allow a repair.
	stale := filepath.Join(outside, fmt.Sprint("3-", c.catalog().Set("outside").Groups[0]), "stale")
	require.NoError(t, os.WriteFile(stale, nil, 0o600))
	require.NoError(t, dir.RecordDamage(context.Canceled))

	c.start(3)
	testcluster.Wait(c.t, "the repair has ended", func() bool {
		_, _, pending, err := dir.PendingRepair()
		return !pending && err == nil
	})
	for _, r := range c.catalog().Groups {
		require.NotContains(t, r.Members, catalog.Store{Server: 3, ID: old})
	}
	require.NoFileExists(t, stale)
	require.DirExists(t, filepath.Join(dir.Damaged().Path(datadir.ShardsName), old.String()))
	require.NoDirExists(t, filepath.Join(dir.Path(datadir.ShardsName), old.String()))
	hosted, err := dir.RecordedGroups()
	require.NoError(t, err)
	require.Len(t, hosted, 3)
	c.Stop(2)
	c.requireAll("inside", "kept ")
	c.requireAll("outside", "kept ")
}
