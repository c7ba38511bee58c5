package seglog

import (
	"flag"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/logtest"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/raft"
)

var updateGolden = flag.Bool("update", false, "rewrite the golden files")

// diskOptions returns the options for a store on the real file system.
func diskOptions() Options { return Options{SegmentBytes: segmentBytesMin} }

func formatTempDir(t testing.TB, options Options) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "a", "store")
	require.NoError(t, Format(dir, storetest.Identity, options))
	return dir
}

func TestOpenNeverCreatesAStore(t *testing.T) {
	empty := t.TempDir()
	for _, dir := range []string{empty, filepath.Join(empty, "missing")} {
		_, err := Open(dir, Options{})
		require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
	}
	names, err := os.ReadDir(empty)
	require.NoError(t, err)
	require.Empty(t, names, "Open left something behind")
}

// A log on a disk of its own is formatted at the root of a new file system.
func TestFormatAcceptsLostAndFoundAndKeepsIt(t *testing.T) {
	dir := t.TempDir()
	kept := filepath.Join(dir, "lost+found", "#12")
	require.NoError(t, os.MkdirAll(kept, 0o700))
	require.NoError(t, Format(dir, storetest.Identity, diskOptions()))
	l, err := Open(dir, diskOptions())
	require.NoError(t, err)
	require.NoError(t, l.Close())
	require.DirExists(t, kept)
}

func TestFormatRefusesANonEmptyDirectory(t *testing.T) {
	dir := formatTempDir(t, diskOptions())
	require.ErrorIs(t, Format(dir, storetest.Identity, diskOptions()), persistentlog.ErrFormatted)
	foreign := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(foreign, "thesis.tex"), nil, 0o600))
	require.ErrorContains(t, Format(foreign, storetest.Identity, diskOptions()), "thesis.tex")
	require.Error(t, Format(filepath.Join(foreign, "x"), persistentlog.Identity{Server: 1}, diskOptions()), "no cluster")
	l, err := Open(dir, diskOptions())
	require.NoError(t, err)
	names, err := storetest.AlternativePaths(dir, t.TempDir())
	require.NoError(t, err)
	for _, name := range append(names, dir) {
		_, err = Open(name, diskOptions())
		require.ErrorIs(t, err, persistentlog.ErrInUse, name)
		require.ErrorIs(t, Format(name, storetest.Identity, diskOptions()), persistentlog.ErrFormatted, name)
	}
	require.NoError(t, l.Save([]persistentlog.Update{storetest.NewWriter(1).Update(1, 1)}), "the first one goes on")
	require.NoError(t, l.Close())
	require.NoError(t, l.Close(), "a second Close does nothing")
	_, err = l.Load(1)
	require.ErrorIs(t, err, persistentlog.ErrClosed)
}

func TestStoreOfAnotherLogKindIsRefused(t *testing.T) {
	mem := vfs.NewMem()
	require.NoError(t, pebblelog.Format(storetest.Dir, storetest.Identity, pebblelog.Options{FS: mem}))
	_, err := Open(storetest.Dir, testOptions(mem))
	require.ErrorContains(t, err, "log.kind")
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
	_, err = pebblelog.Open(storetest.Dir, pebblelog.Options{FS: newFormattedDisk(t)})
	require.ErrorContains(t, err, "log.kind")
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
}

// The test crashes Format before each of its file system calls in turn.
func TestFormatCanBeRepeatedAfterAPowerFailure(t *testing.T) {
	var disks []*vfs.MemFS
	mem := vfs.NewCrashableMem()
	f := errorfs.Wrap(mem, storetest.SerializedInjector(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			disks = append(disks, mem.CrashClone(vfs.CrashCloneCfg{}))
		}
		return nil
	}))
	require.NoError(t, Format(storetest.Dir, storetest.Identity, testOptions(f)))
	for i, disk := range disks {
		if _, err := Open(storetest.Dir, testOptions(disk)); err != nil {
			require.ErrorIs(t, err, persistentlog.ErrNotFormatted, "call %d", i)
			require.NoError(t, Format(storetest.Dir, storetest.Identity, testOptions(disk)), "call %d", i)
			require.NoError(t, mustOpen(t, disk).Close())
		}
	}
	require.Greater(t, len(disks), 10)
}

