package replica

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// answerHold keeps a leader from acknowledging a command that going back would undo. It withholds each answer until a member that
// still runs the predecessor has reported the same outcome, or a state check has shown the difference to be harmless
// (design/faulty-releases.md#answers).
type answerHold struct {
	r       *Replica
	peers   []previousPeer
	ledTerm raft.Term // the latest term in which this replica has led beside such a peer
	askAt   time.Duration

	answers  []withheldAnswer // sorted by entry
	bytes    int64
	reported []apply.Outcomes // what the peers have sent about the entries that are not answered yet

	dispute        answerDispute
	passed         raft.Index // the answers up to this entry need no further comparison
	suspendedUntil [disputeKinds]time.Duration
	harmless       int // the disputes about a refusal that have passed in this process run
}

type withheldAnswer struct {
	apply.Answer
	executedAt time.Duration
}

// previousPeer is a member that was last seen with the predecessor.
type previousPeer struct {
	member    raft.Member // only ID and Store are set
	askedTerm raft.Term
	next      raft.Index    // it has reported on the entries before this one
	hashingAt time.Duration // when it last reported a running state hash

	// No answer waits for a peer that is behind. It has caught up if it executes the entry target before targetUntil.
	isBehind    bool
	target      raft.Index
	targetUntil time.Duration
}

// An answerDispute is the wait for a state check after an unconfirmed answer. It is zero while no answer waits for a check.
type answerDispute struct {
	entry raft.Index
	kind  disputeKind
	until time.Duration
}

// disputeKind keeps a harmless difference of one kind from hiding the others.
type disputeKind uint8

const (
	disputeResult  disputeKind = iota // both programs have accepted the command
	disputeRefusal                    // only one has
	disputeGap                        // the peer's outcome is lost
	disputeKinds
)

// assumePredecessor prepares a start during a rollout. The replica may lead before any check or report has shown the members' builds.
func (h *answerHold) assumePredecessor() {
	r := h.r
	if !r.replay.awaitsVerdict() && !r.replay.record.Mixed {
		return
	}
	for _, m := range r.withoutWitnesses(r.membership).Members() {
		if !r.isSelf(m) {
			h.noteBuild(raft.Member{ID: m.ID, Store: m.Store}, r.replay.predecessor())
		}
	}
}

// noteBuild records the build of a member. It is zero if that member sends no outcomes.
func (h *answerHold) noteBuild(member raft.Member, build uint64) {
	isPrevious := build != 0 && build == h.r.replay.predecessor() && h.r.guard.outcomes.isPossible()
	switch p := h.find(member); {
	case !isPrevious:
		h.peers = slices.DeleteFunc(h.peers, func(p previousPeer) bool { return p.member == member })
	case p == nil:
		h.peers = append(h.peers, previousPeer{member: member})
	default:
		p.askedTerm = 0 // It may have restarted.
		// Only a leader gets notices, so a follower would otherwise begin its own term with an outdated judgement.
		p.isBehind = p.isBehind && h.r.role == raft.RoleLeader
	}
}

func (h *answerHold) noteGone(member raft.Member) {
	if p := h.find(member); p != nil {
		p.isBehind = true
	}
}

func (h *answerHold) find(member raft.Member) *previousPeer {
	if k := slices.IndexFunc(h.peers, func(p previousPeer) bool { return p.member == member }); k >= 0 {
		return &h.peers[k]
	}
	return nil
}

// awaits reports whether answers wait for a member.
func (h *answerHold) awaits(member raft.Member) bool {
	p := h.find(member)
	return p != nil && !p.isBehind
}

func (h *answerHold) awaitsAnyPeer() bool {
	return slices.ContainsFunc(h.peers, func(p previousPeer) bool { return !p.isBehind })
}

// withholds reports whether the answers of the next apply job must be compared. That gains nothing unless a state check could stop
// this replica.
func (h *answerHold) withholds() bool {
	return (h.awaitsAnyPeer() || h.isDisputed()) && h.r.guard.acceptsProof()
}

func (h *answerHold) isDisputed() bool { return h.dispute.entry != 0 }

// isPending reports whether a caller waits for a comparison, or is about to.
func (h *answerHold) isPending() bool {
	return len(h.answers) > 0 || slices.ContainsFunc(h.r.execution.jobs, (*ApplyJob).withholdsAnswers)
}

// WithheldAnswers returns the number of executed commands whose callers still wait. Only the simulators need it.
func (r *Replica) WithheldAnswers() int { return len(r.guard.answers.answers) }

