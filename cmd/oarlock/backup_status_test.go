package main

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
)

func TestArchiveWithAnEarlyEndIsAcceptedOnlyWithPartial(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, dir := startedCluster(t, 1), t.TempDir()
	shard := c.createKeyValueShards("users", 1).Shard(0).ChosenGroup()
	command := exec.Command(binary, "archive", c.path, dir, "--interval", "20ms")
	defer runInBackground(t, command, command.Start).kill()
	testcluster.Wait(t, "the archive has the shard", func() bool {
		fulls, err := filepath.Glob(filepath.Join(dir, fmt.Sprintf("g%d.full*", shard)))
		require.NoError(t, err)
		return len(fulls) > 0
	})
	c.appendToShards("users", "a")

	var cut string // a copy without the shard's log
	eventually(t, "the archive records the shard's write", func() error {
		cut = t.TempDir()
		objects, err := os.ReadDir(dir)
		require.NoError(t, err)
		for _, o := range objects {
			if kind, isOfShard := strings.CutPrefix(o.Name(), fmt.Sprintf("g%d.", shard)); !isOfShard || strings.HasPrefix(kind, "full") {
				require.NoError(t, osfile.IgnoreMissing(os.Link(filepath.Join(dir, o.Name()), filepath.Join(cut, o.Name()))))
			}
		}
		if result := oarlock(t, "backup", "--check", cut); result.code != exitNoResult {
			return fmt.Errorf("%+v", result)
		}
		return nil
	})
	oarlock(t, "backup", "--check", cut, "--partial").succeeds(t)
	for _, args := range [][]string{
		{"backup", "--from-archive", cut, filepath.Join(t.TempDir(), "backup")},
		{"init", filepath.Join(t.TempDir(), "new.toml"), "--members", "1", "--from-backup", cut},
		{"rollback", c.path, cut, "--dry-run"},
	} {
		oarlock(t, args...).fails(t, exitFailed, "allow a partial restore, with --partial")
		accepted := oarlock(t, append(args, "--partial")...)
		accepted.succeeds(t)
		require.Contains(t, accepted.stderr, `shard 0 of "users" ends at`)
	}
}

// interruptingWriter ends a context at its first write.
type interruptingWriter struct {
	written   bytes.Buffer
	interrupt context.CancelFunc
}

func (w *interruptingWriter) Write(p []byte) (int, error) {
	w.interrupt()
	return w.written.Write(p)
}

// The backup fits into the command's buffer, so it is complete before the first write.
func TestCompleteBackupThatIsNotRecordedHasItsOwnStatus(t *testing.T) {
	c := startedCluster(t, 1)
	ctx, cancel := context.WithCancel(testcluster.Context(t))
	defer cancel()
	out, usual := &interruptingWriter{interrupt: cancel}, dataOut
	dataOut = out
	defer func() { dataOut = usual }()
	_, err := backupToOutput(ctx, c.connect(), client.BackupOptions{}, true)
	require.ErrorContains(t, err, "the backup is complete")
	require.Equal(t, exitNoResult, exitStatus("", err))
	_, err = backup.Check(&out.written)
	require.NoError(t, err)
}

func TestBackupWithShardsShowsTheLevelOfGroup1(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "all.backup")
	c.createKeyValueShards("users", 1)
	oarlock(t, "backup", c.path, file).succeeds(t)
	for _, flag := range []string{"--info", "--check"} {
		require.Contains(t, oarlock(t, "backup", flag, file).succeeds(t), fmt.Sprint("the backup has level ", wire.LevelMax))
	}
}
