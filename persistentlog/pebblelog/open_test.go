package pebblelog

import (
	"bytes"
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/store/owndir"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// diskOptions returns the options for a store on the real file system.
func diskOptions() Options {
	return Options{MemtableBytes: 1 << 20, CacheBytes: 1 << 20, WALPrepareBytes: -1}
}

func formatTempDir(t *testing.T) string {
	t.Helper()
	dir := filepath.Join(t.TempDir(), "a", "store")
	require.NoError(t, Format(dir, testIdentity, diskOptions()))
	return dir
}

func TestOpenNeverCreatesAStore(t *testing.T) {
	empty := t.TempDir()
	for _, dir := range []string{empty, filepath.Join(empty, "missing")} {
		_, err := Open(dir, Options{})
		require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
		require.ErrorContains(t, err, "init")
		require.ErrorContains(t, err, "join")
	}
	names, err := os.ReadDir(empty)
	require.NoError(t, err)
	require.Empty(t, names, "Open left something behind")
}

func TestFormatRefusesANonEmptyDirectory(t *testing.T) {
	dir := formatTempDir(t)
	require.ErrorIs(t, Format(dir, testIdentity, diskOptions()), persistentlog.ErrFormatted)
	foreign := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(foreign, "thesis.tex"), nil, 0o600))
	err := Format(foreign, testIdentity, diskOptions())
	require.ErrorContains(t, err, "thesis.tex")
	require.NotErrorIs(t, err, persistentlog.ErrFormatted)
	require.Error(t, Format(filepath.Join(foreign, "x"), persistentlog.Identity{Server: 1}, diskOptions()), "no cluster")
	require.Error(t, Format(filepath.Join(foreign, "x"), persistentlog.Identity{Cluster: raft.ClusterID{1}}, diskOptions()), "no server")
}

func TestFormatGeneratesARandomStoreID(t *testing.T) {
	seen := map[raft.StoreID]bool{}
	for range 3 {
		mem := vfs.NewMem()
		require.NoError(t, Format(testDir, persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 2}, testOptions(mem)))
		id, err := mustOpen(t, mem).Identity()
		require.NoError(t, err)
		require.False(t, id.Store.IsZero() || seen[id.Store])
		seen[id.Store] = true
	}
}

// The test crashes Format before each of its file system calls in turn.
func TestFormatCanBeRepeatedAfterAPowerFailure(t *testing.T) {
	var disks []*vfs.MemFS
	mem := vfs.NewCrashableMem()
	f := errorfs.Wrap(mem, serializedInjector(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			disks = append(disks, mem.CrashClone(vfs.CrashCloneCfg{}))
		}
		return nil
	}))
	require.NoError(t, Format(testDir, testIdentity, testOptions(f)))
	stores := 0
	for i, disk := range disks {
		l, err := Open(testDir, testOptions(disk))
		if err == nil {
			stores++
			require.NoError(t, l.Close())
			continue
		}
		require.ErrorIs(t, err, persistentlog.ErrNotFormatted, "call %d", i)
		require.NoError(t, Format(testDir, testIdentity, testOptions(disk)), "call %d", i)
		require.NoError(t, mustOpen(t, disk).Close())
	}
	require.Less(t, stores, len(disks)/2)
}

// The test kills Format before each of its file system calls in turn, and later cuts the power of the next process.
func TestKilledFormatDoesNotEndangerLaterSaves(t *testing.T) {
	slowtest.Mark(t)
	kills, err := storetest.KilledFormats(func(f vfs.FS) error { return Format(testDir, testIdentity, testOptions(f)) }, openLogOn)
	require.NoError(t, err)
	require.Greater(t, kills, 10)
}

func TestFilesAreAccessibleOnlyToTheOwner(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("mode bits say nothing on Windows")
	}
	dir := formatTempDir(t)
	l, err := Open(dir, diskOptions())
	require.NoError(t, err)
	require.NoError(t, l.Save([]persistentlog.Update{newWriter(1).Update(3, 100)}))
	require.NoError(t, l.db.Flush())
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
	require.NoError(t, os.Chmod(dir, 0o750))
	l, err = Open(dir, diskOptions())
	require.NoError(t, err, "readable by the group is only warned of")
	require.NoError(t, l.Close())
}

