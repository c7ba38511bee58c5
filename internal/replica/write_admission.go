package replica

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// admission holds a leader's proposals that cannot be appended yet, because the state machine must check them first, or
// the version under which they will run is not settled. Proposals move from waiting to checking to ready. Meanwhile they
// count as uncommitted, so that the inbox refuses further proposals at the limit.
type admission struct {
	basePart
	waiting    []proposal
	checking   []proposal // the proposals that the current admitJob checks
	ready      Inputs     // admitted proposals; only the proposal fields are used
	readyBytes int64

	newCommands newCommands // rejected so far, but about to become active

	job              *admitJob     // the job in the apply queue, or nil
	idleJob          *admitJob     // a finished job, for reuse
	waits, hasWaited bool          // whether ready is held back until job ends, and whether it was held back before
	probeAt          time.Duration // when probeBlockedJob treats the job as blocked; zero if there is no job, or afterwards
	nextRejectionAt  time.Duration // noteRejection does nothing before this time
}

// hasAdmitted reports whether any proposals have passed or are undergoing the admission check, and are not appended yet.
func (a *admission) hasAdmitted() bool { return a.job != nil || len(a.ready.proposals) > 0 }

// isIdle reports whether no proposal is on its way to the log.
func (a *admission) isIdle() bool { return len(a.waiting) == 0 && !a.hasAdmitted() }

func (a *admission) isEmpty() bool { return a.isIdle() && len(a.newCommands) == 0 }

// admitJob asks the state machine to check commands. The job uses copies of the commands: if leadership ends, their
// callers are answered while the job may still be running.
type admitJob struct {
	jobResult
	applier  *apply.Applier
	buffer   []byte
	commands []wire.Command
	refusals []error
	peers    [][]string // see apply.PeerWatcher
}

// Lane implements Job.
func (j *admitJob) Lane() Lane { return LaneApply }

// Step implements Job.
func (j *admitJob) Step() (done bool) {
	j.applier.SetPeerSchemas(j.peers)
	j.err = j.applier.Admit(j.commands, j.refusals)
	return true
}

func (j *admitJob) finish(r *Replica, _ time.Duration) { r.admission.finishJob(j) }

// takeProposals handles the proposals of a turn, and those that earlier turns have kept back.
func (a *admission) takeProposals(now time.Duration, in *Inputs) {
	r := a.r
	r.quarantine.refuseProposals(in)
	r.refuseProposalsWithoutState(in)
	a.reviewNewCommands(now)
	blocked := a.isBlocked()
	needsAdmission := r.applier.Admits() || blocked
	hasEarlier := len(a.waiting) > 0 || len(a.ready.proposals) > 0 // New proposals must not overtake these.
	direct := !needsAdmission && !hasEarlier && !r.upgrades.lacksActiveVersion()
	if r.node.Role() != raft.RoleLeader || direct {
		r.proposals.appendOrHold(now, in)
		return
	}
	a.ready.firstProposalAt = cmp.Or(a.ready.firstProposalAt, in.firstProposalAt)
	for in.proposalsHandled < len(in.proposals) {
		if p, ok := r.proposals.keep(in); ok {
			a.waiting = append(a.waiting, p)
		}
	}
	if !blocked && a.job == nil && len(a.waiting) > 0 {
		a.startJob(now)
	}
	a.probeBlockedJob(now)
	a.ready.mayHold, a.ready.maySplit = in.mayHold && a.readyBytes < heldProposalBytesMax, in.maySplit
	if a.waitsForJob(now) {
		return
	}
	r.proposals.addKeptBytes(-a.readyBytes)
	r.proposals.appendOrHold(now, &a.ready)
	a.ready.proposals, a.ready.proposalsHandled, a.readyBytes = slices.Delete(a.ready.proposals, 0, a.ready.proposalsHandled), 0, 0
	for i := range a.ready.proposals {
		a.readyBytes += proposalSize(len(a.ready.proposals[i].Command))
	}
	r.proposals.addKeptBytes(a.readyBytes)
	if a.isIdle() {
		a.ready.firstProposalAt = 0
	} else if len(r.proposals.builtBlocks) > 0 {
		a.ready.firstProposalAt = now // approximate: the arrival times of the remaining proposals are unknown
	}
}

