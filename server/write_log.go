package server

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/system/prefetch"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// logWriter is the goroutine that writes to the log. It collects the queued saves of all groups, round robin, and makes
// them durable with one call and one sync. Saves that arrive while the disk is busy form the next batch.
type logWriter struct {
	log          persistentlog.PersistentLog
	onSaved      func(began, took time.Duration) // called after each successful save
	onFailure    func(error)                     // called for the first failed save; no later save is attempted
	mu           sync.Mutex
	nonEmpty     *sync.Cond
	queuedGroups []*group // the groups that have queued saves, each listed once
	draining     bool     // the writer exits once the queue is empty
	done         chan struct{}

	updates    []persistentlog.Update
	jobs       []savedJob
	space      atomic.Pointer[replica.DiskSpace] // nil until the space monitor has started
	batchBytes int                               // the size of the blocks in updates

	saveMu sync.Mutex // held during a call to Save
	failed error      // the error of the first failed save; guarded by saveMu

	saves, calls, bytes atomic.Uint64
	running             atomic.Uint64 // the sequence number of the Save call in progress, or zero

	clock     Clock
	lastSaves [3]atomic.Int64 // the durations of the latest calls
}

type savedJob struct {
	group *group
	job   *replica.SaveJob
	lazy  uint32 // the result of lazyKinds for job
}

func newLogWriter(log persistentlog.PersistentLog, clock Clock, saved func(began, took time.Duration), fail func(error)) *logWriter {
	w := &logWriter{log: log, clock: clock, onSaved: saved, onFailure: fail, done: make(chan struct{})}
	w.nonEmpty = sync.NewCond(&w.mu)
	go w.run()
	return w
}

// push queues a group's save.
func (w *logWriter) push(g *group, j *replica.SaveJob) {
	g.savesPending.Add(1)
	w.mu.Lock()
	if g.saves = append(g.saves, j); len(g.saves) == 1 {
		w.queuedGroups = append(w.queuedGroups, g)
	}
	w.mu.Unlock()
	w.nonEmpty.Signal()
}

func (w *logWriter) run() {
	defer close(w.done)
	save := w.save
	for w.collectBatch() {
		failed := w.unlessFailed(save)
		w.prefetchSaved()
		for i := range w.jobs {
			w.jobs[i].group.savesPending.Add(-1)
			w.jobs[i].job.SetErr(failed) // Groups without a save get the same error, so a host can report it once.
			w.jobs[i].lazy = replica.LazyKinds(w.jobs[i].job)
			w.jobs[i].group.inbox.AddFinishedJob(w.jobs[i].job)
		}
		w.wakeSavedGroups()
		clear(w.jobs)
		clear(w.updates)
		w.jobs, w.updates = w.jobs[:0], w.updates[:0]
	}
}

// unlessFailed runs a save, unless an earlier one has failed. It returns the first failure.
func (w *logWriter) unlessFailed(save func() error) error {
	w.saveMu.Lock()
	defer w.saveMu.Unlock()
	if w.failed == nil {
		if w.failed = save(); w.failed != nil {
			w.onFailure(w.failed)
		}
	}
	return w.failed
}

// saveNow saves an update of a group that has no running replica, on the caller's goroutine.
func (w *logWriter) saveNow(u persistentlog.Update) error {
	return w.unlessFailed(func() (err error) {
		defer panics.Recover(func() string { return "save" }, &err)
		if err := w.log.Save([]persistentlog.Update{u}); err != nil {
			return fmt.Errorf("save: %w", err)
		}
		return nil
	})
}

// wakeSavedGroups starts a turn for each group whose save has finished. If there is only one, its turn runs on this
// goroutine, so that its next save needs no wake-up.
func (w *logWriter) wakeSavedGroups() {
	w.mu.Lock()
	waiting := len(w.queuedGroups) > 0
	w.mu.Unlock()
	if len(w.jobs) == 1 && !waiting {
		w.jobs[0].group.runInline()
		return
	}
	for _, saved := range w.jobs {
		if !saved.group.canWait(saved.lazy) {
			saved.group.wake()
		}
	}
}

