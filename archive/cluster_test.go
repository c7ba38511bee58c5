package archive

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// The other tests use a fake cluster. This one has real servers, and executes what it exports.
func TestEveryStateOfARealClusterIsRestoredAcrossLeaderChangesAndARollback(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		ctx := t.Context()
		cluster := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		c, store := cluster.Client(), newMemoryStore(1)
		running, stop := context.WithCancel(ctx)
		defer stop()
		done := make(chan error, 1)
		go func() { done <- Run(running, c, store, Options{FullInterval: 8 * time.Second}) }()
		require.NoError(t, cluster.Settle(ctx))
		time.Sleep(3 * time.Second)

		states := map[time.Time]string{}
		note := func(value string) {
			time.Sleep(backup.Accuracy)
			states[time.Now()] = value
			time.Sleep(time.Millisecond)
		}
		var saved bytes.Buffer
		for i := range 12 {
			_, err := c.Propose(ctx, kv.Put([]byte("key"), fmt.Append(nil, i)))
			require.NoError(t, err)
			note(fmt.Sprint(i))
			switch i {
			case 2:
				_, err = c.Backup(ctx, &saved, client.BackupOptions{})
				require.NoError(t, err)
			case 4, 9:
				leader, err := cluster.Leader(ctx)
				require.NoError(t, err)
				require.NoError(t, cluster.Crash(leader))
				note(fmt.Sprint(i))
				require.NoError(t, cluster.Start(leader))
			case 7:
				r, err := backup.NewReader(&saved)
				require.NoError(t, err)
				_, err = c.Rollback(ctx, r.Info(), r, client.RollbackOptions{})
				require.NoError(t, err)
				note("2")
			}
		}
		written := time.Now()
		time.Sleep(20 * time.Second)
		stop()
		require.NoError(t, <-done)
		status, _ := cluster.Server(1).GroupStatus(raft.DefaultGroup)
		require.True(t, status.LastBackup.After(written))

		info, err := Check(ctx, store)
		require.NoError(t, err)
		require.Len(t, info.Ranges, 1)
		valueAt := func(at Point) string {
			var exported bytes.Buffer
			info, err := Export(ctx, store, at, &exported)
			require.NoError(t, err)
			machine := kv.New()
			_, err = server.Replay(bytes.NewReader(exported.Bytes()), info.Last, machine, io.Discard)
			require.NoError(t, err, "entry %d", info.Last)
			result, err := machine.Query(kv.Get([]byte("key")))
			require.NoError(t, err)
			value, _, err := kv.DecodeGet(result)
			require.NoError(t, err)
			return string(value)
		}
		for at, want := range states {
			require.Equal(t, want, valueAt(Point{Time: at}), "at %v", at)
		}
		var values []string // the indexes include those in the middle of the rollback
		for index := info.Ranges[0].First; index <= info.Ranges[0].Last; index++ {
			if value := valueAt(Point{Index: index}); len(values) == 0 || values[len(values)-1] != value {
				values = append(values, value)
			}
		}
		require.Equal(t, " 0 1 2 3 4 5 6 7 2 8 9 10 11", strings.Join(values, " "))
	})
}

// Once the new cluster has compacted its log past the archive's end, no chain hash can be compared.
func TestClusterCreatedAgainWithTheSameIDIsRefusedAfterItHasOvertakenTheArchive(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, store, file := t.Context(), newMemoryStore(1), filepath.Join(t.TempDir(), "state.backup")
		// The stores of a test cluster have fixed ids, so its size makes the bootstrap record differ.
		live := func(servers, writes int) (archiveErr, fileErr error) {
			cluster := servertest.Start(t, servertest.Options{
				Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
				Servers: servers,
				Configure: func(_ raft.ServerID, o *server.Options) {
					o.Group.SnapshotLogBytes, o.Group.SnapshotKeepBytes = 64<<10, 64<<10
				},
			})
			c := cluster.Client()
			for range writes {
				_, err := c.Propose(ctx, kv.Put([]byte("key"), make([]byte, 8<<10)))
				require.NoError(t, err)
			}
			require.NoError(t, cluster.Settle(ctx))
			_, fileErr = c.BackupFile(ctx, file, client.BackupOptions{})
			running, stop := context.WithTimeout(ctx, 5*time.Second)
			defer stop()
			return Run(running, c, store, Options{}), fileErr
		}
		require.NoError(t, errors.Join(live(1, 1)))
		before := store.named("")
		archiveErr, fileErr := live(2, 100)
		assert.ErrorIs(t, archiveErr, ErrForeign)
		assert.Equal(t, before, store.named(""))
		assert.ErrorContains(t, fileErr, "created with the same id")
	})
}

func TestOnlyTheCommandLinksTheS3ClientAndSlimLinksNoArchive(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	dependencies := func(packages ...string) string {
		out, err := exec.Command("go", append([]string{"list", "-deps"}, packages...)...).CombinedOutput()
		require.NoError(t, err, "%s", out)
		return string(out)
	}
	require.Contains(t, dependencies("../cmd/oarlock"), "minio-go")
	require.NotContains(t, dependencies("..", "../capi", "../config", "."), "minio-go")
	require.NotContains(t, dependencies("../slim"), "klauspost/compress")
}
