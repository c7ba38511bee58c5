package monitor_test

import (
	"context"
	"io"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// archiveIsBehind returns whether the notes say so, and checks that each server's metric agrees with its notes. watched is
// true if any server has the metric.
func (c *shardCluster) archiveIsBehind() (behind, watched bool) {
	for _, id := range c.IDs() {
		overdue := false
		for _, line := range metricLines(c.t, c.Server(id)) {
			if strings.HasPrefix(line, "oarlock_archive_due_timestamp_seconds{") {
				due, err := strconv.ParseFloat(strings.Fields(line)[1], 64)
				require.NoError(c.t, err)
				overdue, watched = due < float64(time.Now().Unix()), true
			}
		}
		st := c.Server(id).Status()
		require.Equal(c.t, overdue, strings.Contains(strings.Join(st.Notes, "\n"), "the archive is behind"), "server %d", id)
		require.Empty(c.t, st.Troubles)
		behind = behind || overdue
	}
	return behind, watched
}

func TestArchiveIsBehindFromMinutesAfterTheArchiverStopsUntilItReportsOrABackupIsTaken(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		c, store := startShardCluster(t, 3, 1), archive.Directory(t.TempDir())
		after := func(wait time.Duration) []bool {
			time.Sleep(wait)
			synctest.Wait() // Otherwise a server could change between its metric and its notes.
			behind, watched := c.archiveIsBehind()
			return []bool{behind, watched}
		}
		unwatched, current, behind := []bool{false, false}, []bool{false, true}, []bool{true, true}
		archiveFor := func(d time.Duration) {
			ctx, cancel := context.WithTimeout(t.Context(), d)
			defer cancel()
			require.NoError(t, archive.Run(ctx, c.Client(), store, archive.Options{}))
		}
		require.Equal(t, unwatched, after(time.Second))

		c.Isolate(3)
		archiveFor(15 * time.Second)
		c.Heal()
		require.Equal(t, current, after(2*time.Minute))
		require.Equal(t, behind, after(time.Minute))

		for _, id := range c.IDs() {
			require.NoError(t, c.Crash(id))
		}
		for _, id := range c.IDs() {
			require.NoError(t, c.Start(id))
		}
		require.NoError(t, c.Settle(c.ctx))
		require.Equal(t, behind, after(0))
		require.NoError(t, c.Client().TransferLeadership(c.ctx, 3)) // It has learned the report only from the others.
		require.Equal(t, behind, after(0))

		c.Isolate(3)
		archiveFor(45 * time.Second)
		require.Equal(t, current, after(0), "the server that is cut off has an old report, but must not judge")
		c.Heal()

		require.Equal(t, behind, after(3*time.Minute))
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		info, err := c.Client().Group(raft.DefaultGroup).Backup(ctx, io.Discard, client.BackupOptions{})
		require.NoError(t, err)
		require.NoError(t, c.Client().RecordBackup(ctx, info))
		require.Equal(t, unwatched, after(0))
	})
}

func TestArchiveOfIdleShardsIsNeverBehindWhileTheArchiverWorks(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		c := startShardCluster(t, 3, 1)
		shard := c.create("users", 1).Shard(0).ChosenGroup()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		done := make(chan error, 1)
		go func() {
			done <- archive.Run(ctx, c.Client(), archive.Directory(t.TempDir()), archive.Options{})
		}()
		for range 7 {
			time.Sleep(time.Minute)
			behind, watched := c.archiveIsBehind()
			require.Equal(t, []bool{false, true}, []bool{behind, watched})
		}
		cancel()
		require.NoError(t, <-done)
		time.Sleep(5 * time.Minute)
		var notes []string
		for _, id := range c.IDs() {
			notes = append(notes, c.Server(id).Status().Notes...)
		}
		require.Contains(t, strings.Join(notes, "\n"), strconv.FormatUint(uint64(shard), 10))
	})
}
