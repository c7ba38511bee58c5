package oarlock_test

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/node/pebbledriver"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

// diskServer is a single server with a state on disk in group 1, in two additional groups and in two shards.
type diskServer struct {
	t         *testing.T
	random    *rand.Rand
	dir       datadir.Dir
	options   oarlock.Options
	databases []io.Closer
	written   map[raft.GroupID][]string // each key is its own value

	failsSyncs bool // from the next start on
}

// unsyncable is a database whose replica makes no sync point.
type unsyncable struct{ *diskkv.Machine }

func (unsyncable) SyncDurable(uint64) error { return errors.New("the test allows no sync") }

func newDiskServer(t *testing.T, logKind string, random *rand.Rand) *diskServer {
	s := &diskServer{t: t, random: random, options: testOptions(t, t.TempDir(), 1, freeAddress(t), nil), written: map[raft.GroupID][]string{}}
	o := &s.options
	s.dir, o.Kinds = datadir.Dir(o.Dir), map[string]oarlock.Kind{}
	withStores(o)
	o.Kinds["disk"] = oarlock.Kind{New: func(g oarlock.GroupInfo) (oarlock.StateMachine, error) {
		machine, err := diskkv.Open(g.Dir, pebblestate.Options{})
		return s.wrap(machine), err
	}}
	o.Settings["log.kind"], o.Settings["snapshots.log_bytes"], o.Settings["snapshots.keep_bytes"] = logKind, "16 KiB", "16 KiB"
	o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
		if err := open(7, s.openDatabase(7), 1); err != nil {
			return err
		}
		return open(8, s.openDatabase(8), 1)
	}
	return s
}

func (s *diskServer) openDatabase(group raft.GroupID) oarlock.StateMachine {
	machine, err := diskkv.Open(fmt.Sprint(s.dir, "-database-", group), pebblestate.Options{Share: 32})
	require.NoError(s.t, err)
	s.databases = append(s.databases, machine)
	return s.wrap(machine)
}

func (s *diskServer) wrap(machine *diskkv.Machine) oarlock.StateMachine {
	if s.failsSyncs {
		return unsyncable{machine}
	}
	return machine
}

// run starts the server, calls use if that succeeds, and closes everything.
func (s *diskServer) run(start func(oarlock.Options) (*oarlock.Node, error), use func(*oarlock.Node)) error {
	s.options.Machine = s.openDatabase(1)
	n, err := start(s.options)
	if err == nil {
		use(n)
		err = n.Close()
	}
	for _, database := range s.databases {
		require.NoError(s.t, database.Close())
	}
	s.databases = nil
	return err
}

var diskGroups = []raft.GroupID{1, 7, 8, wire.CatalogGroup + 1, wire.CatalogGroup + 2}

// put writes a new key, and returns it.
func (s *diskServer) put(n *oarlock.Node, group raft.GroupID, padding int) string {
	key := fmt.Sprintf("key-%016x", s.random.Uint64())
	_, err := n.Client().Group(group).Propose(testcluster.Context(s.t), kv.Put([]byte(key), []byte(key+strings.Repeat(" ", padding))))
	require.NoError(s.t, err)
	s.written[group] = append(s.written[group], key)
	return key
}

func (s *diskServer) anyGroup() raft.GroupID { return diskGroups[s.random.IntN(len(diskGroups))] }

// create starts the cluster, writes until every log is compacted, and calls then.
func (s *diskServer) create(then func(*oarlock.Node)) {
	create := func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Create(o) }
	require.NoError(s.t, s.run(create, func(n *oarlock.Node) {
		_, err := n.CreateShards(testcluster.Context(s.t), "set", oarlock.ShardOptions{Kind: "disk", Count: 2})
		require.NoError(s.t, err)
		for _, group := range diskGroups {
			for status := (server.GroupStatus{}); status.First <= 1; status, _ = n.Server().GroupStatus(group) {
				s.put(n, group, 16<<10)
			}
		}
		then(n)
	}))
}

func (s *diskServer) damageEntry() {
	var keys []string
	s.create(func(n *oarlock.Node) {
		for range 1 + s.random.IntN(6) {
			keys = append(keys, s.put(n, s.anyGroup(), 0))
		}
	})
	s.flip(keys[s.random.IntN(len(keys))])
}

