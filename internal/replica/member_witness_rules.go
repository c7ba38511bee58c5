package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// These are the rules for a group that has a witness: it keeps a full voter, and it is the cluster's only group
// (design/members.md#witnesses).

const (
	noFullVoterReason = "no voter would be known to run the application, and a witness executes nothing; first add or start a voter that runs it"
	// OneGroupReason explains the refusal of a second group, or of a witness in a cluster with several.
	OneGroupReason = "a cluster with a witness can have only one group, and no shards"
)

// acceptsRequests reports whether this replica is a leader that serves clients and operators.
func (r *Replica) acceptsRequests() bool { return r.role == raft.RoleLeader && !r.witness.on }

// witnessMark reports whether a member is a witness, and whether that is known. A member's own recent message counts more
// than its saved mark, which may be from before its last start.
func (r *Replica) witnessMark(m raft.Member) (isWitness, known bool) {
	if r.isSelf(m) || r.group.ID != raft.DefaultGroup {
		return r.witness.on, true
	}
	p := r.identity.find(m.ID, m.Store)
	claimed := p != nil && p.claimed
	if !claimed || r.now-p.heardAt > r.timeoutMax() {
		if mark, known := r.shared.Profiles.Mark(m); known {
			return mark == wire.MarkWitness, true
		}
	}
	return claimed && p.witness, claimed
}

func (r *Replica) isWitness(m raft.Member) bool {
	isWitness, _ := r.witnessMark(m)
	return isWitness
}

// isFull reports whether a member is known to run the application.
func (r *Replica) isFull(m raft.Member) bool {
	isWitness, known := r.witnessMark(m)
	return known && !isWitness
}

func (r *Replica) hasWitness(m raft.Membership) bool {
	return r.group.ID == raft.DefaultGroup && slices.ContainsFunc(m.Members(), r.isWitness)
}

// withoutWitnesses returns the part of a membership that has a state.
func (r *Replica) withoutWitnesses(m raft.Membership) raft.Membership {
	if !r.hasWitness(m) {
		return m
	}
	m = m.Clone()
	for _, list := range []*[]raft.Member{&m.Voters, &m.Outgoing, &m.Learners, &m.WantedVoters, &m.WantedLearners} {
		*list = slices.DeleteFunc(*list, r.isWitness)
	}
	return m
}

// witnessRules is the part with which a leader enforces the rules.
type witnessRules struct {
	basePart
	checkAt time.Duration
	listed  bool // the status lists a broken rule
}

// turn lists a rule that is broken although no change was refused: a learner needs no catch-up, and a member can restart
// as a witness. It needs no timer, because a group with a witness never goes quiet.
func (w *witnessRules) turn(now time.Duration) {
	r := w.r
	if now < w.checkAt {
		return
	}
	// Only the leader checks the rules. A former leader continues, to withdraw the problem that it has listed.
	if !w.listed && !r.acceptsRequests() {
		return
	}
	w.checkAt = now + r.timeoutMax()
	var problem error
	if r.acceptsRequests() && r.hasWitness(r.membership) {
		if why := w.groupsObstacle(); why != "" {
			problem = fmt.Errorf("group %d has a witness, but %s", r.group.ID, why)
		}
	}
	if problem == nil && !w.listed {
		return
	}
	w.listed = problem != nil
	if r.setProblem(fmt.Sprintf("witness rules %d", r.group.ID), problem) {
		r.emitEvent(Event{Kind: EventProblem, Err: problem})
	}
}

// groupsObstacle returns OneGroupReason if the cluster has a catalog, or this server has several groups.
func (w *witnessRules) groupsObstacle() string {
	r := w.r
	mark := r.upgrades.newestRules().Catalog
	hasCatalog := mark.Cluster == r.shared.identity.Cluster && !mark.IsZero()
	if hasCatalog || r.shared.logBudget.several.Load() {
		return OneGroupReason
	}
	return ""
}

// conflict returns why a server must not become a voter of the wanted membership, or "". A broken rule never prevents
// the replacement of a full server.
func (w *witnessRules) conflict(joining raft.Member, wanted raft.Membership) string {
	r := w.r
	switch {
	case !r.hasWitness(wanted):
		return ""
	case !slices.ContainsFunc(wanted.Voters, r.isFull):
		return noFullVoterReason
	case r.isWitness(joining):
		return w.groupsObstacle()
	}
	return ""
}

// refusal checks a change before it starts. The leader does not know a new server yet, so checkNewVoter checks it again.
func (w *witnessRules) refusal(change raft.MembershipChange) error {
	r := w.r
	wanted, err := r.membership.After(change.Changes)
	if err != nil || !r.acceptsRequests() {
		return nil //nolint:nilerr // The Node answers the request.
	}
	if !r.hasWitness(r.membership) && !r.hasWitness(wanted) {
		return nil
	}
	if !slices.ContainsFunc(wanted.Voters, r.isFull) {
		return fmt.Errorf("%w: %s", wire.ErrChangeImpossible, noFullVoterReason)
	}
	for _, v := range wanted.Voters {
		if why := w.conflict(v, wanted); why != "" && !r.membership.IsVoter(v.ID, v.Store) {
			return fmt.Errorf("%w: %s", wire.ErrChangeImpossible, why)
		}
	}
	return nil
}

// checkNewVoter runs at each response of a server that is catching up. It returns why the change must be aborted, or "".
func (w *witnessRules) checkNewVoter(p *peerProgram) string {
	wanted := raft.Membership{Voters: w.r.membership.WantedVoters, Learners: w.r.membership.WantedLearners}
	return w.conflict(raft.Member{ID: p.id, Store: p.store}, wanted)
}
