package server_test

import (
	"context"
	"io"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// workMeter gives each kind of work for a backup a cost in virtual time, and adds the costs up.
type workMeter struct {
	encode, read, store time.Duration // per MiB
	spent               atomic.Int64
	lock                chan struct{}                 // if not nil, Apply and each write of a snapshot hold it
	hangs               atomic.Pointer[chan struct{}] // the next snapshot waits for this channel
}

func (w *workMeter) spend(perMiB time.Duration, bytes int) {
	d := perMiB * time.Duration(bytes) >> 20
	time.Sleep(d)
	w.spent.Add(int64(d))
}

func (w *workMeter) locked(f func()) {
	if w.lock != nil {
		w.lock <- struct{}{}
		defer func() { <-w.lock }()
	}
	f()
}

// Write is the client's output.
func (w *workMeter) Write(p []byte) (int, error) {
	w.spend(w.store, len(p))
	return len(p), nil
}

// meteredMachine has a state of 4 MiB, and is its own snapshot.
type meteredMachine struct{ *workMeter }

func (m meteredMachine) Apply(statemachine.Entry) []byte          { m.locked(func() {}); return nil }
func (m meteredMachine) Query([]byte) ([]byte, error)             { return nil, nil }
func (m meteredMachine) Restore(io.Reader) error                  { return nil }
func (m meteredMachine) Snapshot() (statemachine.Snapshot, error) { return m, nil }
func (m meteredMachine) Close() error                             { return nil }

func (m meteredMachine) WriteTo(to io.Writer) (n int64, err error) {
	if gate := m.hangs.Swap(nil); gate != nil {
		<-*gate
	}
	for piece := make([]byte, 128<<10); n < 4<<20 && err == nil; n += int64(len(piece)) {
		m.spend(m.encode, len(piece))
		m.locked(func() { _, err = to.Write(piece) })
	}
	return n, err
}

type meteredSnapshots struct {
	persistentlog.Snapshots
	meter *workMeter
}

func (s meteredSnapshots) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	file, err := s.Snapshots.Open(meta, offset)
	return meteredFile{file, s.meter}, err
}

type meteredFile struct {
	io.ReadCloser
	meter *workMeter
}

func (f meteredFile) Read(p []byte) (int, error) {
	n, err := f.ReadCloser.Read(p)
	f.meter.spend(f.meter.read, n)
	return n, err
}

func (w *workMeter) startCluster(t *testing.T, size int, change ...func(*server.Options)) *cluster {
	c := newCluster(t, size)
	c.machine = func(*member) statemachine.StateMachine { return meteredMachine{w} }
	c.options = func(o *server.Options) {
		o.Snapshots = meteredSnapshots{o.Snapshots, w}
		for _, f := range change {
			f(o)
		}
	}
	c.start().propose("first")
	return c
}

// keepWriting proposes 20 commands a second until stop is called.
func keepWriting(c *cluster, command string) (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	var running sync.WaitGroup
	s := c.leader().server
	running.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
			if _, err := s.Propose(ctx, group, []byte(command)); err != nil && ctx.Err() == nil {
				c.t.Error(err)
			}
		}
	})
	return func() { cancel(); running.Wait() }
}

// backUp takes concurrent backups. It returns the time that they and the compaction after them have worked, and the time
// that they have taken.
func (w *workMeter) backUp(c *cluster, count int, o client.BackupOptions) (worked, took time.Duration) {
	began, spent, cl := time.Now(), w.spent.Load(), newBackupClient(c)
	var running sync.WaitGroup
	for range count {
		running.Go(func() {
			if _, err := cl.Backup(c.t.Context(), w, o); err != nil {
				c.t.Error(err)
			}
		})
	}
	running.Wait()
	return time.Duration(w.spent.Load() - spent), time.Since(began)
}

