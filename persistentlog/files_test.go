package persistentlog_test

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"sync"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

const testPieceBytes = 512

var updateGolden = flag.Bool("update", false, "write the golden files again")

func localMeta(index raft.Index) raft.SnapshotMeta {
	return raft.SnapshotMeta{
		Group: 7, Index: index, Term: 3, Time: 55, Chain: 0xfeedface, MembershipIndex: 1,
		Membership: raft.Membership{Voters: []raft.Member{{ID: 1, Store: raft.StoreID{1}, Address: "10.0.0.1:7000"}}},
		Limits:     raft.GroupLimits{SessionsMax: 100, SessionExpiryNanos: 3600e9},
	}
}

func testData(size int) []byte {
	b := make([]byte, size)
	random := rand.NewChaCha8([32]byte{byte(size), byte(size >> 8)})
	_, _ = random.Read(b) // This Read never fails.
	return b
}

// transferMeta returns the metadata of a snapshot with contents b that is transferred from another server.
func transferMeta(index raft.Index, b []byte) raft.SnapshotMeta {
	m := localMeta(index)
	m.Size, m.Checksum = int64(len(b)), crc32.Checksum(b, crc32.MakeTable(crc32.Castagnoli))
	return m
}

func openFiles(t *testing.T, dir string) *persistentlog.Files {
	t.Helper()
	f, err := persistentlog.OpenFiles(dir, persistentlog.FilesOptions{PieceBytes: testPieceBytes, SyncBytes: 3 * testPieceBytes})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, f.Close()) })
	return f
}

// reopenFiles simulates a restart: it opens the directory again without finishing the open writers.
func reopenFiles(t *testing.T, before *persistentlog.Files, dir string) *persistentlog.Files {
	t.Helper()
	require.NoError(t, before.Close())
	return openFiles(t, dir)
}

// writeSnapshot writes and commits a snapshot, starting at the writer's current offset.
func writeSnapshot(f *persistentlog.Files, m raft.SnapshotMeta, b []byte) (raft.SnapshotMeta, error) {
	w, err := f.Create(m)
	if err != nil {
		return raft.SnapshotMeta{}, err
	}
	if _, err := io.Copy(w, iotest.HalfReader(bytes.NewReader(b[w.Offset():]))); err != nil {
		return raft.SnapshotMeta{}, errors.Join(err, w.Abort(false))
	}
	return w.Commit()
}

func readSnapshot(f *persistentlog.Files, m raft.SnapshotMeta, offset int64) (b []byte, err error) {
	r, err := f.Open(m, offset)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, r.Close()) }()
	return io.ReadAll(r)
}

// onlyFileWithSuffix returns the path of the group's only file with the given suffix.
func onlyFileWithSuffix(t *testing.T, dir, suffix string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "0000000000000007", "*"+suffix))
	require.NoError(t, err)
	require.Len(t, names, 1)
	return names[0]
}

func TestSnapshotCanBeReadFromEveryOffset(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	for i, size := range []int{0, 1, testPieceBytes - 1, testPieceBytes, testPieceBytes + 1, 2 * testPieceBytes, 5*testPieceBytes + 17} {
		b := testData(size)
		for _, m := range []raft.SnapshotMeta{localMeta(raft.Index(i + 1)), transferMeta(raft.Index(i+100), b)} {
			got, err := writeSnapshot(f, m, b)
			require.NoError(t, err)
			want := transferMeta(m.Index, b)
			require.Equal(t, want, got)
			for offset := 0; offset <= size; offset += max(1, size/97) {
				back, err := readSnapshot(f, got, int64(offset))
				require.NoError(t, err)
				require.True(t, bytes.Equal(b[offset:], back), "offset %d of %d", offset, size)
			}
			_, err = f.Open(got, int64(size)+1)
			require.Error(t, err)
		}
	}
	_, err := f.Open(transferMeta(50, []byte{1}), 0)
	require.ErrorIs(t, err, persistentlog.ErrNoSnapshot)
	require.ErrorIs(t, err, fs.ErrNotExist)
}

