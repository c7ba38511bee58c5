package servertest_test

import (
	"context"
	"encoding/binary"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

var timeSeeds = flag.Int("time-seeds", 4, "how many seeds the randomized check of wall times runs")

// timeWorld is a cluster whose clocks the test controls, with a ledger of the true times of all writes.
type timeWorld struct {
	*servertest.Cluster
	t      *testing.T
	start  time.Time
	paused atomic.Int64 // the time for which all processes were paused; both clocks include it
	step   atomic.Int64 // the sum of the steps of the wall clock

	mu       sync.Mutex
	writes   []timedWrite // a command begins with its position here
	repeated []backup.Period
}

type timedWrite struct {
	index        raft.Index // 0 until a replica has executed the write
	began, acked time.Time  // zero if unknown
}

func startTimeWorld(t *testing.T, seed uint64, configure func(*server.GroupOptions)) *timeWorld {
	w := &timeWorld{t: t, start: time.Now().Add(-time.Hour)}
	w.Cluster = servertest.Start(t, servertest.Options{
		Seed:    seed,
		Machine: func(raft.ServerID) statemachine.StateMachine { return &ledgerMachine{w} },
		Configure: func(_ raft.ServerID, o *server.Options) {
			o.Clock, o.WallClock = w, w.wall
			if configure != nil {
				configure(&o.Group)
			}
		},
	})
	return w
}

func (w *timeWorld) Now() time.Duration { return time.Since(w.start) + time.Duration(w.paused.Load()) }

func (w *timeWorld) NewTimer(d time.Duration) (<-chan time.Time, func() bool) {
	timer := time.NewTimer(d)
	return timer.C, timer.Stop
}

func (w *timeWorld) wall() time.Time {
	return time.Now().Add(time.Duration(w.paused.Load() + w.step.Load())).UTC()
}

// ledgerMachine has no state. It records the index of each write in the ledger.
type ledgerMachine struct{ w *timeWorld }

func (m *ledgerMachine) Apply(e statemachine.Entry) []byte {
	m.w.mu.Lock()
	defer m.w.mu.Unlock()
	m.w.writes[binary.BigEndian.Uint32(e.Command)].index = raft.Index(e.Index)
	return nil
}
func (m *ledgerMachine) Query([]byte) ([]byte, error) { return nil, nil }
func (m *ledgerMachine) Snapshot() (statemachine.Snapshot, error) {
	return statemachine.Encoded(nil), nil
}
func (m *ledgerMachine) Restore(io.Reader) error  { return nil }
func (*ledgerMachine) AllowsEmptySnapshots() bool { return true }

// write proposes a command of the given size. The times of a write during which the clock was set back are left out.
func (w *timeWorld) write(propose func(context.Context, []byte) ([]byte, error), size int) error {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	w.mu.Lock()
	id, steps, began := len(w.writes), len(w.repeated), w.wall()
	w.writes = append(w.writes, timedWrite{})
	w.mu.Unlock()
	command := make([]byte, size)
	binary.BigEndian.PutUint32(command, uint32(id))
	_, err := propose(ctx, command)
	w.mu.Lock()
	defer w.mu.Unlock()
	if err == nil && steps == len(w.repeated) {
		w.writes[id].began, w.writes[id].acked = began, w.wall()
	} else if len(w.repeated) == 0 {
		w.writes[id].began = began
	}
	return err
}

func (w *timeWorld) mustWrite(count, size int) {
	for range count {
		require.NoError(w.t, w.write(w.Propose, size))
	}
}

func (w *timeWorld) history(from raft.ServerID) (backup.Info, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Second)
	defer cancel()
	return w.Client().Backup(ctx, io.Discard, client.BackupOptions{History: true, Server: from})
}

