package raft

// Candidacy says whether a server starts an election when it knows no leader, and if not, why.
type Candidacy uint8

// The values of Candidacy.
const (
	CandidacyOpen            Candidacy = 0 // The server starts elections.
	CandidacyNotBootstrapped Candidacy = 1 // The group is not bootstrapped on this server.
	CandidacyLostLog         Candidacy = 2 // The server's log has lost acknowledged entries.
	CandidacyRemoved         Candidacy = 3 // The server was removed from the group.
	CandidacyNoVoter         Candidacy = 4 // The server is a learner, or not a member.
	CandidacyRestoring       Candidacy = 5 // The state machine is being restored from a snapshot.
	CandidacyNeedSnapshot    Candidacy = 6 // The state machine needs a snapshot from another server.
	CandidacyStorageHung     Candidacy = 7 // The server's disk does not respond.
	CandidacyWitness         Candidacy = 8 // The server is a witness, which is elected only to pass on its log.
	CandidacySuspended       Candidacy = 9 // The server's log has contradicted a leader's. The server reports that, not the Node.
)

func (n *Node) candidacy() Candidacy {
	switch {
	case !n.bootstrapped:
		return CandidacyNotBootstrapped
	case n.hardState.Lost:
		return CandidacyLostLog
	case n.hasRemovalNotice():
		return CandidacyRemoved
	case !n.mayLead():
		return CandidacyNoVoter
	case n.config.Witness:
		return CandidacyWitness
	case n.election.restoring, n.switchingTo != 0:
		return CandidacyRestoring
	case n.election.needSnapshot:
		return CandidacyNeedSnapshot
	case n.isStorageHung():
		return CandidacyStorageHung
	}
	return CandidacyOpen
}

// canCampaign reports whether the server may start an election. It must be a voter of a bootstrapped group, and have an
// intact log, a working disk and a usable state machine.
func (n *Node) canCampaign() bool { return n.candidacy() == CandidacyOpen }

// VoteStatus is what another voter has answered to this server's latest requests for votes and pre-votes.
type VoteStatus struct {
	ID       ServerID
	Answered bool
	Granted  bool
}

// voteStatus returns the other voters' latest responses to vote requests. It returns nil if the server has requested no
// votes since it last followed a leader.
func (n *Node) voteStatus() []VoteStatus {
	e := &n.election
	if n.role == RoleLeader || n.leader != (peer{}) || len(e.votes)+len(e.previousVotes) == 0 {
		return nil
	}
	var all []VoteStatus
	for _, m := range n.membership().Members() {
		if n.isSelf(m) || !n.membership().IsVoter(m.ID, m.Store) {
			continue
		}
		s := VoteStatus{ID: m.ID}
		for _, votes := range [][]vote{e.previousVotes, e.votes} { // A newer response overrides an older one.
			for _, v := range votes {
				if m.hasIdentity(v.from, v.store) {
					s.Answered, s.Granted = true, v.granted
				}
			}
		}
		all = append(all, s)
	}
	return all
}
