package server

import (
	"runtime"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

// group runs one replica inside a Server. It owns the replica's inbox, its scheduler state and its job queues.
type group struct {
	s              *Server
	id             raft.GroupID
	inbox          *replica.Inbox
	state          atomic.Int32
	noSuccessor    atomic.Bool // the group is deleted, so its leader stops without a transfer
	deadlineDue    atomic.Bool // the replica's deadline has passed
	trimRequested  atomic.Bool // other groups need the memory of this group's cached log entries
	tailListed     atomic.Bool // the group is in Server.largeTails
	quiet          atomic.Bool // the replica was quiet after its last turn
	spaceTold      spaceLevel  // the disk space level last sent to the replica; used only by spaceMonitor
	turns          atomic.Uint64
	callers        concurrencyTracker
	replica        replica.View
	applyQueue     jobQueue
	queryQueue     jobQueue // the queries that pass a StreamRestoreJob
	snapshotQueue  jobQueue
	snapshotCounts snapshotQueueCounts
	peers          []raft.Member // the other servers that this group connects to; guarded by Server.peersMu
	fetchDone      chan struct{} // closed when the latest FetchJob has ended; used only in turns

	sendJobs atomic.Int32 // the running jobs of LaneStream
	usage    usageCache

	// logWriter.mu guards this field.
	saves []*replica.SaveJob

	// deadlineTimer.mu guards these fields.
	deadline     time.Duration
	heapDeadline time.Duration
	inHeap       bool
	heapIndex    int

	// CloseGroup uses these fields. Access closedCommit and released only within Server.withGroupReserved.
	savesPending atomic.Int32 // the saves that the log writer has not finished
	leaving      atomic.Bool  // true if this group is being closed while the server keeps running
	closedCommit raft.Index
	released     <-chan struct{} // closed when the state machine is no longer used

	stopErr atomic.Pointer[error]
	stopped chan struct{} // closed when the replica has stopped
}

// These are the scheduler states of a group.
const (
	groupIdle     int32 = 0
	groupQueued   int32 = 1
	groupRunning  int32 = 2
	groupRunAgain int32 = 3 // input arrived during the running turn
)

// wake schedules a turn. It never blocks.
func (g *group) wake() {
	defer g.watchIfQuiet()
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

// requestTurn schedules a turn that runs even if the group has no input.
func (g *group) requestTurn() {
	g.deadlineDue.Store(true)
	g.wake()
}

// runInline runs a turn on the caller's goroutine if the group is idle, and otherwise schedules one. A turn never
// blocks, so a goroutine that delivers a message or a finished save can run the turn itself, which avoids waking a
// worker. The caller must hold no lock and must not be in a turn.
//
// While other groups are queued, the workers are awake anyway. The group then waits too, so that more inputs share its
// turn, and its messages share a write with those of the others.
func (g *group) runInline() {
	if !g.s.scheduler.hasBacklog.Load() && g.state.CompareAndSwap(groupIdle, groupRunning) {
		g.watchIfQuiet()
		g.run()
		return
	}
	g.wake()
}

// runForBlockedCaller starts a turn for a request whose caller waits for the outcome. A lone caller runs the turn
// itself, which avoids a wake-up. With concurrent callers a worker runs it, so that requests arriving meanwhile share
// the turn.
func (g *group) runForBlockedCaller() {
	if !g.callers.hasConcurrentCallers() && g.replica.HasEmptyQueues() {
		g.runInline()
		return
	}
	g.wake()
}

// run runs one turn. The scheduler and runInline call it, never concurrently for the same group.
func (g *group) run() {
	g.state.Store(groupRunning)
	g.runTurn()
	g.s.flushSends()
	if !g.state.CompareAndSwap(groupRunning, groupIdle) {
		g.state.Store(groupQueued)
		g.s.scheduler.push(g) // queue behind the other groups, so that a busy group does not starve them
		g.watchIfQuiet()
	}
}

func (g *group) runTurn() {
	if g.s.shared.HasSeveralGroups() {
		g.replica.Prefetch()
	}
	g.s.startSpaceMonitor()
	in, arrived := g.replica.TakeInputs()
	due, trim := g.deadlineDue.Swap(false), g.trimRequested.Swap(false)
	if !arrived && !due && !trim {
		return
	}
	g.replica.TurnMu.Lock()
	defer g.replica.TurnMu.Unlock()
	g.callers.recordTurn(in.Callers())
	wall, busy := g.s.wallTime(), g.s.scheduler.hasBacklog.Load()
	work, quiet, again := g.replica.Turn(g.s.clock.Now(), wall, busy, in)
	if again {
		g.wake()
	}
	for _, j := range work.Jobs {
		if save, ok := j.(*replica.SaveJob); ok {
			g.s.writer.push(g, save)
		}
	}
	g.s.send(work.Sends)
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
	g.replica.AllowLazyInputs()
	g.s.afterTurn(g, quiet)
	// Ask other groups to trim their cached log entries only if this turn had input, because only input makes a cache grow.
	// Otherwise groups that cannot trim, because their entries are all unsaved, would wake each other forever.
	if arrived && g.s.shared.TailBudget.Exceeded() {
		g.s.trimTails(g)
	}
	g.s.noteTail(g)
	if quiet {
		g.releaseIdleMemory()
	}
}

// startJob passes a job to its queue. runTurn has already passed the saves to the log writer.
func (g *group) startJob(j replica.Job) {
	switch j.Lane() {
	case replica.LaneApply:
		g.applyQueue.push(j)
	case replica.LaneSnapshot:
		g.prepareSnapshotJob(j)
		g.snapshotQueue.push(j)
	case replica.LaneFill:
		g.s.fills.push(g, j)
	case replica.LaneFetch:
		g.s.startFetch(g, j.(*replica.FetchJob))
	case replica.LaneStream:
		g.startSend(j)
	}
}

// returnJob passes a finished job back to the replica.
func (g *group) returnJob(j replica.Job) {
	if replica.ReturnsToReplica(j) {
		g.inbox.AddFinishedJob(j)
	}
	if replica.NeedsWake(j) {
		g.wake()
	}
}

// handleStop closes the inbox and the job queues of a replica that has stopped.
func (g *group) handleStop(work *replica.Work) {
	cause := work.Fenced // a copy, because the next turn reuses work
	why := apply.StoppedError(cause)
	g.inbox.Close(why)
	g.stopErr.Store(&cause)
	g.applyQueue.close(why)
	g.queryQueue.close(why)
	g.snapshotQueue.close(why)
	g.s.groups.running.Add(-1)
	close(g.stopped)
	if work.StoreFailed {
		g.s.stopAfterStoreFailure(cause)
	} else {
		g.s.send(g.replica.StopNotice())
	}
	g.s.closeDoneIfAllStopped()
}

// reportSlowApply emits EventSlowApply if a step of an apply job took too long.
func (g *group) reportSlowApply(last raft.Index, took time.Duration) {
	if took >= g.s.options.SlowApplyMin {
		g.s.hub.publish([]Event{{Kind: EventSlowApply, Group: g.id, Index: last, Elapsed: took}})
	}
}

const (
	// idleYieldsMax is the number of consecutive yields without a new proposal after which yieldToCallers returns. They
	// take a few microseconds if the processors are idle.
	idleYieldsMax = 32
	// yieldTimePerCaller limits the time of all yields together. If the host program keeps the processors busy, each takes
	// 10 ms or more, and commands and reads wait meanwhile.
	yieldTimePerCaller = 50 * time.Microsecond
)

// yieldToCallers yields the processor, so that the callers that a job has answered can add commands to the next batch. If that
// batch is waiting for them, it yields until they have. One yield is not enough even for two callers, because another
// processor may still be running one of them.
func (g *group) yieldToCallers(j *replica.ApplyJob) {
	callers, awaited := j.Answered()
	if callers <= 1 {
		return
	}
	if !awaited {
		if callers <= replica.CallersPerYield {
			runtime.Gosched()
		}
		return
	}
	yieldForProposals(g.inbox, callers, g.s.clock)
}

// yieldForProposals yields at least once, and until that many more proposals have arrived or a limit is reached.
func yieldForProposals(b *replica.Inbox, callers int, clock Clock) {
	queued := b.ProposalCount()
	enough := queued + callers
	deadline := clock.Now() + time.Duration(callers)*yieldTimePerCaller
	for idle := 0; queued < enough && idle < idleYieldsMax; idle++ {
		runtime.Gosched()
		if clock.Now() >= deadline {
			return
		}
		if count := b.ProposalCount(); count > queued {
			queued, idle = count, 0
		}
	}
}

// concurrencyTracker records whether recent turns served several callers at once. Only the event loop updates it.
type concurrencyTracker struct{ turnsLeft atomic.Int32 }

// concurrentTurns is the number of turns with a single request after which the group assumes that it has only one
// caller.
const concurrentTurns = 4

func (c *concurrencyTracker) recordTurn(requests int) {
	switch {
	case requests > 1:
		c.turnsLeft.Store(concurrentTurns)
	case requests == 1 && c.hasConcurrentCallers():
		c.turnsLeft.Add(-1)
	}
}

func (c *concurrencyTracker) hasConcurrentCallers() bool { return c.turnsLeft.Load() > 0 }

// canWait reports whether a finished job of these kinds, which is already in the inbox, needs no turn of its own.
func (g *group) canWait(kinds uint32) bool {
	return g.replica.JobCanWait(kinds) && g.s.scheduler.hasBacklog.Load()
}

// messageCanWait reports whether a message that is already in the inbox needs no turn of its own.
func (g *group) messageCanWait(m *raft.Message) bool {
	return g.replica.MessageCanWait(m) && g.s.scheduler.hasBacklog.Load()
}

// releaseIdleMemory frees the buffers of a quiet group after a turn.
func (g *group) releaseIdleMemory() {
	g.replica.ReleaseBuffers()
	l := &g.applyQueue
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.running { // no job can start while the mutex is held
		replica.ReleaseBuffer(&l.jobs)
		replica.ReleaseBuffer(&l.spare)
		g.replica.Applier.ReleaseMemory()
	}
}
