package pebblelog

import (
	"bytes"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// writeAndCopyStore saves blocks one at a time and copies the directory while the store is still open, as a killed
// process would leave it. It returns the copy, the path of its write-ahead log, and the offset at which each save ends.
func writeAndCopyStore(t *testing.T, saves, size int) (dir, wal string, ends []int64) {
	t.Helper()
	live := formatTempDir(t)
	l, err := Open(live, diskOptions())
	require.NoError(t, err)
	name, _, err := newestWAL(vfs.Default, filepath.Join(live, pebbleDirName))
	require.NoError(t, err)
	w := newWriter(1)
	for range saves {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, size)}))
		info, err := os.Stat(filepath.Join(live, pebbleDirName, name))
		require.NoError(t, err)
		ends = append(ends, info.Size())
	}
	dir = filepath.Join(t.TempDir(), "killed")
	require.NoError(t, os.CopyFS(dir, os.DirFS(live)))
	require.NoError(t, os.Chmod(dir, 0o700))
	require.NoError(t, l.Close())
	return dir, filepath.Join(dir, pebbleDirName, name), ends
}

// loadNextIndex opens the store and returns the index after its last entry.
func loadNextIndex(dir string) (raft.Index, error) {
	l, err := Open(dir, diskOptions())
	if err != nil {
		return 0, err
	}
	state, err := l.Load(1)
	if err == nil && state.Next > 1 {
		_, err = l.Blocks(1, 1, state.Next, 1<<30)
	}
	if err == nil && state.Hard.Lost {
		err = persistentlog.ErrTailLost
	}
	if closed := l.Close(); err == nil {
		err = closed
	}
	return state.Next, err
}

// requireLossIsPermanent checks a store that has lost the end of its log. The store must report the loss for every
// group, even an unknown one, after every restart and regardless of later saves.
func requireLossIsPermanent(t *testing.T, dir, name string) {
	t.Helper()
	var text bytes.Buffer
	options := diskOptions()
	options.Logger = slog.New(slog.NewTextHandler(&text, nil))
	for run := range 3 {
		l, err := Open(dir, options)
		require.NoError(t, err, name)
		for _, id := range []raft.GroupID{1, 77} {
			state, err := l.Load(id)
			require.NoError(t, err, name)
			require.True(t, state.Hard.Lost, "%s: group %d, run %d", name, id, run)
		}
		for term := range raft.Term(40) {
			require.NoError(t, l.Save([]persistentlog.Update{{Group: 1, Hard: &raft.HardState{Term: 100 + 40*raft.Term(run) + term, Lost: true}}}), name)
		}
		require.NoError(t, l.Close(), name)
	}
	require.Contains(t, text.String(), "acknowledged saves are missing", name)
	require.Contains(t, text.String(), "format a new store", name)
}

// The test modifies the write-ahead log of a killed process. Pebble alone would mistake each of the refused cases for
// the end of the log, unless a later 32 KiB block showed otherwise.
func TestWALDamageIsNotMistakenForTheEndOfTheLog(t *testing.T) {
	slowtest.Mark(t)
	const saves = 60
	dir, wal, ends := writeAndCopyStore(t, saves, 900)
	original, err := os.ReadFile(wal)
	require.NoError(t, err)
	at := func(save int) int { return int(ends[save]) }
	zero := func(from, to int) func([]byte) []byte {
		return func(b []byte) []byte { clear(b[from:to]); return b }
	}
	flip := func(at int) func([]byte) []byte {
		return func(b []byte) []byte { b[at] ^= 0x10; return b }
	}
	cases := []struct {
		name    string
		edit    func([]byte) []byte
		damaged bool
		lost    bool       // true if only the sync marker reveals the loss
		next    raft.Index // the expected end of the log, if it is neither damaged nor lost
	}{
		{"untouched", func(b []byte) []byte { return b }, false, false, saves + 1},
		{"a bit in the first save", flip(at(0) - 100), true, false, 0},
		{"a bit in the length of a chunk in the middle", flip(at(30) + 4), true, false, 0},
		{"a bit in the last save but one", flip(at(saves-2) - 100), true, false, 0},
		{"a sector of zeros in the middle", zero(at(20)&^511, at(20)&^511+512), true, false, 0},
		{"zeros from the middle up to the last save", zero(at(30), at(saves-2)), true, false, 0},
		{"32 KiB of zeros at the start", zero(0, 32<<10), true, false, 0},
		// A damaged last record might never have been synced. Only the sync marker shows that it was.
		{"a bit in the last save", flip(at(saves-1) - 100), false, true, 0},
		{"the last save torn off in the middle", func(b []byte) []byte { return b[:at(saves-1)-450] }, false, true, 0},
		{"zeros behind the last save", func(b []byte) []byte { return append(b, make([]byte, 200<<10)...) }, false, false, saves + 1},
		{"garbage behind the last save", func(b []byte) []byte { return append(b, "torn write of a save"...) }, false, false, saves + 1},
		{"cut after an older save", func(b []byte) []byte { return b[:at(29)] }, false, true, 0},
	}
	for i, c := range cases {
		copied := filepath.Join(t.TempDir(), "copy")
		require.NoError(t, os.CopyFS(copied, os.DirFS(dir)))
		require.NoError(t, os.Chmod(copied, 0o700))
		edited := c.edit(append([]byte(nil), original...))
		require.NoError(t, os.WriteFile(filepath.Join(copied, pebbleDirName, filepath.Base(wal)), edited, 0o600))
		next, err := loadNextIndex(copied)
		if c.lost {
			require.ErrorIs(t, err, persistentlog.ErrTailLost, "case %d: %s", i, c.name)
			requireLossIsPermanent(t, copied, c.name)
			continue
		}
		if !c.damaged {
			require.NoError(t, err, "case %d: %s", i, c.name)
			require.Equal(t, c.next, next, "case %d: %s", i, c.name)
			continue
		}
		require.ErrorIs(t, err, persistentlog.ErrDamaged, "case %d: %s", i, c.name)
		require.ErrorContains(t, err, filepath.Base(wal), c.name)
		require.ErrorContains(t, err, "format a new store", c.name)
	}
}

