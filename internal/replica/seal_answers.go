package replica

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/seal"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// answerHold keeps a leader from giving an answer that a seal would undo. It withholds each answer until enough members have
// reported the same outcome, or a seal covers it (design/upgrades.md#answers).
type answerHold struct {
	basePart
	peers   []outcomePeer
	first   firstCalls
	ledTerm raft.Term // the latest term in which this replica has led
	askAt   time.Duration

	answers []withheldAnswer // sorted by entry
	bytes   int64

	dispute      disputeKind // why the oldest answer waits for a seal
	passed       raft.Index  // the answers up to this entry need no further comparison
	gaveUpIn     raft.Term   // the term in which an answer has got no seal; zero once one has come
	lenientUntil [disputeKinds]time.Duration
}

type withheldAnswer struct {
	apply.Answer
	executedAt time.Duration
	isSure     bool
}

// outcomePeer is another member.
type outcomePeer struct {
	member    raft.Member // only ID and Store are set
	build     uint64      // zero if it is unknown, or passes no seals
	goneAt    time.Duration
	wanted    raft.Index // it waits for a seal at this entry or later
	askedTerm raft.Term  // zero unless it was asked for its outcomes

	reported  []apply.Outcomes // about the entries that are not answered yet
	next      raft.Index       // it has reported on the entries before this one
	isSure    bool             // in its latest notice
	hashingAt time.Duration    // when it last reported a running state hash

	// No answer waits for a peer that is behind. It has caught up if it executes the entry target before targetUntil.
	isBehind    bool
	target      raft.Index
	targetUntil time.Duration
}

// disputeKind keeps a harmless difference of one kind from hiding the others. A higher value is worse.
type disputeKind uint8

const (
	disputeNone    disputeKind = iota
	disputeCaution             // the group answers only sealed commands
	disputeUnsure              // no replica in reach is sure
	disputeGap                 // a peer's outcome is lost
	disputeResult              // a peer has another successful result
	disputeRefusal             // only one of the two has refused the command
	disputeKinds
)

// isPossible reports whether a seal could stop a replica of this group.
func (h *answerHold) isPossible() bool {
	r := h.r
	return r.inspection.isLayer && r.seals.enabled && r.seals.isInLog()
}

func (h *answerHold) find(m raft.Member) *outcomePeer {
	if k := slices.IndexFunc(h.peers, func(p outcomePeer) bool { return p.member.ID == m.ID && p.member.Store == m.Store }); k >= 0 {
		return &h.peers[k]
	}
	return nil
}

// updateMembers must follow each change of the membership.
func (h *answerHold) updateMembers() {
	r := h.r
	var peers []outcomePeer
	for _, m := range r.membership.Members() {
		if p := h.find(m); p != nil {
			peers = append(peers, *p)
		} else if !r.isSelf(m) && r.seals.canSeal() {
			peers = append(peers, outcomePeer{member: raft.Member{ID: m.ID, Store: m.Store}})
		}
	}
	h.peers = peers
}

func (h *answerHold) load(*raft.State) error {
	h.updateMembers()
	return nil
}

// noteBuild records the build in a member's report of its program.
func (h *answerHold) noteBuild(m raft.Member, build uint64) {
	if p := h.find(m); p != nil {
		p.build, p.askedTerm, p.goneAt = build, 0, 0 // It may have restarted.
		// Only a leader gets notices, so a follower would otherwise begin its own term with an outdated judgement.
		p.isBehind = p.isBehind && h.ledTerm == h.r.node.Term()
	}
}

// noteCheck tells a follower the members' builds. Only a leader gets their reports of programs, which are newer.
func (h *answerHold) noteCheck(reports []wire.CheckReport) {
	for i := range reports {
		p := h.find(raft.Member{ID: reports[i].Replica.Server, Store: reports[i].Replica.Store})
		if p != nil && reports[i].Hashed && h.r.role != raft.RoleLeader {
			p.build = reports[i].Build
		}
	}
}

func (h *answerHold) buildOf(m raft.Member) uint64 {
	if p := h.find(m); p != nil {
		return p.build
	}
	return 0
}

func (h *answerHold) noteSealed() { h.gaveUpIn = 0 }

func (h *answerHold) noteGone(m raft.Member) {
	if p := h.find(m); p != nil {
		p.isBehind, p.goneAt = true, h.r.now
	}
}

// isInReach reports whether a member answers this leader, or has not had the time to.
func (h *answerHold) isInReach(m raft.Member) bool {
	r := h.r
	var heardAt time.Duration
	if program := r.upgrades.findProgram(m.ID, m.Store); program != nil {
		heardAt = program.lastAt
	}
	p := h.find(m)
	isGone := p != nil && p.goneAt != 0 && p.goneAt >= heardAt && r.now-p.goneAt < 2*r.timeoutMax()
	return !isGone && r.now-max(heardAt, r.upgrades.leader.electedAt) <= r.timeoutMax()
}