// The test runs its own binary as the second process.
func TestSecondProcessIsRefusedWithTheHoldersPID(t *testing.T) {
	if dir := os.Getenv("PEBBLELOG_TEST_SECOND"); dir != "" {
		_, err := Open(dir, diskOptions())
		if errors.Is(err, persistentlog.ErrInUse) && (!owndir.ReportsProcess || strings.Contains(err.Error(), "process "+strconv.Itoa(os.Getppid()))) {
			return
		}
		t.Fatalf("second process: %v", err)
	}
	dir := formatTempDir(t)
	l, err := Open(dir, diskOptions())
	require.NoError(t, err)
	names, err := storetest.AlternativePaths(dir, t.TempDir())
	require.NoError(t, err)
	for _, name := range append(names, dir) { // These refused attempts must not release the lock.
		_, err = Open(name, diskOptions())
		require.ErrorIs(t, err, persistentlog.ErrInUse, name)
		require.ErrorContains(t, err, "this process has it open as "+dir)
		require.ErrorIs(t, Format(name, testIdentity, diskOptions()), persistentlog.ErrFormatted, name)
	}
	second := exec.Command(os.Args[0], "-test.run=^TestSecondProcessIsRefusedWithTheHoldersPID$")
	second.Env = append(os.Environ(), "PEBBLELOG_TEST_SECOND="+dir)
	out, err := second.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.NoError(t, l.Save([]persistentlog.Update{newWriter(1).Update(1, 1)}), "the first one goes on")
	require.NoError(t, l.Close())
	l, err = Open(dir, diskOptions())
	require.NoError(t, err, "a closed store is free")
	require.NoError(t, l.Close())
}

func TestUnwritableDirectoryIsReportedAsUnwritable(t *testing.T) {
	mem := newFormattedDisk(t)
	f := errorfs.Wrap(mem, serializedInjector(func(op errorfs.Op) error {
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			return os.ErrPermission
		}
		return nil
	}))
	_, err := Open(testDir, testOptions(f))
	require.ErrorContains(t, err, "cannot be written")
	require.NotErrorIs(t, err, persistentlog.ErrInUse)
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
	require.NoError(t, mustOpen(t, mem).Close(), "nothing was changed")
}

// editIdentity rewrites the identity file. If sealed is true, it also updates the checksum.
func editIdentity(t *testing.T, f vfs.FS, edit func(string) string, sealed bool) {
	t.Helper()
	require.NoError(t, editFile(f, testDir, storedir.IdentityName, func(b []byte) []byte {
		text := edit(string(b))
		if sealed {
			text = text[:strings.LastIndex(text, "crc32c ")]
			text += "crc32c " + crcHex(text) + "\n"
		}
		return []byte(text)
	}))
}

func TestNewerStoreFormatIsRefused(t *testing.T) {
	mem := newFormattedDisk(t)
	editIdentity(t, mem, func(s string) string {
		return strings.Replace(strings.Replace(s, "version 1", "version 2", 1), "server 7", "colour blue", 1)
	}, true)
	_, err := Open(testDir, testOptions(mem))
	require.ErrorIs(t, err, persistentlog.ErrFormatVersion)
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
}

func TestNewerPebbleFormatIsRefused(t *testing.T) {
	mem := newFormattedDisk(t)
	dir := mem.PathJoin(testDir, pebbleDirName)
	names, err := mem.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		if number, ok := strings.CutPrefix(name, "marker.format-version."); ok {
			later := "marker.format-version." + strings.Split(number, ".")[0] + ".999"
			require.NoError(t, mem.Rename(mem.PathJoin(dir, name), mem.PathJoin(dir, later)))
		}
	}
	_, err = Open(testDir, testOptions(mem))
	require.ErrorIs(t, err, persistentlog.ErrFormatVersion)
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
}

func TestModifiedIdentityFileIsReportedAsDamage(t *testing.T) {
	for name, edit := range map[string]func(string) string{
		"other server, old checksum": func(s string) string { return strings.Replace(s, "server 7", "server 8", 1) },
		"cut short":                  func(s string) string { return s[:len(s)/2] },
		"empty":                      func(string) string { return "" },
		"very long":                  func(s string) string { return strings.Repeat(s, 1000) },
	} {
		mem := newFormattedDisk(t)
		editIdentity(t, mem, edit, false)
		_, err := Open(testDir, testOptions(mem))
		require.ErrorIs(t, err, persistentlog.ErrDamaged, name)
	}
	mem := newFormattedDisk(t)
	editIdentity(t, mem, func(s string) string { return strings.Replace(s, "server 7", "server 8", 1) }, true)
	_, err := Open(testDir, testOptions(mem))
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.ErrorContains(t, err, "different stores", "the checksum matches and the database says otherwise")
}

