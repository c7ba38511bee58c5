package sim

import (
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/replicacore"
)

// replica is one server's copy of one group, with what the shell keeps beside it: what has arrived, its lanes, its alarm.
type replica struct {
	h                  *host
	group              raft.GroupID
	core               *replicacore.Replica
	machine            *machine
	oracle             *groupOracle
	log                *logModel
	seen               observedState
	previousMembership raft.Membership // before its last turn

	pendingCalls  map[*serverCall]bool // requests that it has not answered
	pendingWrites int                  // how many of them wait for an entry of the log

	in                   replicacore.Inputs
	machineStoreIndex    raft.Index // its machine's own storage came so far
	queuedBytes          int64      // bytes of requests that have arrived since the last turn
	turnScheduled        bool
	alarmAt              time.Duration // true time of the earliest alarm that is set; 0: none
	jobQueues            [5][]replicacore.Job
	fetch                *replicacore.FetchJob
	nextFetch            *replicacore.FetchJob // waits until the one before has let go of its file
	changesRead          uint64                // changes that a read here has seen, the most
	fetches              int                   // transfers that were begun since the last fault
	snapshotsTaken       int                   // snapshots, since the last fault
	chunkWorkers         int                   // requests of fetch that are under way
	nonVoterLeaderSince  time.Duration         // since when, by its own clock, it leads without being a voter; 0: it does not
	savesInFlight        int                   // that are under way
	pendingRestores      int                   // that are to be done
	saveWaitSince        time.Duration         // since when, by its own clock, it waits for the first of them
	requestedMemberships []raft.Membership     // that were asked for since its last turn
}

func (r *replica) startObserving() {
	r.seen.reset(r)
	r.scheduleTurn()
}

// scheduleTurn sees to it that a turn follows soon; what arrives before it shares it.
func (r *replica) scheduleTurn() {
	if !r.turnScheduled {
		r.turnScheduled = true
		r.h.after(randomDuration(r.h.w.jobRand, r.h.w.plan.StepMax/4), r.runTurn)
	}
}

func (r *replica) runTurn() {
	r.turnScheduled = false
	h, w := r.h, r.h.w
	r.oracle.recordIncomingMessages(r)
	work := r.core.Turn(h.localTime(), &r.in)
	r.in.Reset()
	r.queuedBytes, r.requestedMemberships = 0, nil
	if work.Fenced != nil {
		h.handleReplicaStop(r, work.Fenced, work.StoreFailed)
	}
	r.oracle.checkTurn(r, work)
	if w.failure != nil || h.countEffect() {
		return
	}
	for _, j := range work.Jobs {
		if save, ok := j.(*replicacore.SaveJob); ok {
			h.writer.push(r, save)
		}
	}
	for i := range work.Sends {
		r.oracle.checkSentMessage(r, &work.Sends[i])
		w.net.send(h, &work.Sends[i])
		if h.countEffect() {
			w.countSituation(sawCrashInTurn)
			return
		}
	}
	for _, j := range work.Jobs {
		r.startJob(j)
	}
	r.setAlarm(work.Deadline)
}

// setAlarm sees to it that a turn comes when one is due. An alarm that rings too early is set again.
func (r *replica) setAlarm(deadline time.Duration) {
	if deadline == raft.Never {
		return
	}
	at := r.h.w.now + max(0, r.h.timeUntil(deadline))
	if r.alarmAt != 0 && r.alarmAt <= at {
		return
	}
	r.alarmAt = at
	r.h.after(at-r.h.w.now, func() {
		if r.alarmAt != at {
			return // an earlier one was set meanwhile
		}
		r.alarmAt = 0
		if due := r.core.Deadline(); due <= r.h.localTime() {
			r.scheduleTurn()
		} else {
			r.setAlarm(due)
		}
	})
}

