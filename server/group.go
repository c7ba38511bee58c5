package server

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// group is the shell around one replica: its inbox, its place in the queues, and the lanes that run its jobs.
type group struct {
	s             *Server
	id            raft.GroupID
	inbox         *inbox
	state         atomic.Int32
	deadlineDue   atomic.Bool // its deadline has come
	trimRequested atomic.Bool // other groups need the room that its tail takes
	callers       concurrencyTracker
	replica       *replica
	turnMu        sync.Mutex // held during a turn, and by those who look
	applyQueue    jobQueue
	snapshotQueue jobQueue
	peers         []raft.Member // guarded by Server.peersMu
	fetchDone     chan struct{} // closed when the latest transfer has ended; the turn's

	// Guarded by writer.mu.
	saves []*saveJob

	// Guarded by alarm.mu.
	deadline     time.Duration
	heapDeadline time.Duration
	inHeap       bool
	heapIndex    int

	stopErr atomic.Pointer[error]
	stopped chan struct{} // closed when the replica has stopped for good
}

// The states of a group's place in the scheduler.
const (
	groupIdle     int32 = 0
	groupQueued   int32 = 1
	groupRunning  int32 = 2
	groupRunAgain int32 = 3 // something arrived while it was running
)

// wake sees to it that a turn follows. It never blocks.
func (g *group) wake() {
	for {
		switch g.state.Load() {
		case groupIdle:
			if g.state.CompareAndSwap(groupIdle, groupQueued) {
				g.s.scheduler.push(g)
				return
			}
		case groupRunning:
			if g.state.CompareAndSwap(groupRunning, groupRunAgain) {
				return
			}
		default:
			return
		}
	}
}

// runInline gives the group its turn on the caller's goroutine, if it is idle. A turn waits for nothing, so whoever brings
// something that ends a wait (a peer's message, a save that is durable) may carry it on by itself: that spares the
// wake-up of a worker. The caller holds no lock and is not in a turn.
func (g *group) runInline() {
	if g.state.CompareAndSwap(groupIdle, groupRunning) {
		g.run()
		return
	}
	g.wake()
}

// runForBlockedCaller gives the group its turn for a request whose caller waits for the answer. If the caller seems to be alone,
// its goroutine carries it on, which spares a wake-up. Otherwise a worker does: it takes along what arrives until it runs.
func (g *group) runForBlockedCaller() {
	b := &g.replica.bounds
	if !g.callers.hasConcurrentCallers() && b.uncommitted.bytes.Load() == 0 && b.unapplied.bytes.Load() == 0 {
		g.runInline()
		return
	}
	g.wake()
}

// run is called by the scheduler or by runInline, by one goroutine at a time for a group.
func (g *group) run() {
	g.state.Store(groupRunning)
	g.runTurn()
	if !g.state.CompareAndSwap(groupRunning, groupIdle) {
		g.state.Store(groupQueued)
		g.s.scheduler.push(g) // at the end, so that a busy group does not starve the others
	}
}

func (g *group) runTurn() {
	g.s.startSpaceMonitor()
	in := g.inbox.drain()
	due, trim := g.deadlineDue.Swap(false), g.trimRequested.Swap(false)
	arrived := in != nil
	if !arrived {
		if !due && !trim {
			return
		}
		in = new(inputs)
	}
	g.turnMu.Lock()
	defer g.turnMu.Unlock()
	g.callers.recordTurn(len(in.proposals) + len(in.queries) + in.sharedRead.extraCallers())
	g.replica.readCounts.levels[raft.Linearizable].Add(uint64(in.sharedRead.extraCallers()))
	work := g.turnWithRecover(in)
	g.publishLag()
	if g.inbox.setHoldsReads(g.replica.awaitsReadQuorum()) {
		g.wake()
	}
	if g.inbox.finishTurn(g.replica.Holds(), in) {
		g.wake()
	}
	for _, j := range work.Jobs {
		if save, ok := j.(*saveJob); ok {
			g.s.writer.push(g, save)
		}
	}
	if len(work.Sends) > 0 {
		g.s.options.Transport.Send(work.Sends)
	}
	for _, j := range work.Jobs {
		g.startJob(j)
	}
	if work.Members != nil {
		g.s.setPeers(g, work.Members)
	}
	g.s.hub.publish(work.Events)
	if work.Fenced != nil {
		g.handleStop(work)
	}
	g.s.deadlines.setDeadline(g, work.Deadline)
	// Only what arrives makes a tail grow. Groups that can drop nothing, because none of it is saved, would ask each other
	// without end.
	if arrived && g.s.shared.tailBudget.exceeded() {
		g.s.trimTails(g)
	}
}

// turnWithRecover runs the turn. A panic in it is a bug of this module or of a part that a turn calls into; it stops the replica
// and not the process, and whoever was not answered yet is told that the outcome is unknown.
func (g *group) turnWithRecover(in *inputs) (work *work) {
	defer func() {
		r := recover()
		if r == nil {
			return
		}
		err := fmt.Errorf("group %d: %w", g.id, panics.NewError(r))
		g.replica.fail(err)
		in.failUnhandled(apply.UnknownError(apply.StoppedError(err)))
		work = g.replica.finishStoppedTurn()
	}()
	return g.replica.Turn(g.s.clock.Now(), in)
}

// startJob hands a job to whatever runs its lane.
func (g *group) startJob(j job) {
	switch j.Lane() {
	case queueApply:
		g.applyQueue.push(j)
	case queueSnapshot:
		g.snapshotQueue.push(j)
	case queueFill:
		g.s.fills.push(g, j)
	case queueFetch:
		g.s.startFetch(g, j.(*fetchJob))
	}
}

// returnJob gives a job back to the replica.
func (g *group) returnJob(j job) {
	if returnsToReplica(j) {
		g.inbox.addFinishedJob(j)
	}
	if needsWake(j) {
		g.wake()
	}
}

// needsWake reports whether anything follows from a job's end. From a query nothing does: the next turn will do.
func needsWake(j job) bool {
	q, ok := j.(*queryJob)
	return !ok || q.err != nil
}

// returnsToReplica reports whether the replica is to see a job again. Of a query that asked for this server's own state it wants nothing,
// and there may be many without any turn: in a group that waits for nothing, on a server that was removed.
func returnsToReplica(j job) bool {
	q, ok := j.(*queryJob)
	return !ok || q.err != nil || q.allQueries != nil
}

// handleStop ends what still runs for a replica that has stopped.
func (g *group) handleStop(work *work) {
	cause := work.Fenced // work is used again in the next turn
	why := apply.StoppedError(cause)
	g.inbox.mu.Lock()
	g.inbox.closeLocked(why)
	g.inbox.mu.Unlock()
	g.stopErr.Store(&cause)
	g.applyQueue.close(why)
	g.snapshotQueue.close(why)
	close(g.stopped)
	if work.StoreFailed {
		g.s.stopAfterStoreFailure(cause)
	}
	g.s.closeDoneIfAllStopped()
}

// reportSlowApply tells who watches of a state machine that holds up what comes behind it.
func (g *group) reportSlowApply(j *applyJob, took time.Duration) {
	if took >= g.s.options.SlowApplyMin {
		g.s.hub.publish([]Event{{Kind: EventSlowApply, Group: g.id, Index: j.batch.To - 1, Elapsed: took}})
	}
}