// damageOldSegment leaves a log that opens, and the marker of a server that has found the damage.
func (s *diskServer) damageOldSegment() {
	var key string
	s.options.Settings["log.segment_bytes"], s.options.Settings["snapshots.log_bytes"] = "64 KiB", "64 KiB"
	s.create(func(*oarlock.Node) {})
	groups := s.random.Perm(len(diskGroups))
	damaged, other := diskGroups[groups[0]], diskGroups[groups[1]]
	// The budget of the logs may cause a sync point after the key. No start would need its entry then, so the writes are repeated.
	for isNeeded := false; !isNeeded; {
		var closed *server.Server
		var before server.GroupStatus
		require.NoError(s.t, s.run(oarlock.Start, func(n *oarlock.Node) {
			s.put(n, damaged, 0)
			closed = n.Server()
			before, _ = closed.GroupStatus(damaged)
			key = s.put(n, damaged, 0)
			s.put(n, damaged, 0)
			for range 10 {
				s.put(n, other, 16<<10)
			}
		}))
		after, ok := closed.GroupStatus(damaged)
		require.True(s.t, ok)
		isNeeded = after.Snapshot <= before.Next
	}
	s.flip(key)
	require.NoError(s.t, s.dir.RecordDamage(persistentlog.ErrDamaged))
}

// loseEnd leaves a log that opens, and ends before the databases.
func (s *diskServer) loseEnd() {
	s.create(func(*oarlock.Node) {})
	data := filepath.Join(s.dir.Log(), s.options.Settings["log.kind"])
	old := filepath.Join(s.t.TempDir(), "old")
	require.NoError(s.t, os.CopyFS(old, os.DirFS(data)))
	require.NoError(s.t, s.run(oarlock.Start, func(n *oarlock.Node) { s.put(n, s.anyGroup(), 0) }))
	require.NoError(s.t, errors.Join(os.RemoveAll(data), os.Rename(old, data)))
}

func (s *diskServer) damageSyncMarker() {
	s.create(func(*oarlock.Node) {})
	require.NoError(s.t, os.Truncate(filepath.Join(s.dir.Log(), "witness"), 0))
	require.ErrorIs(s.t, s.run(oarlock.Start, nil), persistentlog.ErrDamaged)
	before := s.files(s.dir.Snapshots())
	require.ErrorIs(s.t, s.run(oarlock.Start, nil), persistentlog.ErrDamaged)
	for path, info := range s.files(s.dir.Snapshots()) {
		require.True(s.t, before[path] != nil && os.SameFile(before[path], info), "%s was written again", path)
	}
}

func (s *diskServer) files(dir string) map[string]fs.FileInfo {
	files := map[string]fs.FileInfo{}
	require.NoError(s.t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil && !info.IsDir() && !strings.HasPrefix(info.Name(), "reserve") {
			files[path] = info
		}
		return err
	}))
	return files
}

func (s *diskServer) flip(text string) {
	found := false
	for path := range s.files(s.dir.Log()) {
		content, err := os.ReadFile(path)
		require.NoError(s.t, err)
		if at := bytes.Index(content, []byte(text)); at >= 0 {
			found = true
			content[at] ^= 1
			require.NoError(s.t, os.WriteFile(path, content, 0o600))
		}
	}
	require.True(s.t, found)
}

func (s *diskServer) contradict() {
	s.create(func(n *oarlock.Node) { s.put(n, s.anyGroup(), 0) })
	stores, err := s.dir.StoreIDs()
	require.NoError(s.t, err)
	record, err := wire.EncodeClientValue(contradiction.Record{Store: stores[0], Leader: 2, Index: 1})
	require.NoError(s.t, err)
	files, err := persistentlog.OpenFiles(s.dir.Snapshots(), persistentlog.FilesOptions{})
	require.NoError(s.t, err)
	require.NoError(s.t, files.WriteRecord(1, contradiction.RecordName, record))
	require.NoError(s.t, files.Close())
}

