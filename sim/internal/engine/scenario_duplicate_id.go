package engine

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// duplicateIDScenario tests the joint phase of a replacement, in which two voters have the same id: one with the old
// store and one with the new store. The leader's messages and the responses to it are dropped. Only these two voters may
// request votes, and not from each other. When both are candidates in the same term, every other voter receives the
// request of one and then that of the other.
type duplicateIDScenario struct {
	world        *world
	group        int
	leader       *host
	pair         [2]*host
	pairIsJoint  bool // both servers of the pair use the joint membership
	heldRequests [2][]raft.Message
	pollsLeft    int // remaining polls before the scenario gives up
}

// startDuplicateIDScenario starts a duplicateIDScenario if the leader has just entered a joint phase with two stores
// for one id.
func (o *groupOracle) startDuplicateIDScenario(r *replica, st *replicaState) {
	w := o.world
	if o.duplicateIDScenarioRan || w.net.scenario != nil || w.faultsEnded || st.role != raft.RoleLeader || !st.membership.Joint() || st.membershipIndex <= st.commit {
		return
	}
	var pair []*host
	for _, was := range st.membership.Outgoing {
		for _, is := range st.membership.Voters {
			if was.ID == is.ID && was.Store != is.Store {
				pair = append(pair, w.hostOf(was), w.hostOf(is))
			}
		}
	}
	if len(pair) != 2 || pair[0] == nil || pair[1] == nil || !pair[0].up || !pair[1].up || slices.Contains(pair, r.host) {
		return
	}
	o.duplicateIDScenarioRan = true
	p := &duplicateIDScenario{
		world: w, group: int(o.group - 1), leader: r.host, pair: [2]*host{pair[0], pair[1]}, pollsLeft: int(8 * w.plan.ElectionTimeoutMax / w.plan.StepMax),
	}
	w.net.scenario = p
	w.traceBoth("servers %v and %v will start elections of group %d in the same term", pair[0], pair[1], o.group)
	p.poll()
}

func (p *duplicateIDScenario) intercept(from *host, m *raft.Message) bool {
	to := p.world.findHost(m.To, m.ToStore)
	if int(m.Group) != p.group+1 {
		return false
	}
	if !p.pairIsJoint {
		return to == p.leader
	}
	at := slices.Index(p.pair[:], from)
	switch m.Type {
	case raft.MessageAppendRequest, raft.MessageHeartbeatRequest, raft.MessageSnapshotOffer:
		return true
	case raft.MessagePreVoteRequest:
		return at < 0 || slices.Contains(p.pair[:], to)
	case raft.MessageVoteRequest:
		if at >= 0 && !slices.Contains(p.pair[:], to) {
			if k := len(p.heldRequests[at]); k > 0 && p.heldRequests[at][k-1].Term != m.Term {
				p.heldRequests[at] = nil
			}
			p.heldRequests[at] = append(p.heldRequests[at], *m)
		}
		return true
	}
	return false
}

// poll advances the scenario to its next stage when the conditions for that stage are met.
func (p *duplicateIDScenario) poll() {
	w := p.world
	if w.faultsEnded || w.net.scenario != p {
		return
	}
	p.pollsLeft--
	if p.pollsLeft == 0 || !p.pair[0].up || !p.pair[1].up {
		w.net.scenario = nil
		return
	}
	switch {
	case !p.pairIsJoint:
		p.pairIsJoint = p.pairUsesJointMembership()
	case len(p.heldRequests[0]) > 0 && len(p.heldRequests[1]) > 0 && p.heldRequests[0][0].Term == p.heldRequests[1][0].Term:
		p.deliverRequests()
		return
	}
	w.after(w.plan.StepMax/2, p.poll)
}

// pairUsesJointMembership reports whether both servers of the pair have the joint membership.
func (p *duplicateIDScenario) pairUsesJointMembership() bool {
	for _, h := range p.pair {
		if !h.replicas[p.group].seen.membership.Joint() {
			return false
		}
	}
	return true
}

// deliverRequests delivers the held vote requests of both candidates.
func (p *duplicateIDScenario) deliverRequests() {
	w := p.world
	w.net.scenario = nil
	w.countSituation(sawDuplicateIDCandidates)
	w.traceBoth("servers %v and %v are both candidates in term %d", p.pair[0], p.pair[1], p.heldRequests[0][0].Term)
	for k, list := range p.heldRequests {
		for _, m := range list {
			if to := w.findHost(m.To, m.ToStore); to != nil {
				w.net.deliver(m, to, p.pair[k])
			}
		}
	}
}
