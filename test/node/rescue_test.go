package oarlock_test

import (
	"bytes"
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
	"github.com/oarlock/oarlock/client"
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
	dir       datadir.Dir
	options   oarlock.Options
	databases []io.Closer
	written   map[raft.GroupID][]string // each key is its own value
}

func newDiskServer(t *testing.T, logKind string) *diskServer {
	s := &diskServer{t: t, options: testOptions(t, t.TempDir(), 1, freeAddress(t), nil), written: map[raft.GroupID][]string{}}
	o := &s.options
	s.dir, o.Kinds = datadir.Dir(o.Dir), map[string]oarlock.Kind{}
	withStores(o)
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

// fill writes until every log is compacted, and then a few more keys. It returns those.
func (s *diskServer) fill(n *oarlock.Node, random *rand.Rand) (latest []string) {
	t, ctx := s.t, testcluster.Context(s.t)
	set, err := n.CreateShards(ctx, "set", oarlock.ShardOptions{Kind: "disk", Count: 2})
	require.NoError(t, err)
	clients := []*client.Client{n.Client().Group(1), n.Client().Group(7), n.Client().Group(8), set.Shard(0), set.Shard(1)}
	groups := []raft.GroupID{1, 7, 8, wire.CatalogGroup + 1, wire.CatalogGroup + 2}
	put := func(i, padding int) string {
		key := fmt.Sprintf("key-%016x", random.Uint64())
		_, err := clients[i].Propose(ctx, kv.Put([]byte(key), []byte(key+strings.Repeat(" ", padding))))
		require.NoError(t, err)
		s.written[groups[i]] = append(s.written[groups[i]], key)
		return key
	}
	for i, group := range groups {
		for status := (server.GroupStatus{}); status.First <= 1; status, _ = n.Server().GroupStatus(group) {
			put(i, 16<<10)
		}
	}
	for range 1 + random.IntN(6) {
		latest = append(latest, put(random.IntN(len(groups)), 0))
	}
	return latest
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
	troubles := []string{"damaged entry", "damaged sync marker", "contradiction"}
	for i, logKind := range []string{node.LogSegments, node.LogPebble} {
		for k, trouble := range troubles {
			t.Run(fmt.Sprint(logKind, k), func(t *testing.T) {
				random := rand.New(rand.NewPCG(seed, uint64(i*len(troubles)+k)))
				s := newDiskServer(t, logKind)
				var latest []string
				create := func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Create(o) }
				require.NoError(t, s.run(create, func(n *oarlock.Node) { latest = s.fill(n, random) }))
				switch trouble {
				case "damaged entry":
					s.flip(latest[random.IntN(len(latest))])
				case "damaged sync marker":
					require.NoError(t, os.Truncate(filepath.Join(s.dir.Log(), "witness"), 0))
				default:
					s.contradict()
				}
				refusal := s.run(oarlock.Start, func(*oarlock.Node) {})
				t.Logf("%s: %v", trouble, refusal)
				if trouble == "damaged sync marker" {
					require.ErrorIs(t, refusal, persistentlog.ErrDamaged)
					before := s.files(s.dir.Snapshots())
					require.ErrorIs(t, s.run(oarlock.Start, nil), persistentlog.ErrDamaged)
					for path, info := range s.files(s.dir.Snapshots()) {
						require.True(t, before[path] != nil && os.SameFile(before[path], info), "%s was written again", path)
					}
				}
				for group := range s.written {
					s.requireRecovered(group)
				}
			})
		}
	}
}