// The test kills Format before each of its file system calls in turn, and later cuts the power of the next process.
func TestKilledFormatDoesNotEndangerLaterSaves(t *testing.T) {
	kills, err := storetest.KilledFormats(func(f vfs.FS) error { return Format(storetest.Dir, storetest.Identity, testOptions(f)) }, openLogOn)
	require.NoError(t, err)
	require.Greater(t, kills, 10)
}

func TestFilesAreAccessibleOnlyToTheOwner(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("mode bits say nothing on Windows")
	}
	dir := formatTempDir(t, diskOptions())
	l, err := Open(dir, diskOptions())
	require.NoError(t, err)
	w := storetest.NewWriter(1)
	for range 100 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(4, 1000)}))
		snapshotAndCompact(t, l, w)
	}
	require.NoError(t, l.Close())
	require.NoError(t, storetest.CheckPrivate(dir))
	require.NoError(t, storetest.ShareWithGroup(dir))
	l, err = Open(dir, diskOptions())
	require.NoError(t, err, "the owner takes back what the group was given")
	require.NoError(t, l.Close())
	require.NoError(t, storetest.CheckPrivate(dir))
	require.NoError(t, os.Chmod(dir, 0o777))
	_, err = Open(dir, diskOptions())
	require.ErrorContains(t, err, "chmod -R go-rwx "+dir)
}

func TestInvalidOptionErrorsStateTheLimits(t *testing.T) {
	require.NoError(t, Options{}.Validate())
	err := Options{SegmentBytes: 5, PrepareSegments: 99, CloseTimeout: -1}.Validate()
	for _, name := range []string{"SegmentBytes", "PrepareSegments", "CloseTimeout"} {
		require.ErrorContains(t, err, name)
	}
	require.Error(t, Format(t.TempDir(), storetest.Identity, Options{SegmentBytes: 5}))
	_, err = Open(t.TempDir(), Options{SegmentBytes: 5})
	require.Error(t, err)
}

func TestSaveLargerThanASegmentSucceeds(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := storetest.NewWriter(1)
	for _, size := range []int{10, 3 * segmentBytesMin, 10, 2 * segmentBytesMin, segmentBytesMin - headerSize, 10} {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, size)}))
	}
	require.NoError(t, l.Close())
	l = mustOpen(t, mem)
	blocks, err := l.Blocks(1, 1, w.Next, 1<<30)
	require.NoError(t, err)
	require.Len(t, blocks, 6)
}

// A process is killed while its newest save is only in the page cache. After the next Open, that save must survive a
// power failure.
func TestOpenMakesAnUnsyncedLastSaveDurable(t *testing.T) {
	mem := newFormattedDisk(t)
	w := storetest.NewWriter(1)
	fail := false
	l := mustOpen(t, errorfs.Wrap(mem, storetest.SerializedInjector(func(op errorfs.Op) error {
		if fail && op.Kind == errorfs.OpFileSyncData {
			return storetest.ErrDisk
		}
		return nil
	})))
	require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 10)}))
	fail = true
	require.ErrorIs(t, l.Save([]persistentlog.Update{w.Update(1, 5000)}), persistentlog.ErrFenced)
	require.NoError(t, l.Close())

	again := mustOpen(t, mem)
	state, err := again.Load(1)
	require.NoError(t, err)
	require.Equal(t, w.Next, state.Next, "the newest save was written, though not synced")
	after := mustOpen(t, mem.CrashClone(vfs.CrashCloneCfg{}))
	state, err = after.Load(1)
	require.NoError(t, err)
	require.Equal(t, w.Next, state.Next, "it was shown, and a power cut took it")
}

// zeroReader replaces the random source, to make the files reproducible.
type zeroReader struct{}

func (zeroReader) Read(b []byte) (int, error) { clear(b); return len(b), nil }

