package replica

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Followers exchange no messages, so they measure their round trips only when a slow leader asks for it
// (design/consensus.md#bad-links).

// successorStep is the kind of a successorNotice. The numbers are part of the protocol between servers.
type successorStep uint8

const (
	successorAsk     successorStep = 1 // from the leader to the voters
	successorPing    successorStep = 2 // from each of those to the other voters
	successorEcho    successorStep = 3 // the answer to a ping
	successorOffer   successorStep = 4 // to the leader; Time is the round trip to a majority
	successorDecline successorStep = 5 // to the leader, unasked; Time is how much longer the sender declines leadership
)

// declineInterval is how often a follower that is awake repeats successorDecline.
const declineInterval = time.Second

type successorNotice struct {
	Step successorStep `msgpack:"step"`
	// Search is the time on the leader's clock at which it has asked. It matches answers with their request.
	Search time.Duration `msgpack:"search,omitempty"`
	Time   time.Duration `msgpack:"time,omitempty"`
}

// successorSearch is the part of a replica that finds a faster successor for a slow leader.
type successorSearch struct {
	basePart
	search     time.Duration // the latest search that this replica has begun as leader, or has joined as follower
	pingedAt   time.Duration
	echoes     []raft.Member // the voters that have answered this follower's pings
	toMajority time.Duration // the time until they were a majority

	declinedTerm raft.Term
	declinedAt   time.Duration
}

func (s *successorSearch) turn(now time.Duration) {
	r := s.r
	if r.role == raft.RoleLeader {
		if r.node.SeekSuccessor(r.quiet.othersInflight()) {
			s.search = now
			s.sendToVoters(successorAsk)
		}
		return
	}
	until := r.node.DeclinesUntil()
	if now >= until || r.leader == 0 {
		return
	}
	// A new leader does not know that this server declines, and any notice may be lost.
	if s.declinedTerm != r.term || now >= s.declinedAt+declineInterval {
		s.declinedTerm, s.declinedAt = r.term, now
		s.sendToLeader(successorNotice{Step: successorDecline, Time: until - now})
	}
}

func (s *successorSearch) receive(now time.Duration, m *raft.Message, body []byte) error {
	r := s.r
	var notice successorNotice
	if err := wire.DecodeClientValue(body, &notice); err != nil {
		return err
	}
	switch {
	case !r.membership.IsVoter(m.From, m.FromStore):
	case notice.Step == successorAsk && m.From == r.leader && notice.Search != s.search:
		s.search, s.pingedAt = notice.Search, now
		s.echoes = nil
		s.sendToVoters(successorPing)
	case notice.Step == successorPing:
		r.sendNotice(SenderOf(m), topicSuccessor, successorNotice{Step: successorEcho, Search: notice.Search})
	case notice.Step == successorEcho && notice.Search == s.search && !slices.Contains(s.echoes, SenderOf(m)):
		s.echoes = append(s.echoes, SenderOf(m))
		if len(s.echoes) == len(r.membership.Voters)/2 { // With this server, they are a majority.
			s.toMajority = now - s.pingedAt
		}
		// The leader's own measurement may be from a queue that has drained since, so its echo must be slow too.
		slow := now-s.pingedAt > max(r.node.SlowRoundTrip(), 2*s.toMajority)
		if m.From == r.leader && len(s.echoes) > len(r.membership.Voters)/2 && slow {
			s.sendToLeader(successorNotice{Step: successorOffer, Search: s.search, Time: s.toMajority})
		}
	case notice.Step == successorOffer && notice.Search == s.search:
		r.node.OfferSuccessor(now, m.From, m.FromStore, notice.Time)
	case notice.Step == successorDecline:
		r.node.Declined(now, m.From, m.FromStore, notice.Time)
	}
	return nil
}

func (s *successorSearch) sendToVoters(step successorStep) {
	for _, voter := range s.r.membership.Voters {
		if voter.ID != s.r.shared.identity.Server {
			s.r.sendNotice(voter, topicSuccessor, successorNotice{Step: step, Search: s.search})
		}
	}
}

func (s *successorSearch) sendToLeader(notice successorNotice) {
	if leader, ok := s.r.membership.Member(s.r.leader); ok && leader.ID != s.r.shared.identity.Server {
		s.r.sendNotice(leader, topicSuccessor, notice)
	}
}