// The test corrupts bytes throughout the write-ahead log of a closed store.
func TestEveryCorruptByteBeforeTheLastSaveIsDetected(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 8 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 30)}))
	}
	saved, _, err := walSize(mem)
	require.NoError(t, err)
	require.NoError(t, l.Close())
	for at := int64(0); at < saved; at += 1 + at%3 {
		broken := mem.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, editWAL(broken, func(b []byte) []byte { b[at] ^= 1 << (at % 8); return b }))
		_, err := Open(testDir, testOptions(broken))
		require.ErrorIs(t, err, persistentlog.ErrDamaged, "byte %d of %d", at, saved)
	}
}

func walSize(f vfs.FS) (int64, string, error) {
	dir := f.PathJoin(testDir, pebbleDirName)
	name, _, err := newestWAL(f, dir)
	if err != nil {
		return 0, "", err
	}
	info, err := f.Stat(f.PathJoin(dir, name))
	if err != nil {
		return 0, "", err
	}
	return info.Size(), name, nil
}

// The test corrupts the tables of a flushed store at many offsets.
func TestCorruptTableIsDetectedOnRead(t *testing.T) {
	slowtest.Mark(t)
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 30 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(3, 500)}))
	}
	require.NoError(t, l.db.Flush())
	state, err := l.Load(1)
	require.NoError(t, err)
	require.NoError(t, l.Close())
	dir := mem.PathJoin(testDir, pebbleDirName)
	names, err := mem.List(dir)
	require.NoError(t, err)
	tables, noticed := 0, 0
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") {
			continue
		}
		tables++
		info, err := mem.Stat(mem.PathJoin(dir, name))
		require.NoError(t, err)
		for at := int64(0); at < info.Size(); at += 331 {
			broken := mem.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, editFile(broken, dir, name, func(b []byte) []byte { b[at] ^= 8; return b }))
			if readFindsDamage(t, broken, state) {
				noticed++
			}
		}
	}
	require.Positive(t, tables)
	require.Greater(t, noticed, 50)
}

// readFindsDamage reads the whole group and reports whether it found damage. Any data that it can read must match what
// was saved.
func readFindsDamage(t *testing.T, mem vfs.FS, want persistentlog.State) bool {
	t.Helper()
	l, err := Open(testDir, testOptions(mem))
	if err != nil {
		require.ErrorIs(t, err, persistentlog.ErrDamaged)
		return true
	}
	defer func() { _ = l.Close() }() // Errors from closing a damaged store do not matter here.
	state, err := l.Load(1)
	if err == nil {
		require.Equal(t, want, state)
		_, err = l.Blocks(1, 1, state.Next, 1<<30)
	}
	if err != nil {
		require.ErrorIs(t, err, persistentlog.ErrDamaged)
	}
	return err != nil
}

