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

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storetest"
	"github.com/oarlock/oarlock/raft"
)

// A second opener would remove the snapshot that the first one is writing.
func TestSnapshotsHaveOneOpenerWhateverPathNamesThem(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "snapshots")
	files, err := persistentlog.OpenFiles(dir, persistentlog.FilesOptions{})
	require.NoError(t, err)
	w, err := files.Create(raft.SnapshotMeta{Group: 1, Index: 5, Term: 1})
	require.NoError(t, err)
	_, err = w.Write([]byte("state"))
	require.NoError(t, err)
	names, err := storetest.OtherNames(dir, t.TempDir())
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

func TestSnapshotsThatTheGroupCouldWriteAreTheirOwnersAgain(t *testing.T) {
	if runtime.GOOS == "windows" {
		t.Skip("mode bits say nothing on Windows")
	}
	for _, c := range []struct {
		mode fs.FileMode
		said string
	}{{0o770, "level=INFO"}, {0o777, "level=WARN"}} {
		var out strings.Builder
		dir := filepath.Join(t.TempDir(), "snapshots")
		files := open(t, dir)
		m, err := write(files, meta(9), stream(10))
		require.NoError(t, err)
		require.NoError(t, files.Close())
		require.NoError(t, storetest.ShareWithGroup(dir))
		require.NoError(t, os.Chmod(dir, c.mode))
		files, err = persistentlog.OpenFiles(dir, persistentlog.FilesOptions{Logger: slog.New(slog.NewTextHandler(&out, nil))})
		require.NoError(t, err)
		require.Contains(t, out.String(), c.said)
		require.Equal(t, c.mode == 0o770, storetest.CheckOwnersAlone(dir) == nil)
		b, err := read(files, m, 0)
		require.NoError(t, err)
		require.Equal(t, stream(10), b)
		require.NoError(t, files.Close())
	}
}

func TestDamagedSnapshotIsNamedWithItsPath(t *testing.T) {
	dir := t.TempDir()
	f := open(t, dir)
	m, err := write(f, meta(9), stream(3*piece))
	require.NoError(t, err)
	name := theFile(t, dir, ".snapshot")
	whole, err := os.ReadFile(name)
	require.NoError(t, err)
	check := func(how string, b []byte) {
		require.NoError(t, os.WriteFile(name, b, 0o600))
		_, err := read(f, m, 0)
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
