package persistentlog_test

import (
	"bytes"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/storetest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A second opener would remove the snapshot that the first one is writing.
func TestSnapshotDirectoryCannotBeOpenedTwiceThroughAnyPath(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "snapshots")
	files, err := persistentlog.OpenFiles(dir, persistentlog.FilesOptions{})
	require.NoError(t, err)
	w, err := files.Create(raft.SnapshotMeta{Group: 1, Index: 5, Term: 1})
	require.NoError(t, err)
	_, err = w.Write([]byte("state"))
	require.NoError(t, err)
	names, err := storetest.AlternativePaths(dir, t.TempDir())
	require.NoError(t, err)
	for _, name := range append(names, dir) {
		_, err := persistentlog.OpenFiles(name, persistentlog.FilesOptions{})
		require.ErrorIs(t, err, persistentlog.ErrInUse, name)
		require.ErrorContains(t, err, dir)
	}
	meta, err := w.Commit()
	require.NoError(t, err)
	require.NoError(t, files.Close())
	files, err = persistentlog.OpenFiles(names[0], persistentlog.FilesOptions{})
	require.NoError(t, err)
	found, err := files.List(1)
	require.NoError(t, err)
	require.Equal(t, []raft.SnapshotMeta{meta}, found)
	require.NoError(t, files.Close())
}

func TestGroupWritableSnapshotDirectoryIsMadePrivate(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("mode bits say nothing on Windows")
	}
	for _, c := range []struct {
		mode fs.FileMode
		said string
	}{{0o770, "level=INFO"}, {0o777, "level=WARN"}} {
		var out strings.Builder
		dir := filepath.Join(t.TempDir(), "snapshots")
		files := openFiles(t, dir)
		m, err := writeSnapshot(files, localMeta(9), testData(10))
		require.NoError(t, err)
		require.NoError(t, files.Close())
		require.NoError(t, storetest.ShareWithGroup(dir))
		require.NoError(t, os.Chmod(dir, c.mode))
		files, err = persistentlog.OpenFiles(dir, persistentlog.FilesOptions{Logger: slog.New(slog.NewTextHandler(&out, nil))})
		require.NoError(t, err)
		require.Contains(t, out.String(), c.said)
		require.Equal(t, c.mode == 0o770, storetest.CheckPrivate(dir) == nil)
		b, err := readSnapshot(files, m, 0)
		require.NoError(t, err)
		require.Equal(t, testData(10), b)
		require.NoError(t, files.Close())
	}
}

func TestDamagedSnapshotErrorIncludesThePath(t *testing.T) {
	dir := t.TempDir()
	f := openFiles(t, dir)
	m, err := writeSnapshot(f, localMeta(9), testData(3*testPieceBytes))
	require.NoError(t, err)
	name := onlyFileWithSuffix(t, dir, ".snapshot")
	whole, err := os.ReadFile(name)
	require.NoError(t, err)
	check := func(how string, b []byte) {
		require.NoError(t, os.WriteFile(name, b, 0o600))
		_, err := readSnapshot(f, m, 0)
		require.ErrorIs(t, err, persistentlog.ErrDamaged, how)
		require.ErrorContains(t, err, name, how)
	}
	check("cut", whole[:len(whole)/2])
	check("empty", nil)
	for at := 0; at < len(whole); at += 7 {
		flipped := bytes.Clone(whole)
		flipped[at] ^= 4
		if at == 7 {
			continue // This byte is the version, and a newer version is not damage.
		}
		check(fmt.Sprintf("byte %d", at), flipped)
	}
}
