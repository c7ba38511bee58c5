package persistentlog_test

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/store/vfsdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// workloadResult records the outcome of runWorkload.
type workloadResult struct {
	committed     map[raft.Index][]byte // the snapshots that were committed and not removed
	unexpectedErr error                 // the first error that was not injected
}

func openVFS(disk vfs.FS) (*persistentlog.Files, error) {
	dir, err := vfsdir.New(disk, "snapshots")
	if err != nil {
		return nil, err
	}
	return persistentlog.OpenFiles("", persistentlog.FilesOptions{FS: dir, PieceBytes: testPieceBytes, SyncBytes: 2 * testPieceBytes})
}

// runWorkload takes, transfers, resumes, reads and removes snapshots. Like a server, it continues after errors.
func runWorkload(disk vfs.FS, d *workloadResult) {
	note := func(err error) {
		if err != nil && !errors.Is(err, errorfs.ErrInjected) && d.unexpectedErr == nil {
			d.unexpectedErr = err
		}
	}
	f, err := openVFS(disk)
	if err != nil {
		note(err)
		return
	}
	save := func(index raft.Index, m raft.SnapshotMeta, b []byte) {
		if _, err := writeSnapshot(f, m, b); err != nil {
			note(err)
			return
		}
		d.committed[index] = b
	}
	save(1, localMeta(1), testData(3*testPieceBytes+9))
	save(2, localMeta(2), testData(testPieceBytes))

	b := testData(4*testPieceBytes + 1)
	for _, stop := range []int{2*testPieceBytes + 50, 3 * testPieceBytes} {
		if w, err := f.Create(transferMeta(3, b)); err != nil {
			note(err)
		} else {
			if at := int(w.Offset()); at < stop {
				_, err = w.Write(b[at:stop])
				note(err)
			}
			note(w.Abort(true))
		}
	}
	save(3, transferMeta(3, b), b)
	if first, ok := d.committed[1]; ok {
		back, err := readSnapshot(f, transferMeta(1, first), testPieceBytes)
		note(err)
		if err == nil && !bytes.Equal(back, first[testPieceBytes:]) {
			note(errors.New("wrong bytes were read"))
		}
		delete(d.committed, 1)
		note(f.Remove(transferMeta(1, first)))
	}
	save(3, transferMeta(3, b), b) // Transfer the same snapshot again, although it exists.
	_, err = f.List(7)
	note(err)
	note(f.Close())
}

// verify opens the directory after a crash. Every committed snapshot must exist, and every existing snapshot must have
// the right contents.
func (d *workloadResult) verify(disk vfs.FS) error {
	f, err := openVFS(disk)
	if err != nil {
		return err
	}
	list, err := f.List(7)
	if err != nil {
		return fmt.Errorf("list: %w", err)
	}
	listed := make(map[raft.Index]bool)
	for _, m := range list {
		listed[m.Index] = true
		if _, err := readSnapshot(f, m, 0); err != nil {
			return fmt.Errorf("snapshot %d is listed and cannot be read: %w", m.Index, err)
		}
	}
	for index, want := range d.committed {
		back, err := readSnapshot(f, transferMeta(index, want), 0)
		if err != nil || !listed[index] || !bytes.Equal(back, want) {
			return fmt.Errorf("snapshot %d was committed: listed %v, %d of %d bytes, error %w", index, listed[index], len(back), len(want), err)
		}
	}
	// The transfer must be able to finish, whatever the crash left of it.
	b := testData(4*testPieceBytes + 1)
	m, err := writeSnapshot(f, transferMeta(3, b), b)
	if err != nil {
		return fmt.Errorf("the transfer did not go on: %w", err)
	}
	if back, err := readSnapshot(f, m, 0); err != nil || !bytes.Equal(back, b) {
		return fmt.Errorf("the transfer went on to %d wrong bytes, error %w", len(back), err)
	}
	return f.Close()
}

func TestCrashAtAnyCallKeepsCommittedSnapshotsIntact(t *testing.T) {
	for percent := 0; percent <= 100; percent += 50 {
		disk := vfs.NewCrashableMem()
		d := &workloadResult{committed: make(map[raft.Index][]byte)}
		calls := 0
		injector := errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind.ReadOrWrite() == errorfs.OpIsRead || op.Kind == errorfs.OpFileReadAt {
				return nil
			}
			calls++
			for seed := range uint64(4) {
				clone := disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: rand.New(rand.NewPCG(uint64(calls), seed))})
				require.NoError(t, d.verify(clone), "crash before call %d (%d of %s), %d percent of what was not synced kept", calls, op.Kind, op.Path, percent)
			}
			return nil
		})
		runWorkload(errorfs.Wrap(disk, injector), d)
		require.NoError(t, d.unexpectedErr)
		require.Len(t, d.committed, 2)
		require.Greater(t, calls, 40)
		require.NoError(t, d.verify(disk.CrashClone(vfs.CrashCloneCfg{})))
	}
}

func TestErrorAtAnyCallIsReportedAndKeepsCommittedSnapshots(t *testing.T) {
	for at := 1; ; at++ {
		disk := vfs.NewCrashableMem()
		d := &workloadResult{committed: make(map[raft.Index][]byte)}
		calls := 0
		injector := errorfs.InjectorFunc(func(errorfs.Op) error {
			calls++
			if calls == at {
				return errorfs.ErrInjected
			}
			return nil
		})
		runWorkload(errorfs.Wrap(disk, injector), d)
		require.NoError(t, d.unexpectedErr, "call %d failed", at)
		require.NoError(t, d.verify(disk.CrashClone(vfs.CrashCloneCfg{})), "call %d failed, then a crash", at)
		require.NoError(t, d.verify(disk), "call %d failed, then the next run", at)
		if calls < at {
			require.Greater(t, at, 100, "the history makes more calls than that")
			return
		}
	}
}

// No write, sync or rename that a commit depends on may fail without the commit failing.
func TestCommitFailsOnAPermanentlyFailingDisk(t *testing.T) {
	for _, kind := range []errorfs.OpKind{errorfs.OpFileWriteAt, errorfs.OpFileSync, errorfs.OpRename, errorfs.OpOpenDir} {
		on := false
		disk := errorfs.Wrap(vfs.NewCrashableMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if on && op.Kind == kind {
				return errorfs.ErrInjected
			}
			return nil
		}))
		f, err := openVFS(disk)
		require.NoError(t, err)
		w, err := f.Create(localMeta(1))
		require.NoError(t, err)
		_, err = w.Write(testData(testPieceBytes / 2))
		require.NoError(t, err)
		on = true
		_, err = w.Commit()
		require.ErrorIs(t, err, errorfs.ErrInjected, "kind %d", kind)
		on = false
		list, err := f.List(7)
		require.NoError(t, err)
		require.Empty(t, list, "kind %d", kind)
	}
}
