package offline

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/pebbledriver"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
)

var testCluster = raft.ClusterID{7}

var testLogs = node.LogSpec{Drivers: map[string]node.LogDriver{
	node.LogSegments: node.SegmentsDriver(seglog.Options{SegmentBytes: 64 << 10, FS: fastFS{vfs.Default}}),
	node.LogPebble:   pebbledriver.New(pebbledriver.Settings{}),
}}

// fastFS does not sync the data of the log.
type fastFS struct{ vfs.FS }

type fastFile struct{ vfs.File }

func (fastFile) Sync() error     { return nil }
func (fastFile) SyncData() error { return nil }

func (f fastFS) OpenReadWrite(name string, c vfs.DiskWriteCategory, o ...vfs.OpenOption) (vfs.File, error) {
	file, err := f.FS.OpenReadWrite(name, c, o...)
	return fastFile{file}, err
}

func (f fastFS) OpenDir(name string) (vfs.File, error) {
	file, err := f.FS.OpenDir(name)
	return fastFile{file}, err
}

type entry struct {
	term  raft.Term
	body  string
	chain uint64 // after the entry
}

// history is a whole log. Entry i is at position i - 1.
type history []entry

func (h history) chain() uint64 {
	if len(h) == 0 {
		return 0
	}
	return h[len(h)-1].chain
}

func (h history) with(term raft.Term, bodies ...string) history {
	h = slices.Clone(h)
	for _, body := range bodies {
		h = append(h, entry{term, body, raft.ChainNext(h.chain(), term, raft.KindCommand, 0, []byte(body))})
	}
	return h
}

// block returns the entries after the index from, which must have one term.
func (h history) block(group raft.GroupID, from int) raft.Block {
	buf := make([]byte, raft.BlockHeaderSize)
	for _, e := range h[from:] {
		buf = raft.AppendEntry(buf, []byte(e.body))
	}
	return raft.NewBlock(raft.BlockMeta{
		Group: group, First: raft.Index(from + 1), Count: uint32(len(h) - from), Term: h[from].term, Kind: raft.KindCommand, Chain: h[:from].chain(),
	}, buf)
}

func (h history) shared(o history) (n int) {
	for n < min(len(h), len(o)) && h[n].chain == o[n].chain {
		n++
	}
	return n
}

// testStore is a data directory that a test writes as a server would.
type testStore struct {
	t       testing.TB
	dir     datadir.Dir
	members raft.Membership
	log     persistentlog.PersistentLog
	files   *persistentlog.Files
	has     map[raft.GroupID]history
}

type testStores []*testStore

func newStores(t testing.TB, count int, kind string, groups ...raft.GroupID) (stores testStores) {
	var members raft.Membership
	for i := range count {
		members.Voters = append(members.Voters, raft.Member{ID: raft.ServerID(i + 1), Store: raft.StoreID{byte(i + 1)}, Address: "unused:1"})
	}
	for _, m := range members.Voters {
		s := &testStore{t: t, dir: datadir.Dir(t.TempDir()), members: members, has: map[raft.GroupID]history{}}
		driver := testLogs.Drivers[kind]
		err := driver.Format(s.dir.Log(), persistentlog.Identity{Cluster: testCluster, Server: m.ID, Store: m.Store})
		require.NoError(t, err)
		s.log, err = driver.Open(s.dir.Log(), nil)
		require.NoError(t, err)
		s.files, err = persistentlog.OpenFiles(s.dir.Snapshots(), persistentlog.FilesOptions{})
		require.NoError(t, err)
		require.NoError(t, s.dir.RecordGroups(groups...))
		for _, group := range groups {
			s.save(persistentlog.Update{Group: group, Birth: &raft.Birth{Membership: members, Complete: true}, Hard: &raft.HardState{Term: 1000}})
		}
		stores = append(stores, s)
	}
	return stores
}

func (s *testStore) save(u persistentlog.Update) {
	require.NoError(s.t, s.log.Save([]persistentlog.Update{u}))
}

// follow saves the entries of h that the store lacks: one in each save, or in random blocks if random is not nil.
func (s *testStore) follow(group raft.GroupID, h history, commit int, random *rand.Rand) {
	u := persistentlog.Update{Group: group}
	for at := s.has[group].shared(h); at < len(h); {
		end := at + 1
		for random != nil && end < len(h) && h[end].term == h[at].term && random.IntN(2) == 0 {
			end++
		}
		u.Blocks, u.Commit = append(u.Blocks, h[:end].block(group, at)), raft.Index(min(commit, end))
		if random == nil || end == len(h) || random.IntN(2) == 0 {
			s.save(u)
			u.Blocks = nil
		}
		s.has[group], at = h, end
	}
}

// snapshot saves the state after h.
func (s *testStore) snapshot(group raft.GroupID, h history, installed bool) {
	w, err := s.files.Create(raft.SnapshotMeta{Group: group, Index: raft.Index(len(h)), Term: h[len(h)-1].term, Chain: h.chain(), Membership: s.members})
	require.NoError(s.t, err)
	fmt.Fprint(w, "state ", h.chain())
	meta, err := w.Commit()
	require.NoError(s.t, err)
	s.save(persistentlog.Update{Group: group, Snapshot: &meta, Installed: installed})
	if installed {
		s.has[group] = h
	}
}

