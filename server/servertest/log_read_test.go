package servertest_test

import (
	"bytes"
	"context"
	"io"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

func (w *timeWorld) readLog(after client.LogPosition, from raft.ServerID) (client.LogBatch, error) {
	f := w.Client().FollowLog(after, client.FollowOptions{Server: from})
	defer f.Close()
	return f.Next(w.t.Context())
}

func (w *timeWorld) snapshotAll() {
	require.NoError(w.t, w.Settle(w.t.Context()))
	for _, id := range w.IDs() {
		require.NoError(w.t, w.Server(id).TakeSnapshot(w.t.Context(), raft.DefaultGroup))
	}
	synctest.Wait() // for the compactions
}

func (w *timeWorld) firstIndex(id raft.ServerID) raft.Index {
	status, _ := w.Server(id).GroupStatus(raft.DefaultGroup)
	return status.First
}

func keepLog(bytes int64) func(*server.GroupOptions) {
	return func(g *server.GroupOptions) { g.SnapshotLogBytes, g.SnapshotKeepBytes = bytes, bytes }
}

func TestFollowerRefusesAPositionOfAnotherLogOrOneThatWasCompacted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := startTimeWorld(t, 1, keepLog(16<<10))
		w.mustWrite(3, 4)
		batch, err := w.readLog(client.LogPosition{}, 0)
		require.NoError(t, err)
		end := batch.End
		for range 2 { // at the end of the log, then before it
			for _, wrong := range []client.LogPosition{
				{Index: end.Index, Term: end.Term, Chain: end.Chain + 1},
				{Index: end.Index, Term: end.Term + 1, Chain: end.Chain},
				{Index: end.Index + 100, Term: end.Term, Chain: end.Chain},
			} {
				_, err = w.readLog(wrong, 0)
				require.ErrorIs(t, err, client.ErrOtherLog, "%+v", wrong)
			}
			w.mustWrite(1, 4)
		}
		for range 4 {
			w.mustWrite(4, 4<<10)
			w.snapshotAll()
		}
		_, err = w.readLog(end, 0)
		require.ErrorIs(t, err, client.ErrLogCompacted)
	})
}

func TestOnlyAServerWithALeaderVouchesForAnIdlePeriod(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := startTimeWorld(t, 1, nil)
		w.mustWrite(1, 4)
		first, err := w.readLog(client.LogPosition{}, 0)
		require.NoError(t, err)
		w.step.Add(int64(time.Hour))
		now := w.wall()
		idle, err := w.readLog(first.End, 0)
		require.NoError(t, err)
		require.Empty(t, idle.Blocks)
		require.False(t, idle.Through.Before(now))
		info := backup.Info{Last: idle.End.Index, Taken: idle.Through, Moments: backup.MergeMoments(first.Moments, idle.Moments...)}
		index, err := info.IndexAt(now.Add(-time.Minute))
		require.NoError(t, err)
		require.Equal(t, first.End.Index, index)

		leader, err := w.Leader(t.Context())
		require.NoError(t, err)
		w.Isolate(leader)
		_, err = w.readLog(first.End, leader)
		require.Error(t, err)
	})
}

// A server without a wall clock writes the same entries as release 0.2.0.
func TestEntriesOfALeaderWithoutAnchorsAreTimedOnlyByWhatAFollowerSaw(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := &timeWorld{t: t, start: time.Now().Add(-time.Hour)}
		w.Cluster = servertest.Start(t, servertest.Options{
			Machine:   func(raft.ServerID) statemachine.StateMachine { return &ledgerMachine{w} },
			Configure: func(_ raft.ServerID, o *server.Options) { o.Clock = w },
		})
		w.mustWrite(1, 4)
		time.Sleep(5 * time.Second)
		unobserved := w.wall()
		time.Sleep(5 * time.Second)
		followed, stop, done := &followedLog{writes: map[raft.Index]int{}}, make(chan struct{}), make(chan struct{})
		go func() {
			defer close(done)
			w.follow(followed, rand.New(rand.NewPCG(1, 1)), stop)
		}()
		first := w.wall().Add(time.Second)
		for range 30 {
			w.mustWrite(1, 4)
			time.Sleep(170 * time.Millisecond)
		}
		close(stop)
		<-done
		w.checkTimes(followed.info, first, followed.info.Taken, rand.New(rand.NewPCG(1, 2)))
		_, err := followed.info.IndexAt(unobserved)
		require.ErrorContains(t, err, "which does not include")
	})
}

func TestHistoryHasMostOfTheRetainedLogHoweverManySnapshotsFollow(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		const keep, size = 512 << 10, 8 << 10
		w := startTimeWorld(t, 1, keepLog(keep))
		for round := range 60 {
			w.mustWrite(3, size)
			time.Sleep(time.Second)
			w.snapshotAll()
			if round == 40 {
				require.NoError(t, w.Stop(1))
				require.NoError(t, w.Start(1))
			}
			if w.firstIndex(1) == 1 || round%2 == 0 {
				continue
			}
			info, err := w.history(1)
			require.NoError(t, err)
			require.Greater(t, int(info.Last-info.Snapshot.Index)*size, keep*6/10, "round %d", round)
			from, to, _ := info.Reach()
			require.Greater(t, to.Sub(from), 10*time.Second, "round %d", round)
		}
		require.Greater(t, w.firstIndex(1), raft.Index(64))
	})
}

func TestServerThatFetchedASnapshotKnowsTheTimesOfLaterWrites(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := startTimeWorld(t, 1, keepLog(1<<10))
		w.mustWrite(1, 4)
		leader, err := w.Leader(t.Context())
		require.NoError(t, err)
		late := leader%3 + 1
		require.NoError(t, w.Stop(late))
		for range 4 {
			w.mustWrite(2, 1<<10)
			require.NoError(t, w.Server(leader).TakeSnapshot(t.Context(), raft.DefaultGroup))
		}
		require.NoError(t, w.Start(late))
		require.NoError(t, w.Settle(t.Context()))
		require.Greater(t, w.firstIndex(late), raft.Index(8))
		first := w.wall().Add(time.Second)
		for range 3 {
			w.mustWrite(1, 4)
			time.Sleep(3 * time.Second)
		}
		info, err := w.history(late)
		require.NoError(t, err)
		w.checkTimes(info, first, info.Taken, rand.New(rand.NewPCG(1, 1)))
	})
}

// callingWriter is an io.Writer that calls a function first.
type callingWriter struct {
	io.Writer
	call func()
}

func (w callingWriter) Write(p []byte) (int, error) {
	w.call()
	return w.Writer.Write(p)
}

func TestBackupWithHistoryHoldsTheLogWithinALimit(t *testing.T) {
	const keep, size = 2 << 20, 256 << 10
	for name, c := range map[string]struct {
		grows int
		fails bool
	}{"within the limit": {keep * 3 / 2, false}, "beyond it": {keep * 3, true}} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := startTimeWorld(t, 1, keepLog(keep))
				grow := func(bytes int) {
					for range bytes / size / 2 {
						w.mustWrite(2, size)
						w.snapshotAll()
					}
				}
				grow(keep)
				grown := false
				to := callingWriter{new(bytes.Buffer), func() {
					if !grown {
						grown = true
						grow(c.grows)
					}
				}}
				_, err := w.Client().Backup(context.Background(), to, client.BackupOptions{History: true, Server: 1})
				require.Equal(t, c.fails, err != nil, "%v", err)
				grow(size * 2)
				require.Greater(t, w.firstIndex(1), raft.Index(8), "the hold has ended")
			})
		})
	}
}