func TestMissingOrTruncatedDatabaseFilesAreReportedAsDamage(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	require.NoError(t, l.Save([]persistentlog.Update{newWriter(1).Update(3, 500)}))
	require.NoError(t, l.db.Flush())
	require.NoError(t, l.Close())
	dir := mem.PathJoin(testDir, pebbleDirName)
	names, err := mem.List(dir)
	require.NoError(t, err)
	slices.Sort(names)
	removed, manifest := 0, ""
	for _, name := range names {
		if strings.HasPrefix(name, "MANIFEST-") {
			manifest = name // The last manifest is the current one.
		}
	}
	for _, name := range names {
		if !strings.HasSuffix(name, ".sst") && name != manifest {
			continue
		}
		broken := mem.CrashClone(vfs.CrashCloneCfg{})
		require.NoError(t, broken.Remove(broken.PathJoin(dir, name)))
		_, err := Open(testDir, testOptions(broken))
		require.ErrorIs(t, err, persistentlog.ErrDamaged, name)
		removed++
		if strings.HasSuffix(name, ".sst") {
			broken = mem.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, editFile(broken, dir, name, func(b []byte) []byte { return b[:len(b)/2] }))
			_, err = Open(testDir, testOptions(broken))
			require.ErrorIs(t, err, persistentlog.ErrDamaged, "%s cut in half", name)
		}
	}
	require.GreaterOrEqual(t, removed, 2)
}

// The test changes individual records in the database, and keeps their checksums valid.
func TestLostOrMisplacedRecordIsNamedInTheError(t *testing.T) {
	w := newWriter(1)
	first, second, third := w.Block(3, 20), w.Block(2, 20), w.Block(4, 20)
	w.Term = 2
	fourth := w.Block(1, 20)
	member := commandBlock(1, 3, 1, 0, 1, 5) // This block has a command where a membership belongs.
	other := newWriter(2).Block(2, 20)
	wrongChain := commandBlock(1, 4, 1, 77, 2, 20)
	set := func(k recordKey, value []byte) func(*pebble.Batch) error {
		return func(b *pebble.Batch) error { return b.Set(k[:], value, nil) }
	}
	remove := func(k recordKey) func(*pebble.Batch) error {
		return func(b *pebble.Batch) error { return b.Delete(k[:], nil) }
	}
	number := func(k recordKey, v uint64) func(*pebble.Batch) error {
		return set(k, appendChecksum(k, appendUint64(nil, v)))
	}
	log := func(r logRecord) func(*pebble.Batch) error {
		k := makeKey(1, kindLog, 0)
		return set(k, appendChecksum(k, r.appendTo(nil)))
	}
	moved := makeKey(1, kindHardState, 0)
	for name, c := range map[string]struct {
		change func(*pebble.Batch) error
		says   string
	}{
		"last block lost":            {remove(makeKey(1, kindBlock, fourth.First())), "ends before 10"},
		"middle block lost":          {remove(makeKey(1, kindBlock, second.First())), "index 4"},
		"first block lost":           {remove(makeKey(1, kindBlock, 1)), "index 1"},
		"block of another group":     {set(makeKey(1, kindBlock, 4), other.Bytes()), "of group 2 index 1"},
		"block of another index":     {set(makeKey(1, kindBlock, 4), third.Bytes()), "of group 1 index 6"},
		"block with another chain":   {set(makeKey(1, kindBlock, 4), wrongChain.Bytes()), "chain hash"},
		"block of another term":      {number(makeKey(1, kindTermRun, 4), 5), "term"},
		"term run lost":              {remove(makeKey(1, kindTermRun, fourth.First())), "term runs"},
		"first term run lost":        {remove(makeKey(1, kindTermRun, 1)), "term"},
		"hard state lost":            {remove(makeKey(1, kindHardState, 0)), "term and vote"},
		"hard state of another key":  {set(moved, appendChecksum(makeKey(3, kindHardState, 0), []byte{0x93, 1, 1, 0})), "checksum"},
		"hard state unreadable":      {set(moved, appendChecksum(moved, []byte{0x93, 9, 9, 9})), "term and vote"},
		"membership that is none":    {set(makeKey(1, kindMembership, 3), member.Bytes()), "memberships"},
		"log record lost":            {remove(makeKey(1, kindLog, 0)), "the log's bounds"},
		"log record of a later kind": {set(makeKey(1, kindLog, 0), appendChecksum(makeKey(1, kindLog, 0), []byte{0x97})), "log metadata"},
		"log ends too early":         {log(logRecord{first: 1, next: 10, presentRecords: hasHardState, termRunCount: 2}), "term runs"},
		"commit behind the end":      {log(logRecord{first: 1, next: 11, commit: 11, presentRecords: hasHardState, termRunCount: 2}), "committed"},
		"bootstrap promised":         {log(logRecord{first: 1, next: 11, presentRecords: hasHardState | hasBootstrap, termRunCount: 2}), "bootstrap record"},
	} {
		mem := newFormattedDisk(t)
		l := mustOpen(t, mem)
		require.NoError(t, l.Save([]persistentlog.Update{{
			Group: 1, Hard: &raft.HardState{Term: 2, Vote: 1}, Blocks: []raft.Block{first, second, third, fourth},
		}}))
		batch := l.db.NewBatch()
		require.NoError(t, c.change(batch))
		require.NoError(t, batch.Commit(pebble.Sync))
		require.NoError(t, batch.Close())
		require.NoError(t, l.Close())
		l = mustOpen(t, mem)
		state, err := l.Load(1)
		if err == nil {
			_, err = l.Blocks(1, 1, state.Next, 1<<30)
		}
		require.ErrorIs(t, err, persistentlog.ErrDamaged, name)
		require.ErrorContains(t, err, "group 1", name)
		require.ErrorContains(t, err, testDir, name)
		require.ErrorContains(t, err, c.says, name)
		require.NoError(t, l.Close())
	}
}