// rescue writes the snapshot that a start takes of a database with the state after h.
func (s *testStore) rescue(group raft.GroupID, h history, members raft.Membership) {
	files, err := persistentlog.OpenFiles(s.dir.Snapshots(), persistentlog.FilesOptions{})
	require.NoError(s.t, err)
	w, err := files.Create(raft.SnapshotMeta{
		Group: apply.RecoveryGroup(group), Index: raft.Index(len(h)), Term: h[len(h)-1].term, Chain: h.chain(), Membership: members,
	})
	require.NoError(s.t, err)
	fmt.Fprint(w, "state ", h.chain())
	_, err = w.Commit()
	require.NoError(s.t, errors.Join(err, files.Close()))
}

func (stores testStores) stop() {
	for _, s := range stores {
		require.NoError(s.t, errors.Join(s.log.Close(), s.files.Close()))
	}
}

// read returns the files that have data, by path.
func (s *testStore) read() map[string][]byte {
	files := map[string][]byte{}
	require.NoError(s.t, filepath.WalkDir(string(s.dir), func(path string, e os.DirEntry, err error) error {
		if err == nil && !e.IsDir() && e.Name() != "LOCK" {
			files[path], err = os.ReadFile(path)
		}
		return err
	}))
	return files
}

// flip changes one bit of each text in the store's files.
func (s *testStore) flip(texts ...string) {
	found := 0
	for path, content := range s.read() {
		for _, text := range texts {
			if at := bytes.Index(content, []byte(text)); at >= 0 {
				content[at] ^= 1
				found++
				require.NoError(s.t, os.WriteFile(path, content, 0o600))
			}
		}
	}
	require.GreaterOrEqual(s.t, found, len(texts))
}

// deleteWriteAheadLogs does what a job that cleans up *.log files does to a Pebble log.
func (s *testStore) deleteWriteAheadLogs() {
	for path := range s.read() {
		if filepath.Ext(path) == ".log" {
			require.NoError(s.t, os.Remove(path))
		}
	}
}

// restart makes a Pebble log move its saves out of the write-ahead logs.
func (s *testStore) restart(kind string) {
	require.NoError(s.t, s.log.Close())
	var err error
	s.log, err = testLogs.Drivers[kind].Open(s.dir.Log(), nil)
	require.NoError(s.t, err)
}

// outcome is the result of recovering one group.
type outcome struct {
	Choice
	refused error
	last    int
	chain   uint64
}

// isPrefixOf relies on the backup's reader, which computes the chain hashes from the entries.
func (o outcome) isPrefixOf(h history) bool { return o.last <= len(h) && h[:o.last].chain() == o.chain }

func (o outcome) is(h history) bool { return o.refused == nil && o.last == len(h) && o.isPrefixOf(h) }

func (stores testStores) recoverGroup(group raft.GroupID, use raft.ServerID) (o outcome) {
	t := stores[0].t
	r, err := stores.openRecovery(group, use)
	if err != nil {
		return outcome{refused: err}
	}
	defer func() { require.NoError(t, r.Close()) }()
	o = outcome{Choice: r.Choices[0], refused: errors.Join(r.CheckSources(), r.CheckLosses())}
	if o.refused != nil {
		return o
	}
	var file bytes.Buffer
	info, err := r.Backup(&file)
	require.NoError(t, err)
	require.Equal(t, testCluster, info.Cluster)
	require.Equal(t, o.Source.Last, info.Last)
	from, err := backup.NewReader(&file)
	require.NoError(t, err)
	o.last, o.chain = int(info.Last), info.Snapshot.Chain
	state, err := io.ReadAll(from)
	require.NoError(t, err)
	if info.Snapshot.Index > 0 {
		require.Equal(t, fmt.Sprint("state ", o.chain), string(state))
	}
	for b, err := from.Next(); !errors.Is(err, io.EOF); b, err = from.Next() {
		require.NoError(t, err)
		o.chain = b.ChainAfter()
	}
	return o
}

func (stores testStores) openRecovery(group raft.GroupID, use raft.ServerID) (*Recovery, error) {
	var dirs []string
	for _, s := range stores {
		dirs = append(dirs, string(s.dir))
	}
	open := Tolerant(func(dir string, group raft.GroupID) (*Stopped, error) {
		return Open(datadir.Dir(dir), filepath.Dir(dir), group, testLogs)
	})
	return OpenRecovery(dirs, RecoveryOptions{Group: group, Use: use, Cluster: testCluster, Open: open})
}

// open returns a recovery of all groups, which stays open until the end of the test.
func (stores testStores) open(use raft.ServerID) *Recovery {
	t := stores[0].t
	r, err := stores.openRecovery(0, use)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, r.Close()) })
	return r
}