// isBlocked reports whether proposals must wait, because the rules or the state that would give their results are not settled.
// They also wait while too many earlier results are withheld.
func (a *admission) isBlocked() bool {
	return a.r.upgrades.awaitsRules() || a.r.applier.Hold() != nil || a.r.answers.isFull()
}

// waitsForJob reports whether to delay the admitted proposals until the running admitJob ends, so that its proposals
// join the same batch. A small batch waits for new commands from the previous batch's callers
// (design/server.md#batching), and the job may be checking just those commands. A batch waits for at most one job.
func (a *admission) waitsForJob(now time.Duration) bool {
	if !a.mayWaitForJob(now) {
		a.waits, a.hasWaited = false, false
		return false
	}
	a.waits = a.waits || !a.hasWaited
	a.hasWaited = a.waits
	return a.waits
}

// mayWaitForJob reports whether admitted proposals could still grow into a larger batch with those of a running admitJob.
func (a *admission) mayWaitForJob(now time.Duration) bool {
	r := a.r
	switch {
	case a.job == nil || len(a.ready.proposals) == 0:
		return false // There are no two parts to join.
	case !a.ready.mayHold || r.proposals.resumeParked:
		return false // This turn must append its proposals.
	case now >= r.batching.holdUntil:
		return false // The wait for the previous batch's callers is over.
	}
	return !r.Holds() // The wait for the job begins only when the previous batch no longer holds the proposals.
}

// startJob passes the waiting proposals to the state machine's admission check. If there is no such check, it admits them
// directly.
func (a *admission) startJob(now time.Duration) {
	r := a.r
	if r.upgrades.lacksActiveVersion() {
		a.failAsNotReady("has no version that every member implements")
		return
	}
	if r.upgrades.expectsFirstSchema() {
		a.failAsNotReady("waits for its first schema, which its tables need")
		return
	}
	size, count := 0, 0
	for ; count < len(a.waiting); count++ {
		// One job checks about as much as one turn can append. Without an admission check, there is no job to limit.
		if size >= turnBytesMax && r.applier.Admits() {
			break
		}
		size += len(a.waiting[count].Command)
	}
	a.checking, a.waiting = append(a.checking, a.waiting[:count]...), slices.Delete(a.waiting, 0, count)
	if !r.applier.Admits() || !slices.ContainsFunc(a.checking, func(p proposal) bool { return p.Kind == raft.KindCommand }) {
		a.sortChecked(nil)
		return
	}
	j := a.idleJob
	a.idleJob = nil
	if j == nil {
		j = &admitJob{applier: r.applier}
	}
	j.buffer, j.commands = slices.Grow(j.buffer[:0], size), j.commands[:0]
	for i := range a.checking {
		if c := commandOf(&a.checking[i]); a.checking[i].Kind == raft.KindCommand {
			start := len(j.buffer)
			j.buffer = append(j.buffer, c.Command...)
			c.Command = j.buffer[start:len(j.buffer):len(j.buffer)]
			j.commands = append(j.commands, c)
		}
	}
	j.refusals = append(j.refusals[:0], make([]error, len(j.commands))...)
	j.peers = r.upgrades.appendPeerSchemas(j.peers[:0])
	a.job, a.probeAt = j, now+r.group.ElectionTimeoutMin
	r.addJob(j)
}

// failAsNotReady fails all proposals with an error that clients retry, and that names the members that the group waits for.
func (a *admission) failAsNotReady(cause string) {
	r := a.r
	programs, _ := r.upgrades.memberPrograms()
	a.failAll(fmt.Errorf("%w: group %d %s: %s", wire.ErrNotReady, r.group.ID, cause, describeBlockers(upgradeBlockers(r.applier.Rules(), programs))))
}