func TestSaveNumbersIncreaseAndAreNeverReused(t *testing.T) {
	mem := newFormattedDisk(t)
	w := newWriter(1)
	seen := map[uint64]bool{}
	for run := range 4 {
		l := mustOpen(t, mem)
		before := l.SaveNumber()
		for range 3 {
			require.NoError(t, l.Save([]persistentlog.Update{w.Update(1, 10)}))
			require.Equal(t, before+1, l.SaveNumber())
			before++
			require.False(t, seen[before], "save number %d came twice", before)
			seen[before] = true
		}
		if run%2 == 0 {
			require.NoError(t, l.Close())
		}
		mem = mem.CrashClone(vfs.CrashCloneCfg{})
		if run%2 == 1 {
			require.NoError(t, l.Close())
		}
	}
}

func TestIdentityFileMatchesTheDocumentedFormat(t *testing.T) {
	want := "oarlock store\nversion 1\ncluster c1000000-0000-0000-0000-000000000001\nserver 7\n" +
		"store 57000000-0000-0000-0000-000000000002\n"
	want += "crc32c " + crcHex(want) + "\n"
	require.Equal(t, want, string(storeKind.EncodeIdentity(testIdentity)))
	id, err := storeKind.DecodeIdentity([]byte(want))
	require.NoError(t, err)
	require.Equal(t, testIdentity, id)
	for i := range want {
		b := []byte(want)
		b[i] ^= 4
		_, err := storeKind.DecodeIdentity(b)
		require.Error(t, err, "byte %d", i)
	}
}

func TestValidateNamesEveryInvalidOption(t *testing.T) {
	require.NoError(t, Options{}.Validate())
	err := Options{MemtableBytes: 1, CacheBytes: 1, OpenFilesMax: 1, CloseTimeout: -1}.Validate()
	for _, name := range []string{"MemtableBytes", "CacheBytes", "OpenFilesMax", "CloseTimeout"} {
		require.ErrorContains(t, err, name)
	}
	_, err = Open(testDir, Options{CacheBytes: -1})
	require.ErrorContains(t, err, "CacheBytes")
}

func TestHealthyStoreLogsOnlyDebugMessages(t *testing.T) {
	var out bytes.Buffer
	mem := newFormattedDisk(t)
	options := testOptions(mem)
	options.Logger = newWarningLogger(&out)
	l, err := Open(testDir, options)
	require.NoError(t, err)
	require.NoError(t, l.Save([]persistentlog.Update{newWriter(1).Update(1, 10)}))
	require.NoError(t, l.db.Flush())
	require.NoError(t, l.Close())
	require.Empty(t, out.String())
}

// Each modifying call fails once during Open. The fence hides the failure from Pebble, which then finds data missing.
// Open must report the disk's error, and not damage.
func TestWriteErrorDuringOpenIsNotReportedAsDamage(t *testing.T) {
	mem := newFormattedDisk(t)
	l := mustOpen(t, mem)
	w := newWriter(1)
	for range 5 {
		require.NoError(t, l.Save([]persistentlog.Update{w.Update(2, 100)}))
	}
	killed := diskAfterKill(mem)
	require.NoError(t, l.Close())
	failed := 0
	for at := int64(0); ; at++ {
		var writes atomic.Int64
		disk := diskAfterKill(killed)
		l, err := Open(testDir, testOptions(errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && writes.Add(1)-1 == at {
				return errDisk
			}
			return nil
		}))))
		if err != nil {
			failed++
			require.ErrorIs(t, err, errDisk, "call %d", at)
			require.NotErrorIs(t, err, persistentlog.ErrDamaged, "call %d", at)
		} else if err := l.Close(); err != nil { // The failed call belonged to Pebble's background work or to Close.
			require.ErrorIs(t, err, errDisk, "call %d", at)
		}
		require.NoError(t, mustOpen(t, diskAfterKill(disk)).Close(), "call %d: the store is sound", at)
		if writes.Load() <= at {
			break
		}
	}
	require.Greater(t, failed, 20)
}
