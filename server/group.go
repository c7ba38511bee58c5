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
	s       *Server
	id      raft.GroupID
	inbox   *inbox
	state   atomic.Int32
	due     atomic.Bool // its deadline has come
	trim    atomic.Bool // other groups need the room that its tail takes
	crowd   crowd
	replica *replica
	turning sync.Mutex // held during a turn, and by those who look
	apply   lane
	files   lane
	peers   []raft.Member // guarded by Server.peersMu
	fetched chan struct{} // closed when the latest transfer has ended; the turn's

	// Guarded by writer.mu.
	saves []*saveJob

	// Guarded by alarm.mu.
	deadline   time.Duration
	alarmAt    time.Duration
	alarmed    bool
	alarmPlace int

	fence atomic.Pointer[error]
	ended chan struct{} // closed when the replica has stopped for good
}

// The states of a group's place in the scheduler.
const (
	groupIdle    int32 = 0
	groupQueued  int32 = 1
	groupRunning int32 = 2
	groupAgain   int32 = 3 // something arrived while it was running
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
			if g.state.CompareAndSwap(groupRunning, groupAgain) {
				return
			}
		default:
			return
		}
	}
}

// runHere gives the group its turn on the caller's goroutine, if it is idle. A turn waits for nothing, so whoever brings
// something that ends a wait (a peer's message, a save that is durable) may carry it on by itself: that spares the
// wake-up of a worker. The caller holds no lock and is not in a turn.
func (g *group) runHere() {
	if g.state.CompareAndSwap(groupIdle, groupRunning) {
		g.run()
		return
	}
	g.wake()
}

// runAwaited gives the group its turn for a request whose caller waits for the answer. If the caller seems to be alone,
// its goroutine carries it on, which spares a wake-up. Otherwise a worker does: it takes along what arrives until it runs.
func (g *group) runAwaited() {
	b := &g.replica.bounds
	if !g.crowd.present() && b.uncommitted.now.Load() == 0 && b.unapplied.now.Load() == 0 {
		g.runHere()
		return
	}
	g.wake()
}

// run is called by the scheduler or by runHere, by one goroutine at a time for a group.
func (g *group) run() {
	g.state.Store(groupRunning)
	g.turn()
	if !g.state.CompareAndSwap(groupRunning, groupIdle) {
		g.state.Store(groupQueued)
		g.s.scheduler.push(g) // at the end, so that a busy group does not starve the others
	}
}

func (g *group) turn() {
	g.s.watchRoom()
	in := g.inbox.drain()
	due, trim := g.due.Swap(false), g.trim.Swap(false)
	arrived := in != nil
	if !arrived {
		if !due && !trim {
			return
		}
		in = new(inputs)
	}
	g.turning.Lock()
	defer g.turning.Unlock()
	g.crowd.note(len(in.proposals) + len(in.queries) + in.shared.others())
	g.replica.counts.levels[raft.Linearizable].Add(uint64(in.shared.others()))
	work := g.guarded(in)
	g.publishLag()
	if g.inbox.holdQueries(g.replica.confirming()) {
		g.wake()
	}
	if g.inbox.hold(g.replica.Holds(), in) {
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
		g.start(j)
	}
	if work.Members != nil {
		g.s.setPeers(g, work.Members)
	}
	g.s.hub.publish(work.Events)
	if work.Fenced != nil {
		g.stopped(work)
	}
	g.s.alarm.set(g, work.Deadline)
	// Only what arrives makes a tail grow. Groups that can drop nothing, because none of it is saved, would ask each other
	// without end.
	if arrived && g.s.shared.tails.exceeded() {
		g.s.trimTails(g)
	}
}

// guarded runs the turn. A panic in it is a bug of this module or of a part that a turn calls into; it stops the replica
// and not the process, and whoever was not answered yet is told that the outcome is unknown.
func (g *group) guarded(in *inputs) (work *work) {
	defer func() {
		r := recover()
		if r == nil {
			return
		}
		err := fmt.Errorf("group %d: %w", g.id, panics.NewError(r))
		g.replica.fail(err)
		in.giveUp(apply.UnknownError(apply.StoppedError(err)))
		work = g.replica.stopped()
	}()
	return g.replica.Turn(g.s.clock.Now(), in)
}

// start hands a job to whatever runs its lane.
func (g *group) start(j job) {
	switch j.Lane() {
	case laneApply:
		g.apply.push(j)
	case laneSnapshot:
		g.files.push(j)
	case laneFill:
		g.s.fills.push(g, j)
	case laneFetch:
		g.s.fetch(g, j.(*fetchJob))
	}
}

// finished gives a job back to the replica.
func (g *group) finished(j job) {
	if back(j) {
		g.inbox.finished(j)
	}
	if matters(j) {
		g.wake()
	}
}

// matters reports whether anything follows from a job's end. From a query nothing does: the next turn will do.
func matters(j job) bool {
	q, ok := j.(*queryJob)
	return !ok || q.err != nil
}

// back reports whether the replica is to see a job again. Of a query that asked for this server's own state it wants nothing,
// and there may be many without any turn: in a group that waits for nothing, on a server that was removed.
func back(j job) bool {
	q, ok := j.(*queryJob)
	return !ok || q.err != nil || q.memory != nil
}

// stopped ends what still runs for a replica that has stopped.
func (g *group) stopped(work *work) {
	cause := work.Fenced // work is used again in the next turn
	why := apply.StoppedError(cause)
	g.inbox.mu.Lock()
	g.inbox.shut(why)
	g.inbox.mu.Unlock()
	g.fence.Store(&cause)
	g.apply.close(why)
	g.files.close(why)
	close(g.ended)
	if work.StoreFailed {
		g.s.storeFailed(cause)
	}
	g.s.groupEnded()
}

// timed tells who watches of a state machine that holds up what comes behind it.
func (g *group) timed(j *applyJob, took time.Duration) {
	if took >= g.s.options.SlowApplyMin {
		g.s.hub.publish([]Event{{Kind: EventSlowApply, Group: g.id, Index: j.batch.To - 1, Elapsed: took}})
	}
}