func TestListReturnsCommittedSnapshotsNewestFirst(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	list, err := f.List(7)
	require.NoError(t, err)
	require.Empty(t, list)
	for _, index := range []raft.Index{20, 1 << 40, 3, 300} {
		_, err := writeSnapshot(f, localMeta(index), testData(700))
		require.NoError(t, err)
	}
	_, err = writeSnapshot(f, transferMeta(20, testData(700)), testData(700)) // Write the same snapshot a second time.
	require.NoError(t, err)
	unfinished, err := f.Create(transferMeta(21, testData(700)))
	require.NoError(t, err)
	taken, err := f.Create(localMeta(22))
	require.NoError(t, err)

	for range 2 {
		list, err = f.List(7)
		require.NoError(t, err)
		var indexes []raft.Index
		for _, m := range list {
			indexes = append(indexes, m.Index)
		}
		require.Equal(t, []raft.Index{1 << 40, 300, 20, 3}, indexes)
		f = reopenFiles(t, f, dir)
	}
	require.NoError(t, unfinished.Abort(true))
	require.ErrorIs(t, taken.Abort(true), fs.ErrClosed, "its file went when the next process opened the directory")
	require.Len(t, listSnapshotFiles(t, dir), 4+1, "of the same bytes one file is kept; of what was being taken none")
}

func listSnapshotFiles(t *testing.T, dir string) []string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*", "*"))
	require.NoError(t, err)
	return names
}

// expectDamage checks that reading a damaged file never returns wrong data, from any offset.
func expectDamage(t *testing.T, f *persistentlog.Files, m raft.SnapshotMeta, b []byte, what string, args ...any) {
	t.Helper()
	what = fmt.Sprintf(what, args...)
	list, listed := f.List(7)
	if listed != nil {
		require.ErrorIs(t, listed, persistentlog.ErrDamaged, what)
		require.Empty(t, list, what)
	}
	_, err := readSnapshot(f, m, 0)
	require.ErrorIs(t, err, persistentlog.ErrDamaged, what)
	for offset := 0; offset < len(b); offset += testPieceBytes / 2 {
		back, err := readSnapshot(f, m, int64(offset))
		if err != nil {
			require.ErrorIs(t, err, persistentlog.ErrDamaged, what)
		}
		require.True(t, bytes.HasPrefix(b[offset:], back), "%s: wrong bytes from offset %d", what, offset)
	}
}

func TestFlippedBitInASnapshotIsDetected(t *testing.T) {
	slowtest.Mark(t)
	dir := t.TempDir()
	f := openFiles(t, dir)
	b := testData(3*testPieceBytes + 100)
	m, err := writeSnapshot(f, localMeta(9), b)
	require.NoError(t, err)
	name := onlyFileWithSuffix(t, dir, ".snapshot")
	whole, err := os.ReadFile(name)
	require.NoError(t, err)
	for at := range whole {
		damaged := bytes.Clone(whole)
		damaged[at] ^= 1 << (at % 8)
		if at == 7 {
			damaged[at] = 0 // A higher version is not damage, and has a separate test.
		}
		require.NoError(t, os.WriteFile(name, damaged, 0o600))
		expectDamage(t, f, m, b, "bit %d of byte %d", at%8, at)
	}
	swapped := bytes.Clone(whole)
	first := len(whole) - (3*testPieceBytes + 100) - 4*4
	copy(swapped[first:], whole[first+testPieceBytes+4:first+2*(testPieceBytes+4)])
	copy(swapped[first+testPieceBytes+4:], whole[first:first+testPieceBytes+4])
	require.NoError(t, os.WriteFile(name, swapped, 0o600))
	expectDamage(t, f, m, b, "two pieces that changed places")
}