func (a *admission) finishJob(j *admitJob) {
	a.r.fail(j.err)
	if a.r.stopErr != nil || a.job != j {
		return // the job's proposals have been failed, or will be
	}
	a.job, a.probeAt, a.waits = nil, 0, false
	a.sortChecked(j.refusals)
	if cap(j.buffer) <= heldProposalBytesMax {
		a.idleJob = j
	}
}

// sortChecked empties a.checking: it moves the admitted proposals to a.ready, and fails the others unless they are new
// commands. refusals has one result for each command, in order. A nil slice admits everything.
func (a *admission) sortChecked(refusals []error) {
	for _, p := range a.checking {
		var refusal error
		if p.Kind == raft.KindCommand && len(refusals) > 0 {
			refusal, refusals = refusals[0], refusals[1:]
		}
		a.noteFloor(&p)
		switch {
		case refusal == nil:
			a.ready.proposals, a.readyBytes = append(a.ready.proposals, p), a.readyBytes+proposalSize(len(p.Command))
		case a.isNewCommand(refusal):
			a.newCommands = append(a.newCommands, newCommand{p, refusal}) // reviewNewCommands decides in this turn.
		default:
			a.reject(p, refusal)
		}
	}
	clear(a.checking)
	a.checking = a.checking[:0]
}

func (a *admission) reject(p proposal, why error) {
	a.r.proposals.addKeptBytes(-proposalSize(len(p.Command)))
	a.noteRejection(why)
	a.r.answer(p.done, nil, why)
}

// probeBlockedJob appends an empty entry if the state machine has not finished an admission in time. A machine
// counts as hung only while a committed entry waits for it. Without the entry, a blocked Admit or Query would stop all
// commands, and the leader would neither report that nor transfer leadership.
func (a *admission) probeBlockedJob(now time.Duration) {
	if a.probeAt != 0 && now >= a.probeAt {
		a.probeAt = 0
		if _, err := a.r.node.Propose(now, raft.KindNoOp, 1, raft.BlockHeaderSize+entrySize(0)); err != nil {
			a.probeAt = now + a.r.group.ElectionTimeoutMin
		}
	}
}

// deadline returns when takeProposals must run again without any input.
func (a *admission) deadline() time.Duration {
	r := a.r
	switch {
	case len(a.ready.proposals) > 0 && !a.holdsReady():
		return r.now
	case len(a.waiting) > 0 && a.job == nil && !a.isBlocked():
		return r.now
	case a.probeAt != 0:
		return min(a.probeAt, a.newCommands.deadline())
	}
	return a.newCommands.deadline()
}

// holdsReady reports whether the admitted proposals keep waiting for a larger batch.
func (a *admission) holdsReady() bool {
	isHeld := a.r.Holds() || a.waits
	return isHeld && a.readyBytes < heldProposalBytesMax
}

// failAll fails all proposals that wait for admission. None of them has been appended.
func (a *admission) failAll(why error) {
	all := slices.Concat(a.ready.proposals[a.ready.proposalsHandled:], a.newCommands.proposals(), a.checking, a.waiting)
	*a = admission{basePart: a.basePart}
	for _, p := range all {
		a.r.proposals.addKeptBytes(-proposalSize(len(p.Command)))
		a.r.answer(p.done, nil, why)
	}
}

func (a *admission) hasOpenWork() bool { return len(a.waiting)+len(a.checking)+len(a.newCommands) > 0 }

func (a *admission) releaseMemory() {
	ReleaseBuffer(&a.waiting)
	ReleaseBuffer(&a.checking)
	a.ready.releaseBuffers()
	a.idleJob = nil
}

func (a *admission) stop(why error) { a.failAll(why) }
