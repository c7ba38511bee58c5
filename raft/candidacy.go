package raft

// Candidacy says whether a server starts an election when it knows no leader, and if not, why.
type Candidacy uint8

// The values of Candidacy.
const (
	CandidacyOpen         Candidacy = 0 // it starts elections
	CandidacyUnborn       Candidacy = 1 // the group is not bootstrapped on this server
	CandidacyLostLog      Candidacy = 2 // its log has lost acknowledged entries
	CandidacyRemoved      Candidacy = 3 // it was removed from the group
	CandidacyNoVoter      Candidacy = 4 // it is a learner, or not a member
	CandidacyRestoring    Candidacy = 5 // its state machine is being restored from a snapshot
	CandidacyNeedSnapshot Candidacy = 6 // its state machine can only be restored from another server's snapshot
	CandidacyStorageHung  Candidacy = 7 // its disk does not respond
)

func (n *Node) candidacy() Candidacy {
	switch {
	case !n.born:
		return CandidacyUnborn
	case n.hard.Lost:
		return CandidacyLostLog
	case n.toldRemoved():
		return CandidacyRemoved
	case !n.mayLead():
		return CandidacyNoVoter
	case n.election.restoring:
		return CandidacyRestoring
	case n.election.needSnapshot:
		return CandidacyNeedSnapshot
	case n.storageHung():
		return CandidacyStorageHung
	}
	return CandidacyOpen
}

// electable reports whether the server may stand for election: a voter in its own view, of a group that was born, with a
// log that it can answer for, and with a state machine that answers.
func (n *Node) electable() bool { return n.candidacy() == CandidacyOpen }

// VoteStatus is what another voter has answered to this server's latest requests for votes and pre-votes.
type VoteStatus struct {
	ID       ServerID
	Answered bool
	Granted  bool
}

// voteStatus returns nothing if the server has asked nobody since it last followed a leader.
func (n *Node) voteStatus() []VoteStatus {
	e := &n.election
	if n.role == RoleLeader || n.leader != (peer{}) || len(e.votes)+len(e.votesBefore) == 0 {
		return nil
	}
	var all []VoteStatus
	for _, m := range n.membership().Members() {
		if n.isMe(m) || !n.membership().IsVoter(m.ID, m.Store) {
			continue
		}
		s := VoteStatus{ID: m.ID}
		for _, votes := range [][]vote{e.votesBefore, e.votes} { // the newer answer counts
			for _, v := range votes {
				if m.is(v.from, v.store) {
					s.Answered, s.Granted = true, v.granted
				}
			}
		}
		all = append(all, s)
	}
	return all
}