// checkTimes compares IndexAt with the ledger near every write and at random times. All times from first to last must
// resolve, except those that the clock showed twice.
func (w *timeWorld) checkTimes(info backup.Info, first, last time.Time, random *rand.Rand) {
	times := []time.Time{first, last}
	for range 40 {
		write := w.writes[random.IntN(len(w.writes))]
		times = append(times, write.began.Add(-1), write.acked.Add(time.Second),
			first.Add(time.Duration(random.Float64()*float64(last.Sub(first)))))
	}
	for _, at := range times {
		repeated := slices.ContainsFunc(w.repeated, func(p backup.Period) bool {
			return !at.Before(p.From) && !at.After(p.To.Add(time.Second))
		})
		index, err := info.IndexAt(at)
		if err != nil {
			require.True(w.t, repeated || at.Before(first) || at.After(last), "%v", err)
			continue
		}
		for id, write := range w.writes {
			if repeated && write.index < info.Snapshot.Index {
				continue // the backup covers only the second time that the clock showed this time
			}
			if write.index != 0 && write.index <= index && write.began.After(at) {
				w.t.Fatalf("the state at %v (entry %d) has write %d, which began later: %+v", at, index, id, write)
			}
			if write.index > index && !write.acked.IsZero() && !write.acked.Add(time.Second).After(at) {
				w.t.Fatalf("the state at %v (entry %d) lacks write %d: %+v", at, index, id, write)
			}
		}
	}
}

// followedLog is what a LogFollower has delivered.
type followedLog struct {
	info    backup.Info
	end     client.LogPosition
	writes  map[raft.Index]int
	batches []client.LogBatch // those with a Through
}

// follow reads the log until it has a batch that was requested after stop was closed. It often starts anew.
func (w *timeWorld) follow(l *followedLog, random *rand.Rand, stop <-chan struct{}) {
	f := w.Client().FollowLog(l.end, client.FollowOptions{})
	defer func() { f.Close() }()
	for stopping := false; ; {
		select {
		case <-stop:
			stopping = true
		default:
		}
		batch, err := f.Next(context.Background())
		if !assert.NotErrorIs(w.t, err, client.ErrOtherLog) || !assert.NotErrorIs(w.t, err, client.ErrLogCompacted) {
			return
		}
		if err == nil {
			l.add(w.t, batch)
			if stopping && !batch.Through.IsZero() {
				return
			}
		}
		if err != nil || random.IntN(8) == 0 {
			f.Close()
			time.Sleep(50 * time.Millisecond)
			f = w.Client().FollowLog(l.end, client.FollowOptions{Server: raft.ServerID(random.IntN(4))})
		}
	}
}

func (l *followedLog) add(t *testing.T, batch client.LogBatch) {
	for _, b := range batch.Blocks {
		index := b.First()
		for body := range b.Entries() {
			if b.Kind() == raft.KindCommand {
				c, err := wire.DecodeCommand(body)
				assert.NoError(t, err)
				l.writes[index] = int(binary.BigEndian.Uint32(c.Command))
			}
			index++
		}
	}
	l.end, l.info.Last, l.info.Moments = batch.End, batch.End.Index, backup.MergeMoments(l.info.Moments, batch.Moments...)
	if !batch.Through.IsZero() {
		l.info.Taken, l.batches = batch.Through, append(l.batches, batch)
	}
}

// disturb causes one random fault, and ends it.
func (w *timeWorld) disturb(random *rand.Rand, maySetBack bool) {
	wait := func() { time.Sleep(time.Duration(random.Int64N(int64(2500 * time.Millisecond)))) }
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	victim, err := w.Leader(ctx)
	require.NoError(w.t, err)
	if random.IntN(3) == 0 {
		victim = raft.ServerID(1 + random.IntN(3))
	}
	jump := random.Int64N(int64(3 * time.Second))
	switch random.IntN(6) {
	case 0:
		require.NoError(w.t, w.Crash(victim))
		wait()
		require.NoError(w.t, w.Start(victim))
	case 1:
		w.Isolate(victim)
		s := w.Server(victim)
		_ = w.write(func(ctx context.Context, command []byte) ([]byte, error) { // no quorum will get this one
			return s.Propose(ctx, raft.DefaultGroup, command)
		}, 4)
		wait()
		w.Heal()
	case 2:
		for _, id := range w.IDs() {
			require.NoError(w.t, w.Crash(id))
		}
		wait()
		w.step.Add(jump * 1000)
		for _, id := range w.IDs() {
			require.NoError(w.t, w.Start(id))
		}
	case 3:
		w.paused.Add(jump)
	case 4:
		w.step.Add(jump)
	case 5:
		if maySetBack {
			w.mu.Lock()
			w.repeated = append(w.repeated, backup.Period{From: w.wall().Add(time.Duration(-jump)), To: w.wall()})
			w.step.Add(-jump)
			w.mu.Unlock()
		}
	}
	wait()
}

