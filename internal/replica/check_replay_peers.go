package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// peerReplay protects the entries that a new build has executed after the last stored hash. It compares the state with a
// peer that still runs the previous build. That cannot wait for the next automatic check, which may follow the last restart
// of a rollout (design/upgrades.md#replays). Later checks reopen the comparison if they show proof of a difference.
type peerReplay struct {
	r        *Replica
	stage    peerStage
	previous uint64     // the last accepted build when this process started
	last     raft.Index // the last entry to compare; until the replica has caught up, the end of its stored log
	replayed raft.Index // the last of them that the previous build may have executed on this server

	confirmed raft.Index // the last entry after which the state is known to be that of an earlier build
	isProven  bool       // the difference at differs is proof, unless a peer that has yet to report agrees

	awaitedAt time.Duration // when the stage peersAwaited began
	askAt     time.Duration
	giveUpAt  time.Duration
	differs   raft.Index        // the index of a check in which the previous build had another state
	held      apply.Observation // the latest hash, which is stored only after the comparison

	// checkBegan outlasts the list of recent checks. Each further request would extend the wait of all replicas, without an end.
	checkBegan bool
}

type peerStage uint8

const (
	peersNotNeeded peerStage = iota
	peersCatchingUp
	peersObserving // a job finds out whether any entry has reached the state machine
	peersAwaited
	peersMissing // nothing waits any more, but a later check may still compare the entries
)

// peerWaitTimeouts is the number of election timeouts for which the replica waits while no requested check runs.
const peerWaitTimeouts = 5

func (p *peerReplay) isPending() bool { return p.stage != peersNotNeeded && p.stage != peersMissing }

// begin starts the comparison if an earlier build has written the record.
func (p *peerReplay) begin(restored raft.Index) {
	p.previous, p.last = p.r.replay.acceptedBuild(), p.r.tail.Next-1
	p.confirmed = p.r.replay.record.Inherited
	if p.r.replay.isEarlierBuild(p.previous) {
		p.stage, p.confirmed = peersCatchingUp, restored
		p.r.replay.inherit(restored)
		p.r.replay.assumeMixed()
	}
}

func (p *peerReplay) turn(now time.Duration) {
	r := p.r
	switch {
	case !p.isPending():
	case r.replay.stopsReplica(), r.replay.rejectsProgram() && !p.isProven:
		p.end(peersNotNeeded)
	case p.stage == peersCatchingUp:
		if p.hasCaughtUp() {
			p.stage = peersObserving
			r.hashes.addObserveJob(false, hashOnRequest, p.finishObserving)
		}
	case now >= p.deadline():
		p.ask(now)
	}
}

// hasCaughtUp reports whether the replay is over, and all stored hashes have been compared.
func (p *peerReplay) hasCaughtUp() bool {
	r := p.r
	if r.leader == 0 || !r.hasState() {
		return false
	}
	hasComparedHashes := len(r.replay.pending) == 0
	replayEnd := min(p.last, r.tail.Next-1) // A leader may have removed the end of the stored log.
	return hasComparedHashes && r.applied >= max(r.lag.catchUpTo, replayEnd)
}

func (p *peerReplay) deadline() time.Duration {
	if p.stage != peersAwaited {
		return raft.Never
	}
	return p.askAt
}

func (p *peerReplay) finishObserving(now time.Duration, o apply.Observation) {
	r := p.r
	p.last, p.replayed = o.LastExecution, o.LastReplayed
	// A peer may have stopped with this build, which only a check shows.
	knowsOfDifference := slices.ContainsFunc(r.quarantine.differences, func(d wire.Difference) bool { return d.AcrossBuilds })
	switch {
	case p.stage != peersObserving:
	case p.last <= r.replay.agreed && !knowsOfDifference:
		p.end(peersNotNeeded)
	case r.checkLeader.isAlone():
		p.end(peersMissing)
	default:
		p.await(max(now, r.checks.beginAt()))
	}
}

// await begins the wait for the peers, which asks for a check at the given time.
func (p *peerReplay) await(from time.Duration) {
	p.stage, p.awaitedAt, p.askAt = peersAwaited, from, from
	p.keepWaiting(from)
}

// keepWaiting postpones the end of the wait, because a check is under way.
func (p *peerReplay) keepWaiting(now time.Duration) {
	p.giveUpAt = max(p.giveUpAt, now+peerWaitTimeouts*p.r.timeoutMax())
}

// ask asks the leader for a check, until one has begun or the time is up.
func (p *peerReplay) ask(now time.Duration) {
	r := p.r
	p.askAt = now + r.timeoutMax()
	isWanted := func(own *ownCheck) bool { return own.request.Action != "" && own.request.Index >= p.last }
	p.checkBegan = p.checkBegan || slices.ContainsFunc(r.checks.own, isWanted)
	switch {
	case r.checkLeader.hasOpenWork() || len(r.hashes.running) > 0:
		p.keepWaiting(now)
	case now >= p.giveUpAt:
		p.decide()
	case !p.checkBegan:
		r.checks.askForCheckNow()
	}
}