// storeOfKilledProcess returns a store with several tables, two manifests, and a write-ahead log that contains saves.
func storeOfKilledProcess(t *testing.T) (*vfs.MemFS, persistentlog.State) {
	t.Helper()
	mem := newFormattedDisk(t)
	w := newWriter(1)
	for range 3 {
		l := mustOpen(t, mem)
		for range 5 {
			require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 300)}))
		}
		require.NoError(t, l.Close())
	}
	l := mustOpen(t, mem)
	state, err := l.Load(1)
	require.NoError(t, err)
	require.NoError(t, l.Close())
	return mem, state
}

// The test damages each file of a store by flipping a bit, removing its second half, or removing all of its contents.
// Every resulting error must name the damaged file.
func TestDamageErrorNamesTheFile(t *testing.T) {
	mem, want := storeOfKilledProcess(t)
	inside := mem.PathJoin(testDir, pebbleDirName)
	names, err := mem.List(inside)
	require.NoError(t, err)
	type place struct{ dir, name string }
	places := []place{{testDir, storedir.IdentityName}, {testDir, storedir.SyncMarkerName}}
	for _, name := range names {
		places = append(places, place{inside, name})
	}
	refused := map[string]int{}
	for _, p := range places {
		kind := strings.TrimRight(p.name, "0123456789")
		if at := strings.LastIndex(p.name, "."); at > 0 {
			kind = p.name[at:]
		}
		check := func(how string, edit func(*vfs.MemFS) error) {
			broken := mem.CrashClone(vfs.CrashCloneCfg{})
			require.NoError(t, edit(broken))
			err := readWholeStore(t, broken, want)
			if err == nil {
				return
			}
			refused[kind]++
			named, _, _ := strings.Cut(p.name, ".0") // Ignore the counter in the name of a marker file.
			if !strings.Contains(err.Error(), named) {
				t.Errorf("%s %s: %v", p.name, how, err)
			}
		}
		check("removed", func(f *vfs.MemFS) error { return f.Remove(f.PathJoin(p.dir, p.name)) })
		info, err := mem.Stat(mem.PathJoin(p.dir, p.name))
		require.NoError(t, err)
		if info.Size() == 0 {
			continue
		}
		check("cut", func(f *vfs.MemFS) error {
			return editFile(f, p.dir, p.name, func(b []byte) []byte { return b[:len(b)/2] })
		})
		for at := int64(5); at < info.Size(); at += info.Size()/9 + 1 {
			check("flipped", func(f *vfs.MemFS) error {
				return editFile(f, p.dir, p.name, func(b []byte) []byte { b[at] ^= 8; return b })
			})
		}
	}
	t.Log(refused)
}

// readWholeStore opens a store and reads all of it. Any data that it can read must match what was saved.
func readWholeStore(t *testing.T, f vfs.FS, want persistentlog.State) error {
	t.Helper()
	l, err := Open(testDir, testOptions(f))
	if err != nil {
		return err
	}
	defer func() { _ = l.Close() }() // Errors from closing a damaged store do not matter here.
	state, err := l.Load(1)
	if err != nil || state.Hard.Lost {
		return err
	}
	require.Equal(t, want, state)
	_, err = l.Blocks(1, 1, state.Next, 1<<30)
	return err
}
