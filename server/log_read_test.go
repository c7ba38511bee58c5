package server_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
	synctest.Test(t, func(t *testing.T) {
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
			synctest.Test(t, func(t *testing.T) {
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

func TestFollowerGetsNoDiscardedEntryFromAFormerLeaderWithASlowDisk(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var lags [4]atomic.Int64
		c := newCluster(t, 3)
		c.options = func(o *server.Options) {
			identity, err := o.Log.Identity()
			require.NoError(t, err)
			o.Log = laggingLog{o.Log, &lags[identity.Server]}
		}
		c.start().propose("first")
		c.awaitSameState()
		old := c.leader()
		c.isolate(old)
		for range 10 {
			old.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("discarded")}, make(resultChannel, 1))
		}
		c.propose("acknowledged")
		lags[old.id].Store(int64(1500 * time.Millisecond))
		c.net.Heal()
		f := newBackupClient(c).FollowLog(client.LogPosition{}, client.FollowOptions{Server: old.id})
		defer f.Close()
		var log []byte
		for began := time.Now(); !bytes.Contains(log, []byte("acknowledged")); time.Sleep(20 * time.Millisecond) {
			batch, err := f.Next(t.Context())
			require.Less(t, time.Since(began), time.Minute, "%v", err)
			for _, b := range batch.Blocks {
				log = append(log, b.Bytes()...)
			}
			require.NotContains(t, string(log), "discarded")
		}
		lags[old.id].Store(0)
	})
}

// writeWithPauses writes commands two seconds apart. It returns a time after each, and the index of the state then.
func writeWithPauses(t *testing.T, s *server.Server, id raft.GroupID) map[time.Time]raft.Index {
	states := map[time.Time]raft.Index{}
	for range 3 {
		_, err := s.Propose(t.Context(), id, []byte("a"))
		require.NoError(t, err)
		time.Sleep(time.Second)
		status, _ := s.GroupStatus(id)
		states[time.Now()] = status.Commit
		time.Sleep(time.Second)
	}
	return states
}

func requireStates(t *testing.T, info backup.Info, states map[time.Time]raft.Index) {
	for at, want := range states {
		index, err := info.IndexAt(at)
		require.NoError(t, err)
		require.Equal(t, want, index)
	}
}

func TestEachGroupHasItsOwnTimes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.leader().server
		s.SetBackupTimes(func(raft.Index, raft.Index) ([]backup.Moment, error) {
			return nil, errors.New("these are the times of the default group")
		})
		require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: c.initialMembers()}))
		time.Sleep(time.Second)
		writeWithPauses(t, s, group)
		states := writeWithPauses(t, s, 2)
		cl, err := client.New(client.Options{Servers: []string{"local"}, Group: 2, Dial: func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			go s.ServeConn(far)
			return near, nil
		}})
		require.NoError(t, err)
		defer cl.Close()
		info, err := cl.Backup(t.Context(), io.Discard, client.BackupOptions{History: true})
		require.NoError(t, err)
		requireStates(t, info, states)
	})
}

func TestRestoredClusterHasTimesFromItsJumpOn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1).start()
		oldStates := writeWithPauses(t, old.leader().server, group)
		file := old.leader().takeBackup(true)
		end, err := newBackupClient(old).FollowLog(client.LogPosition{}, client.FollowOptions{}).Next(t.Context())
		require.NoError(t, err)
		old.leader().stop()

		c := newCluster(t, 1)
		c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes = 1 << 20 }
		require.NoError(t, c.members[0].restore(file, 0))
		m := c.start().leader()
		states := writeWithPauses(t, m.server, group)
		for range 3 {
			c.propose("b")
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		}
		info, err := backup.Check(bytes.NewReader(m.takeBackup(true)))
		require.NoError(t, err)
		requireStates(t, info, states)
		for at := range oldStates {
			_, err := info.IndexAt(at)
			require.ErrorContains(t, err, "which does not include")
		}
		_, err = newBackupClient(c).FollowLog(end.End, client.FollowOptions{}).Next(t.Context())
		require.ErrorIs(t, err, client.ErrLogCompacted)
	})
}
