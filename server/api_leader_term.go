package server

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// LeaderTerm returns the term in which this server led a group after its latest turn, or 0. Unlike GroupStatus, it does
// not wait for a running turn, so it is cheap enough for every proposal.
func (p placement) LeaderTerm(id raft.GroupID) raft.Term {
	if g := p.s.group(id); g != nil {
		return g.replica.leaderTerm()
	}
	return 0
}

func (r *replica) leaderTerm() raft.Term {
	if r.role != raft.RoleLeader {
		return 0
	}
	return r.term
}

// missesTerm reports whether a proposal is bound to a term other than the current one. It asks the Node, because r.term
// does not include the messages of this turn yet.
func (r *replica) missesTerm(p *proposal) bool { return p.Term != 0 && p.Term != r.node.Term() }

func (r *replica) missedTermError(p *proposal) error {
	return fmt.Errorf("%w: server %d does not lead group %d in term %d", ErrNotLeader, r.shared.identity.Server, r.group.ID, p.Term)
}