// startJob queues a job in its lane. A lane runs one job at a time, but for fills, which overlap each other too.
func (r *replica) startJob(j replicacore.Job) {
	switch lane := j.Lane(); lane {
	case replicacore.LaneSave: // the writer has it
	case replicacore.LaneFill:
		r.h.after(r.stepTime(j), func() { r.runJobStep(j, nil) })
	case replicacore.LaneFetch:
		r.startFetch(j.(*replicacore.FetchJob))
	default:
		if _, ok := j.(*replicacore.RestoreJob); ok {
			r.pendingRestores++
		}
		r.jobQueues[lane] = append(r.jobQueues[lane], j)
		if len(r.jobQueues[lane]) == 1 {
			r.runJobQueue(lane)
		}
	}
}

func (r *replica) runJobQueue(lane replicacore.Lane) {
	r.h.after(r.stepTime(r.jobQueues[lane][0]), func() {
		r.runJobStep(r.jobQueues[lane][0], func() {
			r.jobQueues[lane] = r.jobQueues[lane][1:]
			if len(r.jobQueues[lane]) > 0 {
				r.runJobQueue(lane)
			}
		})
	})
}

// stepTime is how long the next step of a job takes, which the job is told as by the shell.
func (r *replica) stepTime(j replicacore.Job) time.Duration {
	d := r.stepDelay(j)
	if timed, ok := j.(interface{ Took(time.Duration) }); ok {
		timed.Took(d)
	}
	return d
}

func (r *replica) stepDelay(j replicacore.Job) time.Duration {
	h := r.h
	d := randomDuration(h.w.jobRand, h.w.plan.StepMax)
	if r.core.Err() != nil {
		return d
	}
	switch j.(type) {
	case *replicacore.ApplyJob, *replicacore.QueryJob:
		if h.applySlowdown > 0 {
			d = time.Duration(float64(d) * h.applySlowdown)
		}
		if _, applies := j.(*replicacore.ApplyJob); applies {
			d += max(0, h.applyHungUntil-h.w.now)
		}
		h.w.recordDelay(d, h.w.plan.StepMax)
		return d
	case *replicacore.WriteJob, *replicacore.CompactJob, *replicacore.MeasureJob:
		d *= 5
	case *replicacore.RestoreJob:
		if slow := h.w.plan.RestoreMax; slow > 0 && !h.w.faultsEnded {
			return h.diskDelay(d) + randomDuration(h.w.jobRand, slow)
		}
	}
	return h.diskDelay(d)
}

// diskDelay is how long something takes on this disk that should take d.
func (h *host) diskDelay(d time.Duration) time.Duration {
	if h.diskSlowdown > 0 {
		d = time.Duration(float64(d) * h.diskSlowdown)
	}
	if h.diskHungUntil > h.w.now {
		d += h.diskHungUntil - h.w.now
	}
	return d
}

// runJobStep does one step of a job; next is called when the job is done.
func (r *replica) runJobStep(j replicacore.Job, next func()) {
	h := r.h
	if h.countEffect() {
		return
	}
	if why := r.core.Err(); why != nil {
		j.Drop(why)
	} else {
		looks := h.store.disk.readCalls
		done := j.Step()
		if h.store.lostPower() { // the power went in the middle of it
			h.crash(h.downtime)
			return
		}
		d := time.Duration(0)
		if _, ok := j.(*replicacore.ApplyJob); ok && h.store.disk.readCalls > looks {
			if d = h.diskDelay(0); h.diskSlowdown > 0 {
				d = h.diskDelay(randomDuration(h.w.diskRand, h.w.plan.StepMax))
			}
			h.w.recordDelay(d, h.w.plan.StepMax)
		}
		switch {
		case !done:
			h.after(d+r.stepTime(j), func() { r.runJobStep(j, next) })
			return
		case d > 0:
			h.w.countSituation(sawSlowApplyRead)
			h.after(d, func() { r.completeJob(j, next) })
			return
		}
	}
	r.completeJob(j, next)
}

// completeJob ends a job behind its last step.
func (r *replica) completeJob(j replicacore.Job, next func()) {
	if r.h.countEffect() {
		return
	}
	r.returnJob(j)
	if next != nil {
		next()
	}
}