func (w *logWriter) save() (err error) {
	defer panics.Recover(func() string { return "save" }, &err)
	if space := w.space.Load(); space != nil {
		_ = space.RecordWrite(int64(w.batchBytes)) // the error only stops snapshots; log writes may use the reserve
	}
	began := w.clock.Now()
	w.running.Store(w.calls.Load() + 1)
	defer w.running.Store(0)
	err = w.log.Save(w.updates)
	if err == nil {
		took := w.clock.Now() - began
		w.lastSaves[w.calls.Load()%uint64(len(w.lastSaves))].Store(int64(took))
		w.onSaved(began, took)
		w.calls.Add(1)
		w.saves.Add(uint64(len(w.jobs)))
	} else {
		err = fmt.Errorf("save: %w", err)
	}
	return err
}

// collectBatch waits for saves, and takes one from each group in turn, up to SaveBytesMax. It takes only a part of a
// save that is larger than that. It returns false once the writer is drained.
func (w *logWriter) collectBatch() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	for len(w.queuedGroups) == 0 {
		if w.draining {
			return false
		}
		w.nonEmpty.Wait()
	}
	bytes, taken := 0, 0
	for ; taken < len(w.queuedGroups); taken++ {
		g := w.queuedGroups[taken]
		j := g.saves[0]
		if len(w.updates) > 0 && bytes+j.Bytes() > persistentlog.SaveBytesMax {
			break
		}
		update, size, last := j.TakePart()
		bytes += size
		w.updates = append(w.updates, update)
		if last {
			w.jobs = append(w.jobs, savedJob{group: g, job: j})
			g.saves[0] = nil
			g.saves = g.saves[1:]
		}
		if len(g.saves) > 0 {
			w.queuedGroups = append(w.queuedGroups, g) // the group's next save comes after those of the other groups
		}
	}
	left := copy(w.queuedGroups, w.queuedGroups[taken:])
	clear(w.queuedGroups[left:])
	w.queuedGroups = w.queuedGroups[:left]
	w.bytes.Add(uint64(bytes))
	w.batchBytes = bytes
	return true
}

// drain makes the writer exit after it has written all queued saves.
func (w *logWriter) drain() {
	w.mu.Lock()
	w.draining = true
	w.mu.Unlock()
	w.nonEmpty.Broadcast()
}

// recentSyncTime returns the shortest duration of the latest saves, which a single stall does not raise.
func (w *logWriter) recentSyncTime() time.Duration {
	return time.Duration(min(w.lastSaves[0].Load(), w.lastSaves[1].Load(), w.lastSaves[2].Load()))
}

const (
	// savedPollInterval is how often awaitSaved checks the progress of the log.
	savedPollInterval = 20 * time.Millisecond
	// savedWaitMax is how long a backup waits in awaitSaved.
	savedWaitMax = time.Minute
)

// awaitSaved waits until SavedCommit has reached index, which must be committed.
func (s *Server) awaitSaved(g *group, index raft.Index, timeout time.Duration) error {
	for deadline := s.clock.Now() + timeout; g.replica.LogState().SavedCommit < index; {
		if s.clock.Now() >= deadline {
			return fmt.Errorf("entry %d is committed, but this server has not saved it within %v: check its disk", index, timeout)
		}
		if !g.sleep(savedPollInterval) {
			return g.stopCause()
		}
	}
	return nil
}

// prefetchSaved prefetches the finished saves, and the groups and inboxes to which they are about to be returned.
func (w *logWriter) prefetchSaved() {
	if len(w.jobs) == 1 {
		return
	}
	for _, saved := range w.jobs {
		prefetch.Value(saved.group)
		prefetch.Value(saved.job)
	}
	for _, saved := range w.jobs {
		prefetch.Value(saved.group.inbox)
	}
}
