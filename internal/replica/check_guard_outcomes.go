package replica

import (
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// outcomeSender tells a leader with a newer build what this replica's program makes of each command. It keeps nothing that it has
// sent, because a state check makes up for a lost notice (design/faulty-releases.md#answers).
type outcomeSender struct {
	r      *Replica
	askers []outcomeAsker
}

// outcomeRequest asks a member with a build for the outcomes of the entries up to the end of a term.
type outcomeRequest struct {
	Build uint64    `msgpack:"build"`
	Term  raft.Term `msgpack:"term"`
}

type outcomeAsker struct {
	member raft.Member // only ID and Store are set
	term   raft.Term
	told   raft.Index // the latest position that was sent
}

// outcomesMax limits the entries in one notice.
const outcomesMax = 4096

// isPossible reports whether a difference of this replica's state can stop another build.
func (s *outcomeSender) isPossible() bool { return s.r.inspection.isLayer && s.r.replay.enabled }

func (s *outcomeSender) isAsked() bool { return len(s.askers) > 0 }

// position returns the next entry to execute, or 0 if no leader should wait for this replica. The leader judges delays itself.
func (s *outcomeSender) position() raft.Index {
	r := s.r
	hasCaughtUp := r.hasState() && r.applied >= max(r.lag.catchUpTo, r.upgrades.storedCommit)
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
	if _, isMember := r.membership.Find(from.ID, from.Store); !isMember || request.Build != r.checks.build || !s.isPossible() {
		r.sendNotice(from, topicOutcomes, apply.Outcomes{})
		return nil
	}
	k := slices.IndexFunc(s.askers, func(a outcomeAsker) bool { return a.member == from })
	if k < 0 {
		k, s.askers = len(s.askers), append(s.askers, outcomeAsker{member: from})
	}
	s.askers[k].term = max(s.askers[k].term, request.Term)
	s.tell(&s.askers[k], apply.Outcomes{Next: s.position()})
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
	asker.told, outcomes.Hashing = outcomes.Next, len(s.r.hashes.running) > 0
	s.r.sendNotice(asker.member, topicOutcomes, outcomes)
}

// turn reports any other change of the position. A former leader keeps getting notices until its last entry is executed, because
// its callers still wait.
func (s *outcomeSender) turn() {
	if !s.isAsked() {
		return
	}
	position := s.position()
	for i := range s.askers {
		if s.askers[i].told != position {
			s.tell(&s.askers[i], apply.Outcomes{Next: position})
		}
	}
	if term, isKnown := s.r.node.TermAt(s.r.applied); isKnown {
		s.askers = slices.DeleteFunc(s.askers, func(a outcomeAsker) bool { return a.term < term })
	}
}
