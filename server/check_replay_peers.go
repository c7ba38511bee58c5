package server

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
)

// peerReplay protects the entries that a new build has executed after the last stored hash. It compares the state with a
// peer that still runs the previous build. That cannot wait for the next automatic check, which may follow the last restart
// of a rollout (design/upgrades.md#replays).
type peerReplay struct {
	r        *replica
	stage    peerStage
	previous uint64     // the previous build
	last     raft.Index // the last entry to compare; until the replica has caught up, the end of its stored log
	replayed raft.Index // the last of them that the previous build may have executed on this server

	askAt    time.Duration
	giveUpAt time.Duration
	differs  raft.Index        // the index of a check in which the previous build had another state
	held     apply.Observation // the latest hash, which is stored only after the comparison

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

// begin starts the comparison if another build has written the record.
func (p *peerReplay) begin(record *wire.ReplayRecord) {
	p.previous, p.last = record.Build, p.r.tail.Next-1
	if n := len(record.Hashes); p.previous == 0 && n > 0 {
		p.previous = record.Hashes[n-1].Build
	}
	if p.previous != 0 && p.previous != p.r.checks.build {
		p.stage = peersCatchingUp
	}
}

func (p *peerReplay) turn(now time.Duration) {
	r := p.r
	switch {
	case !p.isPending():
	case r.replay.rejectsProgram():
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
	switch {
	case p.stage != peersObserving:
	case p.last <= r.replay.agreed:
		p.end(peersNotNeeded)
	case r.checkLeader.isAlone():
		p.end(peersMissing)
	default:
		p.stage, p.askAt = peersAwaited, max(now, r.checks.beginAt())
		p.keepWaiting(p.askAt)
	}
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
	if p.stage == peersNotNeeded || check.Index < p.last {
		return
	}
	agrees, differs := compare.WithBuild(p.previous, own, check.Reports)
	p.differs = 0
	if differs {
		p.differs = check.Index
	}
	awaited := slices.ContainsFunc(voters, func(m raft.Member) bool {
		report := compare.ReportOf(check.Reports, compare.ReplicaOf(m))
		return report == nil || report.Retry || report.HashDeferred
	})
	hasStoppedWaiting := p.stage == peersMissing
	hasAllAnswers := p.stage == peersAwaited && !awaited // A voter that has yet to report its hash may still agree.
	switch {
	case agrees:
		p.end(peersNotNeeded)
	case hasStoppedWaiting || hasAllAnswers:
		p.decide()
	}
}

// decide ends a comparison in which no peer has agreed.
func (p *peerReplay) decide() {
	if p.differs == 0 {
		p.end(peersMissing)
		return
	}
	r := p.r
	r.replay.forget(func(h wire.CheckHash) bool { return h.Build == r.checks.build })
	r.replay.changeFindings(func(f *wire.ReplayRecord) {
		f.Build = p.previous
		f.Difference = wire.ReplayDifference{
			First: r.replay.agreed + 1, Last: p.differs, Build: r.checks.build, PreviousBuild: p.previous,
			Saved: r.snapshots.newestIndex > r.replay.agreed,
		}
	})
	p.end(peersNotNeeded)
}

func (p *peerReplay) end(stage peerStage) {
	if p.stage == stage {
		return
	}
	r, held := p.r, p.held
	p.stage, p.held = stage, apply.Observation{}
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
	isWaiting := p.stage == peersAwaited
	hasUnconfirmedReplay := p.stage == peersMissing && p.replayed > p.r.replay.agreed
	if !isWaiting && !hasUnconfirmedReplay {
		return ""
	}
	return fmt.Sprintf("a new program has executed entries %d to %d, and neither a stored hash nor a server with the previous "+
		"program has confirmed the result", p.r.replay.agreed+1, p.last)
}