func (h *answerHold) isFull() bool { return h.bytes > h.r.bounds.unapplied.Max }

// add takes over the answers of a finished apply job.
func (h *answerHold) add(now time.Duration, answers []apply.Answer) {
	slices.SortFunc(answers, func(a, b apply.Answer) int { return cmp.Compare(a.Entry, b.Entry) })
	if len(h.answers) == 0 {
		h.askAt = now + h.r.group.HeartbeatInterval
	}
	for _, answer := range answers {
		h.answers = append(h.answers, withheldAnswer{answer, now})
		h.bytes += proposalSize(answer.Size())
	}
}

func (h *answerHold) receive(m *raft.Message, body []byte) error {
	r := h.r
	var outcomes apply.Outcomes
	if err := wire.DecodeClientValue(body, &outcomes); err != nil {
		return err
	}
	p := h.find(SenderOf(m))
	if p == nil {
		return nil
	}
	p.next = outcomes.Next
	if outcomes.Hashing {
		p.hashingAt = r.now
	}
	switch isInTime := r.now < p.targetUntil; {
	case p.next == 0:
		p.isBehind = true
	case p.next > r.applied, p.next > p.target && isInTime:
		p.isBehind = false
	case !isInTime:
		p.target, p.targetUntil = r.applied, r.now+r.timeoutMin()
	}
	if len(outcomes.Values) > 0 {
		h.reported = append(h.reported, outcomes)
	}
	return nil
}

// update must follow the guard's decision to stop or to hold, because a state check ends a dispute whatever it has found.
func (h *answerHold) update(now time.Duration) {
	r := h.r
	if len(h.peers)+len(h.answers)+len(h.reported) == 0 && !h.isDisputed() {
		return
	}
	h.peers = slices.DeleteFunc(h.peers, func(p previousPeer) bool {
		_, isMember := r.membership.Find(p.member.ID, p.member.Store)
		return !isMember
	})
	if h.isDisputed() {
		h.limitDispute(now)
	}
	h.release(now)
	h.ask(now)
	first := r.applied + 1
	if len(h.answers) > 0 {
		first = min(first, h.answers[0].Entry)
	}
	h.reported = slices.DeleteFunc(h.reported, func(o apply.Outcomes) bool { return o.Next <= first })
}

// limitDispute ends a dispute that no check has decided.
func (h *answerHold) limitDispute(now time.Duration) {
	r, d := h.r, &h.dispute
	if len(r.hashes.running) > 0 { // The peer needs about as long.
		d.until = now + r.checks.usualDuration()
	}
	isOverdue := now >= d.until
	switch {
	case d.kind != disputeRefusal && (isOverdue || !h.awaitsAnyPeer()): // A correct release can cause these.
		h.pass(r.nextToApply - 1)
	case isOverdue: // A retry is compared again.
		h.failAll(errUndecided)
	}
}

var errUndecided = fmt.Errorf("%w: only one of the new and the previous program has refused a command, and no state check has "+
	"compared their states since; run `oarlock verify`", wire.ErrUnknown)

// ask subscribes to the peers' outcomes. Any notice may be lost, so it repeats its requests: soon while answers wait, and otherwise
// only to the peers that are behind, in turns that the leader has anyway.
func (h *answerHold) ask(now time.Duration) {
	r := h.r
	leads, isWaiting, isDue := r.role == raft.RoleLeader, len(h.answers) > 0, now >= h.askAt
	if leads {
		h.ledTerm = r.term
	}
	for i := range h.peers {
		p := &h.peers[i]
		isUnasked, mayHaveCaughtUp := leads && p.askedTerm != r.term, leads && p.isBehind
		repeats := isDue && (isWaiting || mayHaveCaughtUp)
		if isUnasked || repeats {
			p.askedTerm = h.ledTerm
			r.sendNotice(p.member, topicOutcomeRequest, outcomeRequest{Build: r.replay.predecessor(), Term: h.ledTerm})
		}
	}
	switch {
	case !isDue:
	case !isWaiting:
		h.askAt = now + r.timeoutMin()
	default:
		h.askAt = now + r.group.HeartbeatInterval
		if h.isDisputed() {
			r.checks.askLeader(&wire.CheckWanted{Disputed: h.dispute.entry})
		}
	}
}

// release sends the oldest answers, up to the first that must still wait.
func (h *answerHold) release(now time.Duration) {
	n := 0
	for ; n < len(h.answers) && !h.isDisputed() && !h.r.guard.isHolding; n++ {
		answer := &h.answers[n]
		if !h.judge(now, answer) {
			break
		}
		h.bytes -= proposalSize(answer.Size())
		h.r.sendAnswer(&answer.Answer)
	}
	clear(h.answers[:n])
	if h.answers = h.answers[n:]; len(h.answers) == 0 {
		h.answers = nil
	}
}

