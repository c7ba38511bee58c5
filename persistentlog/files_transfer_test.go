package persistentlog_test

import (
	"bytes"
	"fmt"
	"io"
	"os"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
)

// leavePartialTransfer writes a transfer up to size bytes and then aborts it, keeping the file.
func leavePartialTransfer(t *testing.T, f *persistentlog.Files, index, size int, b []byte) {
	t.Helper()
	w, err := f.Create(transferMeta(9, b))
	require.NoError(t, err)
	require.EqualValues(t, index, w.Offset())
	_, err = w.Write(b[index:size])
	require.NoError(t, err)
	require.NoError(t, w.Abort(true))
}

func TestTransferResumesWhereItStopped(t *testing.T) {
	b := testData(5*testPieceBytes + 40)
	for stop := 0; stop <= len(b); stop += 37 {
		f := openFiles(t, t.TempDir())
		leavePartialTransfer(t, f, 0, stop, b)
		if stop%2 == 0 {
			leavePartialTransfer(t, f, stop/testPieceBytes*testPieceBytes, stop, b) // The whole transfer takes three attempts.
		}
		w, err := f.Create(transferMeta(9, b))
		require.NoError(t, err)
		require.EqualValues(t, stop/testPieceBytes*testPieceBytes, w.Offset(), "whole pieces are kept")
		_, err = w.Write(b[w.Offset():])
		require.NoError(t, err)
		m, err := w.Commit()
		require.NoError(t, err)
		back, err := readSnapshot(f, m, 0)
		require.NoError(t, err)
		require.True(t, bytes.Equal(b, back))
	}
}

func TestTransferResumesAfterTheLastValidPieceOnRestart(t *testing.T) {
	b := testData(5 * testPieceBytes)
	for damaged := -1; damaged < 4; damaged++ {
		dir := t.TempDir()
		before := openFiles(t, dir)
		leavePartialTransfer(t, before, 0, 4*testPieceBytes, b)
		name := onlyFileWithSuffix(t, dir, ".partial")
		whole, err := os.ReadFile(name)
		require.NoError(t, err)
		want := 4 * testPieceBytes
		if damaged >= 0 {
			header := len(whole) - 4*(testPieceBytes+4)
			whole[header+damaged*(testPieceBytes+4)+100] ^= 4
			require.NoError(t, os.WriteFile(name, whole, 0o600))
			want = damaged * testPieceBytes
		}
		f := reopenFiles(t, before, dir)
		w, err := f.Create(transferMeta(9, b))
		require.NoError(t, err)
		require.EqualValues(t, want, w.Offset(), "damaged piece %d", damaged)
		_, err = w.Write(b[w.Offset():])
		require.NoError(t, err)
		m, err := w.Commit()
		require.NoError(t, err)
		back, err := readSnapshot(f, m, 0)
		require.NoError(t, err)
		require.True(t, bytes.Equal(b, back))
	}
}

func TestTransferRestartsIfThePartialFileIsTooLongOrUnreadable(t *testing.T) {
	b := testData(2*testPieceBytes + 1)
	for _, change := range []func([]byte) []byte{
		func(b []byte) []byte { return append(b, make([]byte, 3*testPieceBytes)...) },
		func(b []byte) []byte { return b[:10] },
		func(b []byte) []byte { b[25] ^= 1; return b },
	} {
		dir := t.TempDir()
		f := openFiles(t, dir)
		leavePartialTransfer(t, f, 0, 2*testPieceBytes, b)
		name := onlyFileWithSuffix(t, dir, ".partial")
		whole, err := os.ReadFile(name)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(name, change(whole), 0o600))
		m, err := writeSnapshot(f, transferMeta(9, b), b)
		require.NoError(t, err)
		back, err := readSnapshot(f, m, 0)
		require.NoError(t, err)
		require.True(t, bytes.Equal(b, back))
		require.Len(t, listSnapshotFiles(t, dir), 1)
	}
}

func TestNewTransferReplacesAnUnfinishedOne(t *testing.T) {
	b, other := testData(3*testPieceBytes), testData(3*testPieceBytes+1)
	for _, m := range []func() (int, []byte){
		func() (int, []byte) { return 9, other },  // the same index with different contents
		func() (int, []byte) { return 12, other }, // a different index
	} {
		dir := t.TempDir()
		f := openFiles(t, dir)
		leavePartialTransfer(t, f, 0, 2*testPieceBytes, b)
		index, bytes := m()
		meta := transferMeta(9, bytes)
		if index != 9 {
			meta.Index = 12
		}
		w, err := f.Create(meta)
		require.NoError(t, err)
		require.Zero(t, w.Offset())
		require.Len(t, listSnapshotFiles(t, dir), 1)
		require.NoError(t, w.Abort(false))
		require.Empty(t, listSnapshotFiles(t, dir))
	}
}