func TestFullReadDetectsAPieceFromAnotherSnapshot(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	b := testData(3 * testPieceBytes)
	other := bytes.Clone(b)
	other[testPieceBytes+5] ^= 1
	m, err := writeSnapshot(f, localMeta(9), b)
	require.NoError(t, err)
	name := onlyFileWithSuffix(t, dir, ".snapshot")
	whole, err := os.ReadFile(name)
	require.NoError(t, err)
	_, err = writeSnapshot(f, localMeta(8), other)
	require.NoError(t, err)
	foreign, err := os.ReadFile(filepath.Join(dir, "0000000000000007", "0000000000000008-00000002.snapshot"))
	require.NoError(t, err)
	require.Len(t, foreign, len(whole))
	at := len(whole) - 2*(testPieceBytes+4)
	copy(whole[at:at+testPieceBytes+4], foreign[at:])
	require.NoError(t, os.WriteFile(name, whole, 0o600))
	back, err := readSnapshot(f, m, 0)
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.Len(t, back, 2*testPieceBytes, "the last piece is not given away before the whole was verified")
}

func TestOpenFilesRemovesUnfinishedSnapshotsButKeepsTransfers(t *testing.T) {
	dir := t.TempDir()
	b := testData(3 * testPieceBytes)
	before := openFiles(t, dir)
	for _, m := range []raft.SnapshotMeta{localMeta(5), transferMeta(6, b)} {
		w, err := before.Create(m)
		require.NoError(t, err)
		_, err = w.Write(b[:2*testPieceBytes])
		require.NoError(t, err)
	}
	require.Len(t, listSnapshotFiles(t, dir), 2)
	foreign := filepath.Join(dir, "0000000000000007", "notes.txt")
	require.NoError(t, os.WriteFile(foreign, []byte("mine"), 0o600))

	f := reopenFiles(t, before, dir)
	require.Equal(t, []string{onlyFileWithSuffix(t, dir, ".partial"), foreign}, listSnapshotFiles(t, dir))
	w, err := f.Create(transferMeta(6, b))
	require.NoError(t, err)
	require.EqualValues(t, 2*testPieceBytes, w.Offset())
	require.NoError(t, w.Abort(false))
}

func TestSnapshotFileWithTheWrongLengthIsDetected(t *testing.T) {
	slowtest.Mark(t)
	dir := t.TempDir()
	f := openFiles(t, dir)
	b := testData(2*testPieceBytes + 100)
	m, err := writeSnapshot(f, localMeta(9), b)
	require.NoError(t, err)
	name := onlyFileWithSuffix(t, dir, ".snapshot")
	whole, err := os.ReadFile(name)
	require.NoError(t, err)
	for size := range whole {
		require.NoError(t, os.WriteFile(name, whole[:size], 0o600))
		expectDamage(t, f, m, b, "cut to %d bytes", size)
	}
	for _, more := range []int{1, 4, testPieceBytes + 4} {
		require.NoError(t, os.WriteFile(name, append(bytes.Clone(whole), make([]byte, more)...), 0o600))
		expectDamage(t, f, m, b, "%d bytes longer", more)
	}
	require.NoError(t, f.Remove(m))
	require.Empty(t, listSnapshotFiles(t, dir), "a damaged file can be removed")
}

func TestDamagedSnapshotDoesNotHideIntactOnes(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	b := testData(1000)
	older, err := writeSnapshot(f, localMeta(8), b)
	require.NoError(t, err)
	_, err = writeSnapshot(f, localMeta(9), b)
	require.NoError(t, err)
	name := filepath.Join(dir, "0000000000000007", "0000000000000009-00000002.snapshot")
	require.NoError(t, os.WriteFile(name, []byte("nothing"), 0o600))
	list, err := f.List(7)
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.Equal(t, []raft.SnapshotMeta{older}, list)

	// Fetching the snapshot again replaces the damaged file.
	m, err := writeSnapshot(f, transferMeta(9, b), b)
	require.NoError(t, err)
	list, err = f.List(7)
	require.NoError(t, err)
	require.Equal(t, []raft.SnapshotMeta{m, older}, list)
}