func (h *answerHold) noteWanted(m raft.Member, wanted *wire.CheckWanted) {
	if p := h.find(m); p != nil && wanted.Seal != 0 {
		p.wanted = wanted.Seal
	}
}

// isBehind reports whether no answer waits for a member, and it asks for no seal. One that closes does both.
func (h *answerHold) isBehind(m raft.Member) bool {
	p := h.find(m)
	return p != nil && p.askedTerm != 0 && p.isBehind && p.wanted <= h.r.seals.own.Sealed
}

// awaits reports whether answers wait for a member.
func (h *answerHold) awaits(m raft.Member) bool {
	p := h.find(m)
	return p != nil && p.askedTerm != 0 && !p.isBehind
}

// countBuilds returns 1 if all members have the trusted build, 2 if they have one other, and otherwise 3.
func (h *answerHold) countBuilds() int {
	own := h.r.checks.build
	trusted, other := cmp.Or(h.r.seals.own.Trusted, own), own
	for i := range h.peers {
		switch build := h.peers[i].build; {
		case build == 0 || build == trusted || build == other:
		case other == trusted:
			other = build
		default:
			return 3
		}
	}
	if other == trusted {
		return 1
	}
	return 2
}

func (h *answerHold) isMixed() bool { return h.countBuilds() > 1 }

// compares reports whether the next answers must be compared. A replica in doubt can get no seal.
func (h *answerHold) compares() bool {
	r := h.r
	if !h.isPossible() {
		return false
	}
	hasReason := len(h.first.pending) > 0 || !r.seals.own.IsSure() || h.isMixed()
	return hasReason && r.findings.listed == nil && !r.findings.hasFinding()
}

// noteCommands follows the append of a block of commands.
func (h *answerHold) noteCommands(first raft.Index, ps []proposal) {
	if len(h.peers) > 0 && h.isPossible() {
		for i := range ps {
			h.first.note(first+raft.Index(i), ps[i].Command)
		}
	}
}

// holdsCallers reports whether a state that is not sure must serve nobody until a seal.
func (h *answerHold) holdsCallers() bool { return h.dispute > disputeCaution }

// mayGiveUp reports whether an answer waits for a seal, and would be sent without one.
func (h *answerHold) mayGiveUp() bool { return h.dispute != disputeNone && h.dispute != disputeRefusal }

// isPending reports whether a caller waits for a comparison, or is about to.
func (h *answerHold) isPending() bool {
	return len(h.answers) > 0 || slices.ContainsFunc(h.r.execution.jobs, (*ApplyJob).withholdsAnswers)
}

func (h *answerHold) hasOpenWork() bool { return h.isPending() }

func (h *answerHold) stop(why error) { h.failAll(apply.UnknownError(why)) }

// WithheldAnswers returns the number of executed commands whose callers still wait. Only the simulators need it.
func (r *Replica) WithheldAnswers() int { return len(r.answers.answers) }

func (h *answerHold) isFull() bool { return h.bytes > h.r.bounds.unapplied.Max }

// applyLimit lowers the end of the next apply job, so that its outcomes fit into a notice.
func (h *answerHold) applyLimit(limit raft.Index) raft.Index {
	if h.r.outcomes.isAsked() || h.r.inflight.hasWaiters() && h.compares() {
		return min(limit, h.r.nextToApply+outcomesMax)
	}
	return limit
}

// newRecording returns what a batch must record for the comparison of answers, or nil.
func (h *answerHold) newRecording(batch *apply.Batch) *apply.Recording {
	withholds := len(batch.Waiters) > 0 && (h.compares() || h.dispute != disputeNone)
	if !withholds && !h.r.outcomes.isAsked() {
		return nil
	}
	return apply.NewRecording(batch.From, batch.To, withholds)
}

// add takes over the answers of a finished apply job.
func (h *answerHold) add(now time.Duration, recording *apply.Recording) {
	slices.SortFunc(recording.Withheld, func(a, b apply.Answer) int { return cmp.Compare(a.Entry, b.Entry) })
	if len(h.answers) == 0 {
		h.askAt = now + h.r.group.HeartbeatInterval
	}
	for _, answer := range recording.Withheld {
		h.answers = append(h.answers, withheldAnswer{answer, now, recording.IsSure})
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
	if p == nil || !r.seals.isInLog() { // A server of 0.11.0 would answer each cancellation with another notice.
		return nil
	}
	p.next, p.isSure, p.askedTerm = outcomes.Next, outcomes.IsSure, max(p.askedTerm, 1) // A cancellation may have been lost.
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
		p.reported = append(p.reported, outcomes)
	}
	return nil
}