// judge reports whether an answer may be sent now. It begins a dispute if only a state check can decide that.
func (h *answerHold) judge(now time.Duration, answer *withheldAnswer) (maySend bool) {
	if answer.Entry <= h.passed || !h.r.guard.acceptsProof() {
		return true
	}
	var kind disputeKind
	theirs := h.reportedOutcome(answer.Entry)
	isReported, oneHasRefused := theirs != apply.OutcomeUnknown, theirs == apply.OutcomeRefused || answer.Outcome == apply.OutcomeRefused
	switch {
	case theirs == answer.Outcome:
		return true
	case isReported && oneHasRefused:
		kind = disputeRefusal
	case isReported:
		kind = disputeResult
	case h.waitsForPeer(now, answer):
		return false
	case !h.awaitsAnyPeer():
		return true
	default:
		kind = disputeGap
	}
	if now < h.suspendedUntil[kind] {
		return true
	}
	h.dispute, h.askAt = answerDispute{answer.Entry, kind, now + h.r.checks.usualDuration()}, now
	return false
}

func (h *answerHold) reportedOutcome(entry raft.Index) apply.Outcome {
	for i := range h.reported {
		if outcome := h.reported[i].At(entry); outcome != apply.OutcomeUnknown {
			return outcome
		}
	}
	return apply.OutcomeUnknown
}

// waitsForPeer reports whether a peer may still report on an answer. It gives up on the peers that have had their time: a minority
// that is down or slow must not stop the writes.
func (h *answerHold) waitsForPeer(now time.Duration, answer *withheldAnswer) (waits bool) {
	for i := range h.peers {
		if p := &h.peers[i]; !p.isBehind && p.next <= answer.Entry {
			// A hash does not make a peer slow: a former leader may have asked for it.
			excusedUntil := min(p.hashingAt, answer.executedAt+h.r.checks.usualDuration())
			p.isBehind = now >= max(answer.executedAt, excusedUntil)+h.r.lag.limit()
			waits = waits || !p.isBehind
		}
	}
	return waits
}

// conclude learns the members' builds from a check, and ends the dispute if the check has decided it.
func (h *answerHold) conclude(check *wire.CheckRequest, own *wire.CheckReport, members raft.Membership) {
	for i := range check.Reports {
		// A peer without a plain hash may send no outcomes, so the leader must not wait for them.
		if peer := &check.Reports[i]; peer.PlainHash != 0 && peer.Replica != own.Replica {
			h.noteBuild(raft.Member{ID: peer.Replica.Server, Store: peer.Replica.Store}, peer.Build)
		}
	}
	if len(h.peers) == 0 && !h.isDisputed() {
		return
	}
	if compare.WithPredecessor(own, check.Reports).Agrees || !lacksHash(check, members.Members()) {
		h.pass(check.Index)
	}
}

// pass ends the comparison of the entries up to index. If that ends a dispute, it keeps the checks for that kind within the time budget
// for hashes.
func (h *answerHold) pass(index raft.Index) {
	r := h.r
	h.passed = max(h.passed, index)
	if !h.isDisputed() || index < h.dispute.entry {
		return
	}
	pause := r.hashes.pause(hashForCheck)
	switch h.dispute.kind {
	case disputeResult: // With a dropped field, every result of a correct release differs.
		pause = max(pause, suspensionIntervals*r.group.CheckInterval, r.checks.cycle())
	case disputeRefusal: // A correct release rarely causes these, and the next one may change the state.
		h.harmless++
		if h.harmless < exactHoldsMax {
			pause = 0
		}
	}
	h.suspendedUntil[h.dispute.kind] = r.now + pause
	h.dispute = answerDispute{}
}

// failAll fails the withheld answers, also those of running jobs. A client with a session gets its answer from the next leader.
func (h *answerHold) failAll(why error) {
	answers := h.answers
	h.answers, h.bytes, h.dispute = nil, 0, answerDispute{}
	for i := range answers {
		h.r.answer(answers[i].Waiter, nil, why)
	}
	for _, j := range h.r.execution.jobs {
		if j.withholdsAnswers() {
			j.failCalls(h.r, why)
		}
	}
}

func (h *answerHold) deadline() time.Duration {
	if len(h.answers) == 0 {
		return raft.Never
	}
	return h.askAt
}
