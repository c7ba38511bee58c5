package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// outcomeSender tells a leader what this replica makes of each command. It keeps nothing that it has sent, because a seal makes up
// for a lost notice (design/upgrades.md#answers).
type outcomeSender struct {
	basePart
	askers []outcomeAsker
}

// outcomeRequest asks a member for the outcomes of the entries up to the end of a term. The term 0 cancels that.
type outcomeRequest struct {
	Term  raft.Term `msgpack:"term"`
	Build uint64    `msgpack:"build,omitempty"` // only 0.11.0 sets it, and gets no outcomes
}

type outcomeAsker struct {
	member raft.Member // only ID and Store are set
	term   raft.Term
	told   raft.Index // the latest position that was sent
}

// outcomesMax limits the entries in one notice.
const outcomesMax = 4096

func (s *outcomeSender) isAsked() bool { return len(s.askers) > 0 }

// position returns the next entry to execute, or 0 if no leader should wait for this replica. The leader judges delays itself.
func (s *outcomeSender) position() raft.Index {
	r := s.r
	hasCaughtUp := r.hasState() && r.applied >= r.upgrades.storedCommit && r.applied+outcomesMax >= r.lag.catchUpTo
	if !hasCaughtUp || r.closing.begun || r.quarantine.refusal != nil {
		return 0
	}
	return r.applied + 1
}

// receive answers a request at once, which shows the leader whether a notice was lost.
func (s *outcomeSender) receive(m *raft.Message, body []byte) error {
	r, from := s.r, SenderOf(m)
	var request outcomeRequest
	if err := wire.DecodeClientValue(body, &request); err != nil {
		return err
	}
	if request.Term == 0 {
		s.askers = slices.DeleteFunc(s.askers, func(a outcomeAsker) bool { return a.member == from })
		return nil
	}
	if _, isMember := r.membership.Find(from.ID, from.Store); !isMember || request.Build != 0 || !r.seals.enabled || !r.inspection.isLayer {
		r.sendNotice(from, topicOutcomes, apply.Outcomes{})
		return nil
	}
	k := slices.IndexFunc(s.askers, func(a outcomeAsker) bool { return a.member == from })
	if k < 0 {
		k, s.askers = len(s.askers), append(s.askers, outcomeAsker{member: from})
	}
	s.askers[k].term = max(s.askers[k].term, request.Term)
	s.tell(&s.askers[k], apply.Outcomes{Next: s.position(), IsSure: r.seals.own.IsSure()})
	return nil
}

// send passes on the outcomes of a finished apply job.
func (s *outcomeSender) send(outcomes apply.Outcomes) {
	if s.position() == 0 {
		return
	}
	for i := range s.askers {
		s.tell(&s.askers[i], outcomes)
	}
}

func (s *outcomeSender) tell(asker *outcomeAsker, outcomes apply.Outcomes) {
	asker.told, outcomes.Hashing = outcomes.Next, s.r.hashes.isHashing(s.r.now)
	s.r.sendNotice(asker.member, topicOutcomes, outcomes)
}

// turn reports any other change of the position. A former leader keeps getting notices until its last entry is executed, because
// its callers still wait.
func (s *outcomeSender) turn(time.Duration) {
	if !s.isAsked() {
		return
	}
	position := s.position()
	for i := range s.askers {
		if s.askers[i].told != position {
			s.tell(&s.askers[i], apply.Outcomes{Next: position, IsSure: s.r.seals.own.IsSure()})
		}
	}
	if term, isKnown := s.r.node.TermAt(s.r.applied); isKnown {
		s.askers = slices.DeleteFunc(s.askers, func(a outcomeAsker) bool { return a.term < term })
	}
}
