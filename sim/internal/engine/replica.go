package engine

import (
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

// replica is one server's copy of one group: the production replica, plus the inputs, job queues and timer that
// server.Server keeps for it.
type replica struct {
	host           *host
	group          raft.GroupID
	core           *core.Replica
	machine        *machine
	oracle         *groupOracle
	log            *logModel
	seen           observedState
	votedUntil     map[storeRef]raft.Index // for each former voter, the entry that took its vote
	preVotesSent   int                     // number of pre-vote requests
	noticeSent     bool
	syncs          bool // its state machine has opted in to snapshots on demand
	snapshotFailed bool // it has reported a snapshot problem, so its next snapshot may be long delayed
	contacts       []contact
	hasFollowed    bool // another full member has sent it entries or heartbeats
	runContacts    map[raft.RunID]runContact
	actionsOpen    [len(actionNames)]int // the upgrade actions that may still cause an entry
	feed           feedReader
	quiet          quietWatch
	bursts         readBursts

	// Until its first acknowledgement, a replica may hold messages for a later turn. They verify the log up to heldIndex.
	hasAcknowledged bool
	heldIndex       raft.Index

	pendingCalls  map[*serverCall]bool // client requests that are not answered yet
	pendingWrites int                  // number of unanswered requests that wait for a log entry

	waits         []heldWait
	directWaits   int       // number of waiting queries that the waits field does not track
	commitNotices []entryID // the entries that notices have reported as committed

	inputs            core.Inputs
	machineStoreIndex raft.Index // the index that the state machine's own storage had reached at the start
	queuedBytes       int64      // total size of the requests that have arrived since the last turn
	turnScheduled     bool
	alarmAt           time.Duration // simulator time (not the host's clock) of the earliest timer; 0 if unset
	jobQueues         [5][]core.Job
	fetch             *core.FetchJob
	nextFetch         *core.FetchJob // a transfer that waits for the previous one to close its file
	changesRead       uint64         // the highest change count that a read on this replica has returned
	fetches           int            // number of snapshot transfers started since the last fault
	snapshotsTaken    int            // number of snapshots taken since the last fault
	captured          bool           // the replica has begun a snapshot since its start
	streamBytes       int            // the size of the latest stream that has arrived
	chunkWorkers      int            // number of active request loops of the current transfer
	// nonVoterLeaderSince is the local time since which the replica has led without being a voter, or 0.
	nonVoterLeaderSince time.Duration
	savesInFlight       int
	pendingRestores     int
	// saveWaitSince is the local time since which the replica has waited for a save to complete.
	saveWaitSince        time.Duration
	saveWaitTimeout      time.Duration     // the longest raised election timeout since the replica last had no save in flight
	requestedMemberships []raft.Membership // the possible results of the changes requested since the last turn
}

func (r *replica) startObserving() {
	r.seen.reset(r)
	r.scheduleTurn()
}

// scheduleTurn schedules a turn after a short delay. All inputs that arrive until then are handled in that turn.
func (r *replica) scheduleTurn() {
	if !r.turnScheduled {
		r.turnScheduled = true
		r.host.after(randomDuration(r.host.world.jobRand, r.host.world.plan.StepMax/4), r.runTurn)
	}
}

func (r *replica) runTurn() {
	r.turnScheduled = false
	h, w := r.host, r.host.world
	r.oracle.recordIncomingMessages(r)
	// Tell the replica half of the time that its server is busy. This input matters only with several groups.
	if h.localTime()/time.Second%2 == 0 {
		r.inputs.Busy()
	}
	work := r.core.Turn(h.localTime(), &r.inputs)
	r.inputs.Reset()
	r.queuedBytes, r.requestedMemberships = 0, nil
	if work.Fenced != nil {
		h.handleReplicaStop(r, work.Fenced, work.StoreFailed)
	}
	r.oracle.checkTurn(r, work)
	if w.failure != nil || h.countEffect() {
		return
	}
	for _, j := range work.Jobs {
		if save, ok := j.(*core.SaveJob); ok {
			h.writer.push(r, save)
		}
	}
	for i := range work.Sends {
		r.oracle.checkSentMessage(r, &work.Sends[i])
		r.raceFirstReport(&work.Sends[i])
		w.net.send(h, &work.Sends[i])
		if h.countEffect() {
			w.countSituation(sawCrashInTurn)
			return
		}
	}
	for _, j := range work.Jobs {
		r.startJob(j)
	}
	r.checkWaits()
	r.startReadBurst(work)
	r.setAlarm(work.Deadline)
	h.serveLinks()
}

// setAlarm schedules a turn for the replica's deadline. A timer that fires too early is set again.
func (r *replica) setAlarm(deadline time.Duration) {
	if deadline == raft.Never {
		return
	}
	at := r.host.world.now + max(0, r.host.timeUntil(deadline))
	if r.alarmAt != 0 && r.alarmAt <= at {
		return
	}
	r.alarmAt = at
	r.host.after(at-r.host.world.now, func() {
		if r.alarmAt != at {
			return // An earlier timer has replaced this one.
		}
		r.alarmAt = 0
		if due := r.core.Deadline(); due <= r.host.localTime() {
			r.scheduleTurn()
		} else {
			r.setAlarm(due)
		}
	})
}

// startJob adds a job to its queue. Each queue runs one job at a time, except that fill jobs, which read log entries for
// followers, and the jobs that send streams run concurrently.
func (r *replica) startJob(j core.Job) {
	switch lane := j.Lane(); lane {
	case core.LaneSave: // runTurn has already passed the job to the logWriter.
	case core.LaneFetch:
		r.startFetch(j.(*core.FetchJob))
	case core.LaneApply, core.LaneSnapshot:
		if _, ok := j.(*core.RestoreJob); ok {
			r.pendingRestores++
		}
		r.jobQueues[lane] = append(r.jobQueues[lane], j)
		if len(r.jobQueues[lane]) == 1 {
			r.runJobQueue(lane)
		}
	default:
		r.host.after(r.stepTime(j), func() { r.runJobStep(j, nil) })
	}
}

func (r *replica) runJobQueue(lane core.Lane) {
	r.host.after(r.stepTime(r.jobQueues[lane][0]), func() {
		r.runJobStep(r.jobQueues[lane][0], func() {
			r.jobQueues[lane] = r.jobQueues[lane][1:]
			if len(r.jobQueues[lane]) > 0 {
				r.runJobQueue(lane)
			}
		})
	})
}

// stepTime chooses a random duration for a job's next step, and reports it to the job, as a real server does.
func (r *replica) stepTime(j core.Job) time.Duration {
	d := r.stepDelay(j)
	if timed, ok := j.(interface{ Took(time.Duration) }); ok {
		timed.Took(d)
		if w := r.host.world; d > w.plan.StepMax && j.Lane() == core.LaneApply && sprintf("%T", j) == "*replica.funcJob" {
			w.hashesPausedUntil = max(w.hashesPausedUntil, w.now+d+snapshotHashPauseMax*d)
		}
	}
	return d
}

func (r *replica) stepDelay(j core.Job) time.Duration {
	h := r.host
	d := randomDuration(h.world.jobRand, h.world.plan.StepMax)
	if r.core.Err() != nil {
		return d
	}
	switch j.(type) {
	case *core.ApplyJob, *core.QueryJob:
		if h.applySlowdown > 0 {
			d = time.Duration(float64(d) * h.applySlowdown)
		}
		if _, applies := j.(*core.ApplyJob); applies {
			d += max(0, h.applyHungUntil-h.world.now)
		}
		h.world.recordDelay(d, h.world.plan.StepMax)
		return d
	case *core.WriteJob, *core.CompactJob, *core.MeasureJob:
		d *= 5
	case *core.RestoreJob:
		if slow := h.world.plan.RestoreMax; slow > 0 && !h.world.faultsEnded {
			return h.diskDelay(d) + randomDuration(h.world.jobRand, slow)
		}
	}
	return h.diskDelay(d)
}

// diskDelay returns the duration of an operation that normally takes d, under the current disk faults.
func (h *host) diskDelay(d time.Duration) time.Duration {
	if h.diskSlowdown > 0 {
		d = time.Duration(float64(d) * h.diskSlowdown)
	}
	if h.diskHungUntil > h.world.now {
		d += h.diskHungUntil - h.world.now
	}
	return d
}

// runJobStep runs one step of a job, and schedules the next step. next is called after the last step.
func (r *replica) runJobStep(j core.Job, next func()) {
	h := r.host
	if r.core.Err() == nil && wouldBlock(j) {
		h.after(streamPollInterval, func() { r.runJobStep(j, next) })
		return
	}
	if h.countEffect() {
		return
	}
	if why := r.core.Err(); why != nil {
		j.Drop(why)
	} else {
		readCalls := h.store.disk.readCalls
		_, r.machine.executing = j.(*core.ApplyJob)
		done := j.Step()
		if h.store.lostPower() { // The power failed during the step.
			// Mark the feed records as possibly incomplete. Unlike a real state machine, the simulated one ran on after the
			// power failed, and committed its changes.
			if j.Lane() == core.LaneApply {
				h.feedRecords().incomplete = true
			}
			h.crash(h.downtime)
			return
		}
		d := time.Duration(0)
		if _, ok := j.(*core.ApplyJob); ok && h.store.disk.readCalls > readCalls {
			d = h.diskDelay(0)
			if h.diskSlowdown > 0 {
				d = h.diskDelay(randomDuration(h.world.diskRand, h.world.plan.StepMax))
			}
			h.world.recordDelay(d, h.world.plan.StepMax)
		}
		switch {
		case !done:
			r.crashDuringSwitch(j)
			h.after(d+r.stepTime(j), func() { r.runJobStep(j, next) })
			return
		case d > 0:
			h.world.countSituation(sawSlowApplyRead)
			h.after(d, func() { r.completeJob(j, next) })
			return
		}
	}
	r.afterFileSyncs(j, func() { r.completeJob(j, next) })
}

// afterFileSyncs calls do when a slow disk has synced a job's file and its directory. It calls do at once if the disk is
// fast or the job writes no file.
func (r *replica) afterFileSyncs(j core.Job, do func()) {
	switch j.(type) {
	case *core.WriteJob, *core.CompactJob, *core.FetchJob:
		if r.host.syncTime > 0 {
			r.host.after(2*r.host.syncTime, do)
			return
		}
	}
	do()
}

// completeJob ends a job after its last step.
func (r *replica) completeJob(j core.Job, next func()) {
	if r.host.countEffect() {
		return
	}
	r.returnJob(j)
	if next != nil {
		next()
	}
}

// returnJob passes a finished job back to the replica.
func (r *replica) returnJob(j core.Job) {
	switch j.(type) {
	case *core.RestoreJob:
		r.pendingRestores--
	case *core.CaptureJob:
		r.captured = true
	}
	r.oracle.observeFinishedJob(r, j)
	if r.host.world.volumes == nil {
		r.oracle.checkRecoverable(r, j)
	}
	r.inputs.Finished = append(r.inputs.Finished, j)
	r.scheduleTurn()
}

// logWriter writes the saves of all groups in batches, like the writer of a real server.
type logWriter struct {
	host     *host
	queue    []queuedSave
	inFlight []queuedSave
	batches  uint64
}

type queuedSave struct {
	replica *replica
	job     *core.SaveJob
}

// truncatesLog reports whether the save overwrites entries that are already on disk.
func (q *queuedSave) truncatesLog() bool {
	blocks := q.job.Update().Blocks
	return len(blocks) > 0 && blocks[0].First() < q.replica.log.durable.next()
}

func (x *logWriter) push(r *replica, j *core.SaveJob) {
	r.savesInFlight++
	if r.savesInFlight == 1 {
		r.saveWaitSince = r.host.localTime()
	}
	x.queue = append(x.queue, queuedSave{r, j})
	if x.inFlight == nil && len(x.queue) == 1 {
		x.host.after(randomDuration(x.host.world.jobRand, x.host.world.plan.StepMax/4), x.gatherBatch)
	}
}

// gatherBatch selects the saves for one call of Save: a random prefix of each group's queue. A batch may contain
// several updates of one group only if all of them have blocks (see PersistentLog.Save). A slow disk gets the longest
// prefix, because it could not keep up otherwise.
func (x *logWriter) gatherBatch() {
	if x.inFlight != nil || len(x.queue) == 0 {
		return
	}
	w := x.host.world
	var call, rest []queuedSave
	var stopped, taken, plain [8]bool // These arrays are indexed by group.
	groups, batched := 0, false
	for _, q := range x.queue {
		g, blocks := q.replica.group, len(q.job.Update().Blocks) > 0
		switch {
		case stopped[g], len(call) > 0 && x.host.syncTime == 0 && chance(w.jobRand, 0.2), taken[g] && (plain[g] || !blocks):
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
	x.queue, x.inFlight, x.batches = rest, call, x.batches+1
	if batched {
		w.countSituation(sawBatchedSave)
	}
	if groups > 1 {
		w.countSituation(sawSharedSave)
	}
	x.host.after(randomDuration(w.jobRand, w.plan.StepMax/4), x.writeBatch)
}

// writeBatch writes the batch, and schedules its completion for the time when the sync ends.
func (x *logWriter) writeBatch() {
	h := x.host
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
			h.saveHungUntil = max(h.saveHungUntil, min(h.world.now+h.truncationHang, startTime+h.world.plan.Trouble))
			h.truncationHang = 0
		}
	}
	d := max(h.diskDelay(randomDuration(h.world.jobRand, 2*h.world.plan.StepMax)), h.saveHungUntil-h.world.now)
	h.world.recordDelay(d, 2*h.world.plan.StepMax)
	h.after(d+h.syncTime, func() { x.completeBatch(err) })
}

func (x *logWriter) completeBatch(err error) {
	h := x.host
	if h.countEffect() {
		return
	}
	if err == nil {
		err = h.store.sync()
	}
	if err == nil {
		for _, q := range x.inFlight {
			q.replica.oracle.recordDurableSave(q.replica, q.job)
		}
	}
	if h.countEffect() {
		return
	}
	done := x.inFlight
	x.inFlight = nil
	for _, q := range done {
		q.replica.savesInFlight--
		q.replica.saveWaitSince = h.localTime()
		q.job.Finish(err)
		q.replica.returnJob(q.job)
	}
	if len(x.queue) > 0 {
		h.after(randomDuration(h.world.jobRand, h.world.plan.StepMax/4), x.gatherBatch)
	}
}