func TestTransferWithWrongDataIsDiscarded(t *testing.T) {
	b := testData(2 * testPieceBytes)
	wrong := bytes.Clone(b)
	wrong[700] ^= 1
	dir := t.TempDir()
	f := openFiles(t, dir)
	for name, sent := range map[string][]byte{"wrong": wrong, "short": b[:len(b)-1], "empty": nil} {
		w, err := f.Create(transferMeta(9, b))
		require.NoError(t, err)
		require.Zero(t, w.Offset())
		_, err = w.Write(sent)
		require.NoError(t, err)
		_, err = w.Commit()
		require.ErrorIs(t, err, persistentlog.ErrDamaged, name)
		require.Empty(t, listSnapshotFiles(t, dir), name)
		_, err = w.Commit()
		require.ErrorIs(t, err, persistentlog.ErrClosed)
	}
	w, err := f.Create(transferMeta(9, b))
	require.NoError(t, err)
	_, err = w.Write(append(bytes.Clone(b), 0))
	require.ErrorIs(t, err, persistentlog.ErrDamaged, "longer than announced")
	_, err = w.Commit()
	require.ErrorIs(t, err, persistentlog.ErrDamaged)
	require.Empty(t, listSnapshotFiles(t, dir))
}

func TestSecondWriterForTheSameIndexIsRefused(t *testing.T) {
	f := openFiles(t, t.TempDir())
	w, err := f.Create(localMeta(9))
	require.NoError(t, err)
	_, err = f.Create(transferMeta(9, testData(1)))
	require.ErrorContains(t, err, "another writer")
	other, err := f.Create(localMeta(10))
	require.NoError(t, err)
	require.NoError(t, other.Abort(false))
	require.NoError(t, w.Abort(false))
	require.ErrorIs(t, w.Abort(false), persistentlog.ErrClosed)
	_, err = w.Write([]byte{1})
	require.ErrorIs(t, err, persistentlog.ErrClosed)
	_, err = writeSnapshot(f, localMeta(9), testData(1))
	require.NoError(t, err)
}

func TestRemovalOfAnOpenSnapshotWaitsForClose(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	b := testData(3 * testPieceBytes)
	m, err := writeSnapshot(f, localMeta(9), b)
	require.NoError(t, err)
	first, err := f.Open(m, 0)
	require.NoError(t, err)
	second, err := f.Open(m, testPieceBytes)
	require.NoError(t, err)
	require.NoError(t, f.Remove(m))
	require.NoError(t, f.Remove(m))
	list, err := f.List(7)
	require.NoError(t, err)
	require.Empty(t, list, "it is gone for everybody else")
	_, err = f.Open(m, 0)
	require.ErrorIs(t, err, persistentlog.ErrNoSnapshot)

	// A copy that is fetched while the removed one is open gets a new file.
	again, err := writeSnapshot(f, transferMeta(9, b), b)
	require.NoError(t, err)
	for i, r := range []io.ReadCloser{first, second} {
		back, err := io.ReadAll(r)
		require.NoError(t, err)
		require.True(t, bytes.Equal(b[i*testPieceBytes:], back))
		require.Len(t, listSnapshotFiles(t, dir), 2)
		require.NoError(t, r.Close())
		require.NoError(t, r.Close(), "a second Close does nothing")
		_, err = r.Read(make([]byte, 1))
		require.ErrorIs(t, err, persistentlog.ErrClosed)
	}
	require.Len(t, listSnapshotFiles(t, dir), 1)
	back, err := readSnapshot(f, again, 0)
	require.NoError(t, err)
	require.True(t, bytes.Equal(b, back))
	require.NoError(t, f.Remove(again))
	require.NoError(t, f.Remove(again), "what is not there is removed already")
	require.Empty(t, listSnapshotFiles(t, dir))
}

func TestRemoveDeletesPartialTransfers(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	b := testData(2 * testPieceBytes)
	leavePartialTransfer(t, f, 0, testPieceBytes, b)
	w, err := f.Create(transferMeta(9, b))
	require.NoError(t, err)
	require.NoError(t, f.Remove(transferMeta(9, b)))
	require.Len(t, listSnapshotFiles(t, dir), 1, "what is being written stays")
	require.NoError(t, w.Abort(true))
	require.NoError(t, f.Remove(transferMeta(9, b)))
	require.Empty(t, listSnapshotFiles(t, dir))
}

func TestInvalidFilesOptionsAreNamedInTheError(t *testing.T) {
	for _, o := range []persistentlog.FilesOptions{{PieceBytes: 1}, {PieceBytes: 1 << 30}, {PieceBytes: -1}, {SyncBytes: -1}} {
		_, err := persistentlog.OpenFiles(t.TempDir(), o)
		require.ErrorContains(t, err, "FilesOptions.", fmt.Sprint(o))
	}
	f := openFiles(t, t.TempDir())
	for _, change := range []func() error{
		func() error { m := localMeta(0); _, err := f.Create(m); return err },
		func() error { m := localMeta(1); m.Group = 0; _, err := f.Create(m); return err },
		func() error { m := localMeta(1); m.Size = -1; _, err := f.Create(m); return err },
		func() error { _, err := f.Open(localMeta(1), -1); return err },
	} {
		require.Error(t, change())
	}
}