// conclude looks for the previous build among the reports of a check. One such peer that agrees is enough, because
// another may have diverged for its own reasons.
func (p *peerReplay) conclude(check *wire.CheckRequest, own *wire.CheckReport, voters []raft.Member) {
	r := p.r
	if !r.replay.enabled || own.Predecessor == 0 || r.replay.stopsReplica() {
		return
	}
	v := compare.WithPredecessor(own, check.Reports)
	v.Proven = v.Proven && r.guard.acceptsProof()
	if v.HasPeer {
		r.replay.setMixed(true)
	}
	if v.Agrees {
		p.confirmed = max(p.confirmed, check.Index)
	}
	if v.OnlyEncoded {
		r.guard.reportEncodedValues()
	}
	if peer := compare.RejectedBy(own, check.Reports); peer != nil && !v.Proven && p.followsRejection(peer) {
		p.reject(wire.ReplayDifference{Last: check.Index, Proven: true, FoundBy: peer.Replica.Server})
		return
	}
	if !v.HasPeer && !lacksHash(check, voters) { // Not earlier: the last server of the rollout may have found the proof.
		r.replay.setMixed(false)
	}
	if !v.Proven && r.replay.heir.conclude(check, own, voters) {
		return
	}
	if v.Proven && p.stage != peersAwaited {
		p.last, p.checkBegan = check.Index, false
		p.await(r.now)
	}
	if p.stage != peersNotNeeded && check.Index >= p.last {
		p.applyVerdict(v, check, voters)
	}
}

// followsRejection reports whether a peer that has stopped with this build stops this replica too. That must not end the
// service of a cluster that already runs the build everywhere, unless this replica has executed the entries in question.
func (p *peerReplay) followsRejection(peer *wire.CheckReport) bool {
	isInRollout := !p.r.guard.hasServed || p.r.replay.record.Mixed
	sharesEntries := peer.IsHeir && peer.Confirmed >= p.confirmed
	return (isInRollout || sharesEntries) && p.r.guard.acceptsProof()
}

func (p *peerReplay) applyVerdict(v compare.BuildVerdict, check *wire.CheckRequest, voters []raft.Member) {
	switch {
	case v.Differs:
		p.differs, p.isProven = check.Index, v.Proven
	case v.HasPeer || !p.isProven: // Proof outlasts the peer, which may be the next to get this build.
		p.differs, p.isProven = 0, false
	}
	hasStoppedWaiting := p.stage == peersMissing
	hasAllAnswers := p.stage == peersAwaited && !lacksHash(check, voters) // A voter that has yet to report its hash may still agree.
	switch {
	case v.Agrees:
		p.end(peersNotNeeded)
	case hasStoppedWaiting || hasAllAnswers:
		p.decide()
	}
}

// lacksHash reports whether a voter has not reported its hash in a check, but may do so in another.
func lacksHash(check *wire.CheckRequest, voters []raft.Member) bool {
	return slices.ContainsFunc(voters, func(m raft.Member) bool {
		report := compare.ReportOf(check.Reports, compare.ReplicaOf(m))
		return report == nil || report.Retry || report.HashDeferred
	})
}

// decide ends a comparison in which no peer has agreed.
func (p *peerReplay) decide() {
	if p.differs == 0 {
		p.end(peersMissing)
		return
	}
	p.reject(wire.ReplayDifference{Last: p.differs, Proven: p.isProven})
}

// reject completes and records a difference from the predecessor.
func (p *peerReplay) reject(d wire.ReplayDifference) {
	r := p.r
	d.First, d.PreviousBuild, d.Saved = min(p.confirmed+1, d.Last), r.replay.predecessor(), r.snapshots.newestIndex > p.confirmed
	r.replay.rejectProgram(d)
	p.end(peersNotNeeded)
}

// mayYetDiffer reports whether a peer may still show that the executed entries were wrong.
func (p *peerReplay) mayYetDiffer() bool {
	r := p.r
	mayBeCompared := r.replay.record.Mixed && !r.checkLeader.isAlone()
	return mayBeCompared && r.applied > p.confirmed
}

func (p *peerReplay) end(stage peerStage) {
	if p.stage == stage {
		return
	}
	r, held := p.r, p.held
	p.stage, p.held = stage, apply.Observation{}
	p.differs, p.isProven = 0, false
	r.replay.add(r.now, held)
	note := p.unchecked()
	if note != "" && r.group.ID != raft.DefaultGroup {
		note = "a new program has executed entries of further groups that were not compared with the previous program; " +
			"`oarlock verify` names them"
	}
	if note != "" {
		note += "; " + dismissAdvice
	}
	r.checks.reportNote("replay", note)
}

// unchecked names the entries that no peer has confirmed, or returns "". Entries that are new to this server need no
// confirmation once the wait is over: any server that has executed them with the previous build compares them itself.
func (p *peerReplay) unchecked() string {
	isWaiting := p.stage == peersAwaited && p.last > p.r.replay.agreed
	hasUnconfirmedReplay := p.stage == peersMissing && p.replayed > p.r.replay.agreed
	if !isWaiting && !hasUnconfirmedReplay {
		return ""
	}
	return fmt.Sprintf("a new program has executed entries %d to %d, and neither a stored hash nor a server with the previous "+
		"program has confirmed the result", p.r.replay.agreed+1, p.last)
}
