package engine

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// staleAckScenario tests a leader that receives acknowledgements from its earlier term.
//
// The leader and one follower are cut off from the rest, and the follower's acknowledgements are held back. The rest
// elect a new leader and continue. Then the follower is isolated, and the old leader adopts the new log and receives
// leadership again. It now reaches one voter too few for a majority. At this point the held acknowledgements arrive,
// for entries that have been replaced. A leader that counts them commits entries that no majority has.
type staleAckScenario struct {
	world             *world
	leader            *host
	follower          *host
	reachable         []*host // the voters that the leader can reach in the last stage
	group             int
	firstTerm         raft.Term
	pairIsolated      bool // the leader and the follower are connected to each other and cut off from the rest
	leadsAgain        bool // the old leader has been elected again
	transferRequested bool // the new leader has been asked to transfer leadership back
	heldAcks          []raft.Message
	earlyCalls        int // number of commands proposed as fast as possible
	lateCalls         int // number of commands proposed just before a deadline of the leader
	pollsLeft         int // remaining polls before the scenario gives up
	removeCut         func()
}

// staleAckVotersMin is the number of voters that the scenario needs: the rest must form a majority without the leader
// and its follower.
const staleAckVotersMin = 5

// startStaleAckScenario starts a staleAckScenario if the group has enough voters, and reports whether it did.
func (w *world) startStaleAckScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	c := &staleAckScenario{world: w, leader: leader, group: f.N % w.plan.Groups, pairIsolated: true}
	r := leader.replicas[c.group]
	voters := r.seen.membership.Voters
	if len(voters) < staleAckVotersMin || r.seen.membership.Changing() || !r.seen.born {
		return false
	}
	for k := range voters {
		switch h := w.hostOf(voters[(k+f.N)%len(voters)]); {
		case h == nil || h == leader || !h.up:
		case c.follower == nil:
			c.follower = h
		case len(c.reachable) < len(voters)/2-1:
			c.reachable = append(c.reachable, h)
		}
	}
	if len(c.reachable) < len(voters)/2-1 {
		return false
	}
	c.firstTerm, c.pollsLeft = r.oracle.termMax, int(8*w.plan.ElectionTimeoutMax/w.plan.StepMax)
	w.traceBoth("servers %v and %v are cut off from the rest; the second one's responses are delayed until the first is leader again", leader, c.follower)
	w.net.scenario, c.removeCut = c, w.net.addCut(c.cut)
	c.poll()
	return true
}

func (c *staleAckScenario) cut(from, to int) bool {
	with := func(list ...*host) bool {
		in := func(number int) bool {
			return slices.ContainsFunc(list, func(h *host) bool { return h.number == number })
		}
		return in(from) != in(to)
	}
	switch {
	case c.pairIsolated:
		return with(c.leader, c.follower)
	case c.leadsAgain && with(slices.Concat(c.reachable, []*host{c.leader})...):
		return true
	}
	return with(c.follower)
}

func (c *staleAckScenario) intercept(from *host, m *raft.Message) bool {
	if c.leadsAgain || from != c.follower || m.To != c.leader.id || int(m.Group) != c.group+1 || m.Type != raft.MessageAppendResponse || m.Reject {
		return false
	}
	c.heldAcks = append(c.heldAcks, *m)
	return true
}

// poll advances the scenario to its next stage when the conditions for that stage are met.
func (c *staleAckScenario) poll() {
	w, o := c.world, c.world.oracle.groups[c.group]
	if w.faultsEnded || w.net.scenario != c {
		return
	}
	c.pollsLeft--
	if c.pollsLeft == 0 || !c.leader.up {
		c.finish()
		return
	}
	r := c.leader.replicas[c.group]
	switch {
	case c.pairIsolated && o.termMax == c.firstTerm:
		c.proposeCommands(r)
	case c.pairIsolated:
		c.pairIsolated = false
	case c.leadsAgain:
		c.proposeCommands(r)
	case r.seen.role == raft.RoleLeader && r.seen.term > c.firstTerm:
		c.deliverAcks()
	default:
		c.requestTransfer(r)
	}
	w.after(w.plan.StepMax, c.poll)
}

// staleAckCallsMax limits the early commands and, separately, the late commands of the scenario. Their outcomes stay
// unknown, and more of them would give the linearizability check too many orderings to try.
const staleAckCallsMax = 30

// proposeCommands proposes commands at the cut-off leader. The first ones are proposed as fast as possible. Later ones
// are timed to arrive in the same turn as one of the leader's deadlines, which may be the turn in which it steps down.
func (c *staleAckScenario) proposeCommands(r *replica) {
	if c.earlyCalls < staleAckCallsMax {
		c.earlyCalls++
		r.proposeLocally()
	}
	if due := r.host.timeUntil(r.core.Deadline()); due < c.world.plan.StepMax && c.lateCalls < staleAckCallsMax {
		c.lateCalls++
		r.host.after(max(due, 0), func() {
			if c.world.net.scenario == c {
				r.proposeLocally()
			}
		})
	}
}

// requestTransfer asks the current leader to transfer leadership to the old leader, once the old leader has caught up.
func (c *staleAckScenario) requestTransfer(r *replica) {
	now := c.world.claimedLeader(c.group)
	if c.transferRequested || c.world.tooLateForTransfer() || now == nil || now.seen.term <= c.firstTerm || r.seen.next < now.seen.next || r.seen.term < now.seen.term {
		return
	}
	c.transferRequested = true
	now.inputs.TransferLeadership(c.leader.id, transferCompletion{c})
	now.scheduleTurn()
}

// transferCompletion receives the result of the scenario's leadership transfer. After a failure, the transfer is
// requested again.
type transferCompletion struct{ scenario *staleAckScenario }

// Complete implements server.Completion.
func (h transferCompletion) Complete(_ []byte, err error) { h.scenario.transferRequested = err == nil }

// deliverAcks delivers the acknowledgements that were held back.
func (c *staleAckScenario) deliverAcks() {
	w := c.world
	c.earlyCalls, c.lateCalls = 0, 0
	c.leadsAgain, c.pollsLeft = true, int(w.plan.ElectionTimeoutMin/w.plan.StepMax)
	w.traceBoth("server %v leads again, and %d acknowledgements from its earlier term arrive", c.leader, len(c.heldAcks))
	if len(c.heldAcks) > 0 {
		w.countSituation(sawStaleAcks)
	}
	for _, m := range c.heldAcks {
		w.after(randomDuration(w.netRand, 2*w.plan.StepMax), func() {
			c.leader.after(0, func() { c.leader.receive(m) })
		})
	}
}

// finish ends the scenario and removes its partition.
func (c *staleAckScenario) finish() {
	if c.world.faultsEnded {
		return
	}
	c.removeCut()
	if c.world.net.scenario == c {
		c.world.net.scenario = nil
	}
}