// turn must precede that of the seals, which asks for those that the answers need.
func (h *answerHold) turn(now time.Duration) {
	r := h.r
	if !r.seals.enabled || !r.inspection.isLayer {
		return
	}
	h.release(now)
	first := r.applied + 1
	if len(h.answers) > 0 {
		first = min(first, h.answers[0].Entry)
	}
	h.first.dropBefore(first)
	if r.role != raft.RoleLeader && !r.inflight.hasWaiters() && !h.isPending() {
		h.first.pending = nil
	}
	for i := range h.peers {
		if p := &h.peers[i]; len(p.reported) > 0 {
			p.reported = slices.DeleteFunc(p.reported, func(o apply.Outcomes) bool { return o.Next <= first })
		}
	}
	h.ask(now)
}

// ask subscribes to the peers' outcomes, or cancels that. Any notice may be lost, so it repeats its requests: soon while answers
// wait, and otherwise only to the peers that are behind, in turns that the leader has anyway.
func (h *answerHold) ask(now time.Duration) {
	r := h.r
	if r.role == raft.RoleLeader {
		h.ledTerm = r.term
	}
	subscribes, isWaiting, isDue := r.role == raft.RoleLeader && h.compares(), len(h.answers) > 0, now >= h.askAt
	for i := range h.peers {
		p := &h.peers[i]
		isUnasked, mayHaveCaughtUp := subscribes && p.askedTerm != r.term, subscribes && p.isBehind
		switch {
		case isUnasked || isDue && (isWaiting || mayHaveCaughtUp):
			p.askedTerm = h.ledTerm
			if !r.isWitness(p.member) {
				r.sendNotice(p.member, topicOutcomeRequest, outcomeRequest{Term: h.ledTerm})
			}
		case p.askedTerm != 0 && !h.needsOutcomes():
			p.askedTerm, p.next = 0, 0
			r.sendNotice(p.member, topicOutcomeRequest, outcomeRequest{})
		}
	}
	if isDue && isWaiting {
		h.askAt = now + r.group.HeartbeatInterval
	} else if isDue {
		h.askAt = now + r.timeoutMin()
	}
}

// needsOutcomes reports whether an answer waits for outcomes, or will. A former leader may still have callers.
func (h *answerHold) needsOutcomes() bool {
	return h.isPending() || (h.r.role == raft.RoleLeader || h.r.inflight.hasWaiters()) && h.compares()
}

// release sends the oldest answers, up to the first that must still wait.
func (h *answerHold) release(now time.Duration) {
	n := 0
	for ; n < len(h.answers) && h.dispute == disputeNone; n++ {
		answer := &h.answers[n]
		if !h.judge(now, answer) {
			break
		}
		h.first.confirm(&answer.Answer)
		h.bytes -= proposalSize(answer.Size())
		h.r.sendAnswer(&answer.Answer)
	}
	clear(h.answers[:n])
	if h.answers = h.answers[n:]; len(h.answers) == 0 {
		h.answers = nil
	}
}

// judge reports whether an answer may be sent now. It begins a dispute if only a seal can decide that.
func (h *answerHold) judge(now time.Duration, answer *withheldAnswer) (maySend bool) {
	r, entry := h.r, answer.Entry
	if entry <= max(h.passed, r.seals.own.Proven) {
		return true
	}
	outcomes, kind, waits := h.count(now, answer)
	mayVanish := h.countBuilds() > 2 || outcomes.MayAnswer() && h.isMinorityAfterDifference(outcomes)
	switch isCautious := mayVanish && r.hasCheapHash() && h.gaveUpIn != r.term; {
	case isCautious:
		kind = max(kind, disputeCaution)
	case outcomes.MayAnswer():
		return true
	case waits && kind < disputeResult:
		return false
	default:
		kind = max(kind, disputeUnsure)
	}
	h.dispute = kind
	r.seals.await(entry, func() bool { return r.seals.own.Proven >= entry || r.quarantine.findings.Split != 0 }, func() { h.endDispute(entry) })
	return false
}

// isMinorityAfterDifference reports whether only a minority has an outcome, in a rollout that a check has already found faulty.
func (h *answerHold) isMinorityAfterDifference(o seal.Outcomes) bool {
	r := h.r
	return len(r.quarantine.differences) > 0 && h.isMixed() && 2*o.Voters <= len(r.withoutWitnesses(r.membership).Voters)
}