// returnJob gives a job back.
func (r *replica) returnJob(j replicacore.Job) {
	if _, ok := j.(*replicacore.RestoreJob); ok {
		r.pendingRestores--
	}
	r.oracle.observeFinishedJob(r, j)
	r.in.Finished = append(r.in.Finished, j)
	r.scheduleTurn()
}

// logWriter makes the saves of all groups durable, several in one call, as the shell's does.
type logWriter struct {
	h        *host
	queue    []queuedSave
	inFlight []queuedSave
}

type queuedSave struct {
	r *replica
	j *replicacore.SaveJob
}

// truncatesLog reports whether a save replaces what is on the disk.
func (q *queuedSave) truncatesLog() bool {
	blocks := q.j.Update().Blocks
	return len(blocks) > 0 && blocks[0].First() < q.r.log.durable.next()
}

func (x *logWriter) push(r *replica, j *replicacore.SaveJob) {
	if r.savesInFlight++; r.savesInFlight == 1 {
		r.saveWaitSince = r.h.localTime()
	}
	x.queue = append(x.queue, queuedSave{r, j})
	if x.inFlight == nil && len(x.queue) == 1 {
		x.h.after(randomDuration(x.h.w.jobRand, x.h.w.plan.StepMax/4), x.gatherBatch)
	}
}

// gatherBatch takes what goes into one call: of each group its saves in order, as many as chance wants. Several updates of one
// group go into a call only where all of them carry blocks (PersistentLog.Save).
func (x *logWriter) gatherBatch() {
	if x.inFlight != nil || len(x.queue) == 0 {
		return
	}
	w := x.h.w
	var call, rest []queuedSave
	var stopped, taken, plain [8]bool // by group
	groups, batched := 0, false
	for _, q := range x.queue {
		g, blocks := q.r.group, len(q.j.Update().Blocks) > 0
		switch {
		case stopped[g], len(call) > 0 && chance(w.jobRand, 0.2), taken[g] && (plain[g] || !blocks):
			stopped[g] = true
			rest = append(rest, q)
			continue
		case taken[g]:
			batched = true
		default:
			groups++
		}
		taken[g], plain[g] = true, plain[g] || !blocks
		call = append(call, q)
	}
	x.queue, x.inFlight = rest, call
	if batched {
		w.countSituation(sawBatchedSave)
	}
	if groups > 1 {
		w.countSituation(sawSharedSave)
	}
	x.h.after(randomDuration(w.jobRand, w.plan.StepMax/4), x.writeBatch)
}

// writeBatch writes; the sync takes longer.
func (x *logWriter) writeBatch() {
	h := x.h
	if h.countEffect() {
		return
	}
	err := h.writeSaves(x.inFlight)
	if h.store.lostPower() {
		h.crash(h.downtime)
		return
	}
	if h.countEffect() {
		return
	}
	for _, q := range x.inFlight {
		if h.truncationHang > 0 && q.truncatesLog() {
			h.saveHungUntil = max(h.saveHungUntil, min(h.w.now+h.truncationHang, startTime+h.w.plan.Trouble))
			h.truncationHang = 0
		}
	}
	d := max(h.diskDelay(randomDuration(h.w.jobRand, 2*h.w.plan.StepMax)), h.saveHungUntil-h.w.now)
	h.w.recordDelay(d, 2*h.w.plan.StepMax)
	h.after(d, func() { x.completeBatch(err) })
}

func (x *logWriter) completeBatch(err error) {
	h := x.h
	if h.countEffect() {
		return
	}
	if err == nil {
		err = h.store.sync()
	}
	if err == nil {
		for _, q := range x.inFlight {
			q.r.oracle.recordDurableSave(q.r, q.j)
		}
	}
	if h.countEffect() {
		return
	}
	done := x.inFlight
	x.inFlight = nil
	for _, q := range done {
		q.r.savesInFlight--
		q.r.saveWaitSince = h.localTime()
		q.j.Finish(err)
		q.r.returnJob(q.j)
	}
	if len(x.queue) > 0 {
		h.after(randomDuration(h.w.jobRand, h.w.plan.StepMax/4), x.gatherBatch)
	}
}