// requireRecovered recovers a group, and looks for all its keys in the backup.
func (s *diskServer) requireRecovered(group raft.GroupID) {
	t := s.t
	logs := node.LogSpec{Drivers: map[string]node.LogDriver{
		node.LogSegments: node.SegmentsDriver(seglog.Options{}), node.LogPebble: pebbledriver.New(pebbledriver.Settings{}),
	}}
	open := offline.Tolerant(func(dir string, group raft.GroupID) (*offline.Stopped, error) {
		return offline.Open(datadir.Dir(dir), t.TempDir(), group, logs)
	})
	r, err := offline.OpenRecovery([]string{string(s.dir)}, offline.RecoveryOptions{Group: group, Use: 1, Open: open})
	require.NoError(t, err)
	defer func() { require.NoError(t, r.Close()) }()
	require.NoError(t, r.CheckSources(), "group %d", group)
	require.NoError(t, r.CheckLosses(), "group %d", group)
	var file bytes.Buffer
	info, err := r.Backup(&file)
	require.NoError(t, err)
	state := kv.New()
	_, err = server.Replay(bytes.NewReader(file.Bytes()), info.Last, state, io.Discard)
	require.NoError(t, err)
	for _, key := range s.written[group] {
		answer, err := state.Query(kv.Get([]byte(key)))
		require.NoError(t, err)
		value, _, err := kv.DecodeGet(answer)
		require.NoError(t, err)
		require.Equal(t, key, strings.TrimSpace(string(value)), "group %d", group)
	}
}

func TestStartWithARefusedLogSavesEveryDatabase(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	seed := testcluster.Seed(t)
	for i, c := range []struct {
		logKind string
		prepare func(*diskServer)
	}{
		{node.LogSegments, (*diskServer).damageEntry},
		{node.LogPebble, (*diskServer).damageEntry},
		{node.LogSegments, (*diskServer).loseEnd},
		{node.LogPebble, (*diskServer).loseEnd},
		{node.LogSegments, (*diskServer).damageSyncMarker},
		{node.LogPebble, (*diskServer).damageSyncMarker},
		{node.LogSegments, (*diskServer).contradict},
		{node.LogPebble, (*diskServer).contradict},
		{node.LogSegments, (*diskServer).damageOldSegment},
	} {
		t.Run(fmt.Sprint(i), func(t *testing.T) {
			s := newDiskServer(t, c.logKind, rand.New(rand.NewPCG(seed, uint64(i))))
			c.prepare(s)
			s.failsSyncs = true // A healthy group removes its saved state at its next sync point, which might precede Close.
			t.Logf("the start ends with: %v", s.run(oarlock.Start, func(*oarlock.Node) {}))
			for _, group := range diskGroups {
				s.requireRecovered(group)
			}
		})
	}
}

// damageEndOfGroup leaves a log that opens, and in which only the given group cannot be loaded.
func (s *diskServer) damageEndOfGroup(group raft.GroupID) {
	const key = "the last key"
	s.options.Settings["log.segment_bytes"], s.options.Settings["snapshots.log_bytes"] = "64 KiB", "64 MiB"
	create := func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Create(o) }
	require.NoError(s.t, s.run(create, func(n *oarlock.Node) {
		ctx := testcluster.Context(s.t)
		s.put(n, group, 0)
		_, err := n.Server().Propose(ctx, group, kv.Put([]byte(key), nil))
		require.NoError(s.t, err)
		require.NoError(s.t, n.Server().CloseGroup(ctx, group))
		for range 12 {
			s.put(n, raft.DefaultGroup, 16<<10)
		}
	}))
	s.flip(key)
}

func TestProgramMayStartWithoutAGroupThatCannotBeLoaded(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s := newDiskServer(t, node.LogSegments, rand.New(rand.NewPCG(1, 1)))
	s.damageEndOfGroup(7)
	s.options.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
		require.ErrorIs(t, open(7, s.openDatabase(7), 1), persistentlog.ErrDamaged)
		return open(8, s.openDatabase(8), 1)
	}
	require.NoError(t, s.run(oarlock.Start, func(n *oarlock.Node) { s.put(n, 8, 0) }))
}