func TestBackupsWorkLessThanATenthOfTheTimeOnlyWhileCommandsRun(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *backupSeeds {
		inBubble(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 65))
			cost := func(ms int) time.Duration { return time.Duration(5+random.IntN(ms)) * time.Millisecond }
			w := &workMeter{encode: cost(60), read: cost(60), store: cost(40)}
			c := w.startCluster(t, 1)
			time.Sleep(time.Second)
			worked, took := w.backUp(c, 1, client.BackupOptions{})
			require.LessOrEqual(t, took, worked+250*time.Millisecond, "seed %d: an idle server pauses at most once", seed)

			defer keepWriting(c, "a")()
			worked, took = w.backUp(c, 1+random.IntN(2), client.BackupOptions{})
			require.Less(t, worked, took/10, "seed %d", seed)
			require.Greater(t, worked, took/20, "seed %d: the pauses are longer than necessary", seed)

			worked, took = w.backUp(c, 1, client.BackupOptions{FullSpeed: true})
			require.LessOrEqual(t, took, worked+100*time.Millisecond, "seed %d", seed)
		})
	}
}

func TestPacedSnapshotHurriesIfSomethingDependsOnIt(t *testing.T) {
	for _, reason := range []string{"another snapshot", "the log grows", "a lock blocks Apply", "the server closes"} {
		t.Run(reason, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				w := &workMeter{encode: 80 * time.Millisecond} // 0.32 s of work, and 5 s with pauses
				if reason == "a lock blocks Apply" {
					w.lock = make(chan struct{}, 1)
				}
				c := w.startCluster(t, 1, func(o *server.Options) { o.Group.SnapshotLogBytes = 100 << 10 })
				s, cl, stop := c.members[0].server, newBackupClient(c), keepWriting(c, "a")
				ctx, cancel := context.WithCancel(t.Context())
				ended := make(chan error, 1)
				go func() {
					_, err := cl.Backup(ctx, io.Discard, client.BackupOptions{})
					ended <- err
				}()
				time.Sleep(200 * time.Millisecond)
				switch reason {
				case "another snapshot":
					s.SubmitSnapshot(group, make(resultChannel, 1))
				case "the log grows":
					c.propose(strings.Repeat("a", 300<<10))
				case "the server closes":
					stop()
					began := time.Now()
					c.members[0].stop()
					require.Less(t, time.Since(began), 100*time.Millisecond)
				}
				time.Sleep(1500 * time.Millisecond)
				if reason != "the server closes" {
					require.Positive(t, s.Status().Events[server.EventSnapshot])
				}
				stop()
				cancel()
				<-ended
			})
		})
	}
}

func TestBackupMovesToAnotherServerIfASnapshotHangs(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w, gate := new(workMeter), make(chan struct{})
		defer close(gate)
		c := w.startCluster(t, 2, func(o *server.Options) { // few heartbeats in the minutes of this test
			o.Group.HeartbeatInterval, o.Group.ElectionTimeoutMin, o.Group.ElectionTimeoutMax = time.Second, 3*time.Second, 4*time.Second
		})
		w.hangs.Store(&gate)
		var notices []string
		info, err := newBackupClient(c).Backup(t.Context(), io.Discard, client.BackupOptions{
			Notice: func(message string) { notices = append(notices, message) },
		})
		require.NoError(t, err)
		require.Equal(t, c.leader().id, info.Server)
		require.Contains(t, notices[0], "to take a snapshot (15s so far)")
		require.Contains(t, notices[len(notices)-1], "no progress in taking a snapshot")
	})
}

func TestSlowSnapshotThatMakesProgressIsNotAbandoned(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := (&workMeter{encode: time.Minute}).startCluster(t, 1)
		_, err := newBackupClient(c).Backup(t.Context(), io.Discard, client.BackupOptions{})
		require.NoError(t, err)
	})
}

func TestPacedBackupWithHistoryFinishesBeforeItsEntriesAreDeleted(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		w := &workMeter{store: 80 * time.Millisecond} // 5 s with pauses, in which the log is due for five snapshots
		c := w.startCluster(t, 1, func(o *server.Options) { o.Group.SnapshotLogBytes = 100 << 10 })
		defer keepWriting(c, strings.Repeat("a", 5<<10))()
		for c.members[0].status().First == 1 {
			time.Sleep(100 * time.Millisecond)
		}
		info, err := newBackupClient(c).Backup(t.Context(), w, client.BackupOptions{History: true})
		require.NoError(t, err)
		require.Positive(t, info.Snapshot.Size)
		require.Greater(t, info.Last, info.Snapshot.Index)
	})
}