func TestTimesMatchTheLedgerUnderRandomFaults(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(*timeSeeds) {
		t.Run(fmt.Sprint("seed-", seed+1), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { checkTimesUnderFaults(t, seed+1) })
		})
	}
}

func checkTimesUnderFaults(t *testing.T, seed uint64) {
	w := startTimeWorld(t, seed, func(g *server.GroupOptions) { g.SnapshotLogBytes, g.SnapshotKeepBytes = 64<<10, 512<<10 })
	random, maySetBack := rand.New(rand.NewPCG(seed, 0)), seed%3 == 0
	w.mustWrite(1, 4)
	first := w.wall().Add(time.Second)
	followed := &followedLog{writes: map[raft.Index]int{}}
	var writer, follower sync.WaitGroup
	var stopWriting atomic.Bool
	stopFollowing := make(chan struct{})
	finish := sync.OnceFunc(func() {
		stopWriting.Store(true)
		writer.Wait()
		close(stopFollowing)
		follower.Wait()
	})
	defer finish()
	follower.Go(func() { w.follow(followed, rand.New(rand.NewPCG(seed, 1)), stopFollowing) })
	writer.Go(func() {
		for pauses := rand.New(rand.NewPCG(seed, 2)); !stopWriting.Load(); {
			_ = w.write(w.Propose, 4<<10) // the ledger records the outcome
			time.Sleep(time.Duration(pauses.IntN(100)+3000*(pauses.IntN(60)/59)) * time.Millisecond)
		}
	})
	var backups []backup.Info
	for range 12 {
		w.disturb(random, maySetBack)
		// A backup cannot know of a later step back.
		if info, err := w.history(raft.ServerID(1 + random.IntN(3))); err == nil && !maySetBack {
			backups = append(backups, info)
		}
	}
	time.Sleep(3 * time.Second)
	finish()
	require.NoError(t, w.Settle(t.Context()))
	for _, id := range w.IDs() {
		info, err := w.history(id)
		require.NoError(t, err)
		backups = append(backups, info)
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.checkFollowed(followed)
	w.checkTimes(followed.info, first, followed.info.Taken, random)
	for _, info := range backups {
		from, _, ok := info.Reach()
		require.True(t, ok || maySetBack)
		if !ok {
			from = info.Taken
		}
		w.checkTimes(info, from, info.Taken, random)
	}
}

// checkFollowed checks that the followed log has exactly the executed writes, and that every Through was true.
func (w *timeWorld) checkFollowed(l *followedLog) {
	for index, id := range l.writes {
		// A retry in a session is in the log twice, but is executed only the first time.
		require.True(w.t, w.writes[id].index != 0 && w.writes[id].index <= index, "write %d at entry %d was not executed", id, index)
	}
	for id, write := range w.writes {
		if write.index != 0 {
			require.Equal(w.t, id, l.writes[write.index], "entry %d", write.index)
		}
		for _, batch := range l.batches {
			if len(w.repeated) == 0 && write.index > batch.End.Index && !write.acked.IsZero() && write.acked.Before(batch.Through) {
				w.t.Fatalf("the batch that ends at entry %d claims to be complete through %v, but lacks %+v", batch.End.Index, batch.Through, write)
			}
		}
	}
}