func TestNewerSnapshotFormatIsNotReportedAsDamage(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	m, err := writeSnapshot(f, localMeta(9), testData(10))
	require.NoError(t, err)
	name := onlyFileWithSuffix(t, dir, ".snapshot")
	whole, err := os.ReadFile(name)
	require.NoError(t, err)
	whole[7] = 2
	require.NoError(t, os.WriteFile(name, whole, 0o600))
	_, err = f.List(7)
	require.ErrorIs(t, err, persistentlog.ErrFormatVersion)
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
	require.Error(t, f.Remove(m), "what a newer version wrote is not ours to remove")
	require.Len(t, listSnapshotFiles(t, dir), 1)
}

func TestSnapshotFileMatchesTheGoldenFile(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	m, err := writeSnapshot(f, localMeta(9), []byte(strings.Repeat("oarlock ", 100)))
	require.NoError(t, err)
	got, err := os.ReadFile(onlyFileWithSuffix(t, dir, ".snapshot"))
	require.NoError(t, err)
	golden := filepath.Join("testdata", "snapshot-v1.golden")
	if *updateGolden {
		require.NoError(t, os.MkdirAll("testdata", 0o755))
		require.NoError(t, os.WriteFile(golden, got, 0o600))
	}
	want, err := os.ReadFile(golden)
	require.NoError(t, err)
	require.Equal(t, want, got, "the format changed: files of earlier versions could not be read")
	require.NoError(t, os.WriteFile(onlyFileWithSuffix(t, dir, ".snapshot"), want, 0o600))
	b, err := readSnapshot(f, m, 0)
	require.NoError(t, err)
	require.Equal(t, strings.Repeat("oarlock ", 100), string(b))
}

func TestSnapshotFilesArePrivateAndSymlinksAreRefused(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("Windows has neither these modes nor links for everybody")
	}
	dir := filepath.Join(t.TempDir(), "snapshots")
	f := openFiles(t, dir)
	m, err := writeSnapshot(f, localMeta(9), testData(10))
	require.NoError(t, err)
	name := onlyFileWithSuffix(t, dir, ".snapshot")
	for path, want := range map[string]fs.FileMode{dir: 0o700, filepath.Dir(name): 0o700, name: 0o600} {
		info, err := os.Stat(path)
		require.NoError(t, err)
		require.Equal(t, want, info.Mode().Perm(), path)
	}
	outside := filepath.Join(t.TempDir(), "outside")
	require.NoError(t, os.Rename(name, outside))
	require.NoError(t, os.Symlink(outside, name))
	_, err = f.Open(m, 0)
	require.ErrorContains(t, err, "not a regular file")

	require.NoError(t, os.Symlink(t.TempDir(), filepath.Join(dir, "0000000000000008")))
	elsewhere := localMeta(1)
	elsewhere.Group = 8
	_, err = f.Create(elsewhere)
	require.ErrorContains(t, err, "not a directory")
}

func TestManyGroupsCanReadAndWriteSnapshotsConcurrently(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	var all sync.WaitGroup
	for group := raft.GroupID(1); group <= 4; group++ {
		all.Go(func() {
			b := testData(4*testPieceBytes + int(group))
			for index := raft.Index(1); index <= 20; index++ {
				m := localMeta(index)
				m.Group = group
				m, err := writeSnapshot(f, m, b)
				if err != nil {
					t.Error(err)
					return
				}
				all.Go(func() {
					back, err := readSnapshot(f, m, 0)
					if err == nil && !bytes.Equal(back, b) || err != nil && !errors.Is(err, persistentlog.ErrNoSnapshot) {
						t.Errorf("%d bytes, error %v", len(back), err)
					}
				})
				if index > 2 {
					older := m
					older.Index -= 2
					if err := f.Remove(older); err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	all.Wait()
	require.Len(t, listSnapshotFiles(t, dir), 4*2, "two of each group are left, and nothing half done")
}