// count compares an answer with the peers' outcomes. It also returns the worst difference, and whether a missing outcome may help.
func (h *answerHold) count(now time.Duration, answer *withheldAnswer) (o seal.Outcomes, worst disputeKind, waits bool) {
	r := h.r
	add := func(m raft.Member, agrees, isSure bool) {
		o.IsSure = o.IsSure || agrees && isSure
		if r.membership.IsVoter(m.ID, m.Store) {
			o.InReach++
			if agrees {
				o.Voters++
			}
		}
	}
	hasLate, hasLateTrusted := false, false
	add(raft.Member{ID: r.checks.self.Server, Store: r.checks.self.Store}, true, answer.isSure)
	for i := range h.peers {
		p, kind := &h.peers[i], disputeNone
		switch theirs, isSure := p.outcomeAt(answer.Entry); {
		case theirs == answer.Outcome:
			add(p.member, true, isSure)
			continue
		case theirs == apply.OutcomeUnknown && (r.isWitness(p.member) || !h.mayReport(now, p, answer)):
			continue
		case theirs == apply.OutcomeUnknown && p.next <= answer.Entry:
			add(p.member, false, false)
			hasLate, hasLateTrusted = true, hasLateTrusted || p.build == 0 || p.build == cmp.Or(r.seals.own.Trusted, p.build)
			continue
		case theirs == apply.OutcomeUnknown:
			kind = disputeGap
		case theirs == apply.OutcomeRefused || answer.Outcome == apply.OutcomeRefused:
			kind = disputeRefusal
		default:
			kind = disputeResult
		}
		// Within one build, one command's harmless difference says nothing about the first calls of another.
		isLenient := now < h.lenientUntil[kind] && (h.isMixed() || h.first.describe(answer.Entry) == "")
		add(p.member, isLenient, p.isSure)
		if !isLenient {
			worst = max(worst, kind)
		}
	}
	o.IsSure = o.IsSure || h.gaveUpIn == r.term && !hasLateTrusted && worst < disputeResult
	return o, worst, hasLateTrusted || hasLate && o.IsSure // No other build is sure after a command.
}

func (p *outcomePeer) outcomeAt(entry raft.Index) (_ apply.Outcome, isSure bool) {
	for i := range p.reported {
		if outcome := p.reported[i].At(entry); outcome != apply.OutcomeUnknown {
			return outcome, p.reported[i].IsSure
		}
	}
	return apply.OutcomeUnknown, false
}

// mayReport reports whether a peer still counts for an answer. It gives up on a peer that has had its time: a minority that is down
// or slow must not stop the writes.
func (h *answerHold) mayReport(now time.Duration, p *outcomePeer, answer *withheldAnswer) bool {
	if !p.isBehind && p.next <= answer.Entry {
		// A hash does not make a peer slow: a former leader may have asked for it.
		excusedUntil := min(p.hashingAt, answer.executedAt+h.r.checks.usualDuration())
		p.isBehind = now >= max(answer.executedAt, excusedUntil)+h.r.lag.limit()
	}
	return !p.isBehind
}

// endDispute follows the wait for the seal of an entry. A harmless difference then passes for a while, so that the checks stay within
// the time budget for hashes.
func (h *answerHold) endDispute(entry raft.Index) {
	r, kind := h.r, h.dispute
	if len(h.answers) == 0 || h.answers[0].Entry != entry {
		return // The answers have failed meanwhile.
	}
	h.dispute = disputeNone
	isSealed, pause := r.seals.own.Proven >= entry, r.hashes.pause(hashForCheck)
	switch command := h.first.describe(entry); {
	case isSealed && kind == disputeGap:
		h.lenientUntil[kind] = r.now + pause
	case isSealed && kind == disputeResult: // With a dropped field, every result of a correct release differs.
		h.lenientUntil[kind] = r.now + max(pause, suspensionIntervals*r.group.CheckInterval, r.checks.cycle())
	case isSealed:
	case kind >= disputeResult && command != "" && !h.isMixed():
		h.first.split = "one of the first calls of " + command + " was executed, but gave another result on another server"
		h.failAll(fmt.Errorf("%w: %s: look for a clock, random numbers or map order in it", wire.ErrUnknown, h.first.split))
	case kind == disputeRefusal: // A retry is compared again.
		h.failAll(errUndecided)
	default:
		h.passed, h.gaveUpIn = r.nextToApply-1, r.term
	}
	h.askAt = r.now // The next turn sends the answers.
}

var errUndecided = fmt.Errorf("%w: only one of the new and the previous program has refused a command, and no seal has "+
	"decided between their states; run `oarlock verify`", wire.ErrUnknown)

// failAll fails the withheld answers, also those of running jobs. A client with a session gets its answer from the next leader.
func (h *answerHold) failAll(why error) {
	answers := h.answers
	h.answers, h.bytes, h.dispute = nil, 0, disputeNone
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