var _ io.Reader = zeroReader{}

func TestSegmentFormatMatchesTheGoldenFile(t *testing.T) {
	mem := vfs.NewMem()
	options := testOptions(mem)
	options.Random = zeroReader{}
	require.NoError(t, Format(storetest.Dir, storetest.Identity, options))
	l, err := Open(storetest.Dir, options)
	require.NoError(t, err)
	bootstrap := raft.Birth{Membership: raft.Membership{Voters: []raft.Member{{ID: 1, Store: storetest.Identity.Store, Address: "a:1"}}}}
	b := &logtest.Builder{Group: 5, Next: 1}
	b.Single(3, raft.KindMembership).Commands(3, 1, 2)
	require.NoError(t, l.Save([]persistentlog.Update{
		{Group: 5, Hard: &raft.HardState{Term: 3, Vote: 2}, Birth: &bootstrap, Blocks: b.Blocks, Commit: 2},
		{Group: 9},
	}))
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 5, Snapshot: &raft.SnapshotMeta{Group: 5, Index: 1, Term: 3, Chain: 7}}}))
	require.NoError(t, l.Compact(5, 1))
	require.NoError(t, l.Destroy(9))
	l.writeMu.Lock()
	require.NoError(t, l.rotate())
	l.writeMu.Unlock()
	installed := raft.SnapshotMeta{Group: 6, Index: 8, Term: 3, Chain: 7}
	require.NoError(t, l.Save([]persistentlog.Update{{Group: 6, Snapshot: &installed, Installed: true}}))
	require.NoError(t, l.Close())
	var text strings.Builder
	for _, path := range []string{"identity", "witness", "segments/0000000000000001.segment", "segments/0000000000000002.segment"} {
		content, err := readFile(mem, mem.PathJoin(storetest.Dir, path))
		require.NoError(t, err)
		fmt.Fprintf(&text, "%s, %d bytes\n", path, len(content))
		for at := 0; at < len(content); at += 16 {
			line := content[at:min(at+16, len(content))]
			if strings.Trim(string(line), "\x00") != "" {
				fmt.Fprintf(&text, "%06x  %x\n", at, line)
			}
		}
	}
	golden := filepath.Join("testdata", "store.golden")
	if *updateGolden {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(golden, []byte(text.String()), 0o644))
	}
	want, err := os.ReadFile(golden)
	require.NoError(t, err)
	require.Equal(t, string(want), text.String(), "the format changed: a reason in the design, a new version, and -update")
}

// The disk hangs while syncing a segment or the sync marker, either during a save or during Close itself.
func TestCloseTimesOutOnAHungDiskAndNamesTheCall(t *testing.T) {
	for _, c := range []struct {
		suffix string
		saves  bool
	}{{segmentSuffix, true}, {storedir.SyncMarkerName, true}, {storedir.SyncMarkerName, false}} {
		hanging, letGo := make(chan struct{}, 10), make(chan struct{})
		var hang, late atomic.Bool
		options := testOptions(errorfs.Wrap(newFormattedDisk(t), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if hang.Load() && op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, c.suffix) {
				hanging <- struct{}{}
				<-letGo
			}
			return nil
		})))
		begun := time.Now()
		options.Now = func() time.Time {
			if late.Load() {
				return begun.Add(time.Minute) // Advance the clock so that the sync marker is due for a sync.
			}
			return begun
		}
		options.CloseTimeout = 20 * time.Millisecond
		l, err := Open(storetest.Dir, options)
		require.NoError(t, err)
		w := storetest.NewWriter(1)
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 1)}))
		hang.Store(true)
		saved := make(chan error, 1)
		if c.saves {
			late.Store(true)
			go func() { saved <- l.Save([]persistentlog.Update{w.Update(1, 1)}) }()
			<-hanging
		}
		require.ErrorContains(t, l.Close(), c.suffix)
		close(letGo)
		if c.saves {
			require.NoError(t, <-saved)
		}
		// The blocked goroutines can now exit, and goleak checks that they do.
	}
}
