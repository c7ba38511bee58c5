package sim

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// staleAckScenario is a plot around a leader that leads again. It and one follower are cut off from the rest, and what the follower
// acknowledges is held up. The rest elect another leader and go on. Then the follower is cut off from everybody, the former
// leader takes the others' log and is handed leadership. Now it reaches one voter less than it needs, and the acknowledgements
// come: for entries that are gone, from a follower that has nothing of this term. Who takes them for what stands there now
// commits what is not on a majority.
type staleAckScenario struct {
	w                 *world
	leader            *host
	follower          *host
	reachable         []*host // whom the leader reaches at last
	group             int
	firstTerm         raft.Term
	pairIsolated      bool // the two are still together, and away from the rest
	leadsAgain        bool // it leads again
	transferRequested bool // somebody was asked to hand leadership over
	heldAcks          []raft.Message
	earlyCalls        int // that were made
	lateCalls         int // of them at the last moment
	pollsLeft         int // so often it is still looked
	removeCut         func()
}

// staleAckVotersMin is how many voters it takes: two that hold what the others can still do without.
const staleAckVotersMin = 5

// startStaleAckScenario begins the plot, if there are enough servers.
func (w *world) startStaleAckScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	c := &staleAckScenario{w: w, leader: leader, group: f.N % w.plan.Groups, pairIsolated: true}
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

// poll does what is next, as soon as its time has come.
func (c *staleAckScenario) poll() {
	w, o := c.w, c.w.oracle.groups[c.group]
	if w.faultsEnded || w.net.scenario != c {
		return
	}
	if c.pollsLeft--; c.pollsLeft == 0 || !c.leader.up {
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

// staleAckCallsMax is how many commands are asked for as fast as they come, and as many again at the last moment. More of them, with
// outcomes that nobody learns, would leave too many orders to be tried that might explain what clients saw.
const staleAckCallsMax = 30

// proposeCommands has clients that still reach the leader go on: at first as fast as they can, and then with what comes in the turn in
// which something is due, which may be the end of its leadership.
func (c *staleAckScenario) proposeCommands(r *replica) {
	if c.earlyCalls < staleAckCallsMax {
		c.earlyCalls++
		r.proposeLocally()
	}
	if due := r.h.timeUntil(r.core.Deadline()); due < c.w.plan.StepMax && c.lateCalls < staleAckCallsMax {
		c.lateCalls++
		r.h.after(max(due, 0), func() {
			if c.w.net.scenario == c {
				r.proposeLocally()
			}
		})
	}
}

// requestTransfer asks whoever leads to make way for the former leader, once that one has the others' log.
func (c *staleAckScenario) requestTransfer(r *replica) {
	now := c.w.claimedLeader(c.group)
	if c.transferRequested || c.w.tooLateForTransfer() || now == nil || now.seen.term <= c.firstTerm || r.seen.next < now.seen.next || r.seen.term < now.seen.term {
		return
	}
	c.transferRequested = true
	now.in.TransferLeadership(c.leader.id, transferCompletion{c})
	now.scheduleTurn()
}

// transferCompletion is the Completion of a transfer: it is asked for again where it came to nothing.
type transferCompletion struct{ c *staleAckScenario }

// Complete implements server.Completion.
func (h transferCompletion) Complete(_ []byte, err error) { h.c.transferRequested = err == nil }

// deliverAcks brings the acknowledgements, a long time after they were given.
func (c *staleAckScenario) deliverAcks() {
	w := c.w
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

// finish ends the plot.
func (c *staleAckScenario) finish() {
	if c.w.faultsEnded {
		return
	}
	c.removeCut()
	if c.w.net.scenario == c {
		c.w.net.scenario = nil
	}
}
