package engine

import (
	"slices"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
)

// lateReadIndexScenario tests reads on a follower. The follower receives no entries for a while, the response to its
// first read index request is held back, and the rest of the group continues.
//
// The held response arrives in one of two situations. Either a retry of the first request has been answered and a second
// request is in flight. Or the first request is still open, and a bounded read with a very small maximum age follows.
type lateReadIndexScenario struct {
	world               *world
	follower            *host
	group               int
	answersOwnRequest   bool // the held response arrives while its own request is still open
	heldResponse        raft.Message
	heldCount           int
	round               raft.Round // the round of the first request
	acknowledgedAtStart uint64     // the highest acknowledged change count when the first read started
	answeredAgain       bool       // a repeat of the first request has been answered
	secondReadStarted   bool       // a second read has been started
	secondRequestSent   bool       // the follower has sent the request for the second read
	pollsLeft           int        // remaining polls before the scenario gives up
}

// startLateReadIndexScenario starts a lateReadIndexScenario if the group has a leader and an up-to-date follower, and
// reports whether it did.
func (w *world) startLateReadIndexScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	p := &lateReadIndexScenario{world: w, group: f.N % w.plan.Groups, answersOwnRequest: f.N%4 == 1, pollsLeft: int(6 * w.plan.ElectionTimeoutMax / w.plan.StepMax)}
	lead := &leader.replicas[p.group].seen
	for k := range w.hosts {
		h := w.hosts[(k+f.N)%len(w.hosts)]
		if h == leader || !h.up || h.pausedUntil > w.now || !h.isAmong(lead.membership.Voters) {
			continue
		}
		if r := h.replicas[p.group]; r.seen.leader == leader.id && r.seen.applied == lead.commit && !r.seen.stopped {
			p.follower = h
			break
		}
	}
	if p.follower == nil || len(lead.membership.Voters) < 3 {
		return false
	}
	w.traceBoth("server %v gets no entries, and its first request for a read index is answered late", p.follower)
	p.acknowledgedAtStart = w.oracle.groups[p.group].acknowledged
	w.net.scenario = p
	p.readAtFollower(raft.Consistency{})
	p.poll()
	return true
}

func (p *lateReadIndexScenario) intercept(from *host, m *raft.Message) bool {
	if int(m.Group) != p.group+1 {
		return false
	}
	to := p.world.findHost(m.To, m.ToStore)
	switch {
	case m.Type == raft.MessageAppendRequest && to == p.follower:
		return true
	case m.Type == raft.MessageReadIndexRequest && from == p.follower:
		p.secondRequestSent = p.secondRequestSent || p.secondReadStarted && m.Round > p.round
		return p.secondRequestSent
	case m.Type != raft.MessageReadIndexResponse || to != p.follower:
		return false
	case p.heldCount == 0 || p.answersOwnRequest && m.Round == p.round:
		if p.heldCount == 0 {
			p.heldResponse, p.round = *m, m.Round
		}
		p.heldCount++
		return true
	}
	p.answeredAgain = p.answeredAgain || m.Round == p.round
	return p.secondReadStarted
}

// readAtFollower starts a read on the follower.
func (p *lateReadIndexScenario) readAtFollower(c raft.Consistency) {
	p.follower.replicas[p.group].readLocally(c)
}

// poll advances the scenario to its next stage when the conditions for that stage are met.
func (p *lateReadIndexScenario) poll() {
	w := p.world
	if w.faultsEnded || w.net.scenario != p {
		return
	}
	p.pollsLeft--
	if p.pollsLeft == 0 || !p.follower.up {
		w.net.scenario = nil
		return
	}
	passed := p.heldCount > 0 && w.oracle.groups[p.group].acknowledged > p.acknowledgedAtStart
	switch {
	case !passed:
	case p.answersOwnRequest:
		// Delay the read until the write that the follower has missed is older than the read's MaxAge.
		w.after(8*w.plan.StepMax, p.deliverResponse)
		w.after(9*w.plan.StepMax, func() {
			if !w.faultsEnded && p.follower.up {
				p.readAtFollower(raft.Consistency{Level: raft.Bounded, MaxAge: w.plan.StepMax * 2})
			}
		})
		return
	case p.secondRequestSent:
		p.deliverResponse()
		return
	case p.answeredAgain && !p.secondReadStarted:
		p.secondReadStarted = true
		p.readAtFollower(raft.Consistency{})
	}
	w.after(w.plan.StepMax/2, p.poll)
}

// deliverResponse delivers the response that was held back.
func (p *lateReadIndexScenario) deliverResponse() {
	w := p.world
	if w.faultsEnded || w.net.scenario != p {
		return
	}
	w.countSituation(sawLateReadIndex)
	w.traceBoth("the late answer comes to server %v", p.follower)
	p.follower.after(0, func() { p.follower.receive(p.heldResponse) })
	w.after(w.plan.StepMax*4, func() {
		if !w.faultsEnded && w.net.scenario == p {
			w.net.scenario = nil
		}
	})
}

// lostPromiseScenario tests a lease that depends on a single follower, which has promised not to vote for a while. The
// third server is cut off from the leader. As soon as it requests a vote, the follower restarts, which erases the
// promise from memory, and then receives only that request. The follower receives no new entries meanwhile, so that the
// promise is its only reason to refuse the vote.
type lostPromiseScenario struct {
	world                   *world
	leader, follower, rival *host
	group                   int
	triggered               bool
	pollsLeft               int // remaining polls before the scenario gives up
	removeCuts              []func()
}

// startLostPromiseScenario starts a lostPromiseScenario if the group has three voters and its leader has a lease, and
// reports whether it did.
func (w *world) startLostPromiseScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil || w.plan.Drifts {
		return false
	}
	p := &lostPromiseScenario{world: w, leader: leader, group: f.N % w.plan.Groups, pollsLeft: int(4 * w.plan.ElectionTimeoutMax / w.plan.StepMax)}
	seen := &leader.replicas[p.group].seen
	var others []*host
	for _, m := range seen.membership.Voters {
		if h := w.hostOf(m); h != nil && h.up && h != leader {
			others = append(others, h)
		}
	}
	if !seen.lease || seen.membership.Changing() || len(seen.membership.Voters) != 3 || len(others) != 2 {
		return false
	}
	if f.N%2 == 0 {
		slices.Reverse(others)
	}
	p.follower, p.rival = others[0], others[1]
	w.traceBoth("server %v will lose its lease promise to server %v when server %v requests a vote", p.follower, leader, p.rival)
	w.net.scenario = p
	p.cutLink(leader, p.rival)
	p.poll()
	return true
}

func (p *lostPromiseScenario) cutLink(a, b *host) {
	p.removeCuts = append(p.removeCuts, p.world.net.addCut(func(from, to int) bool {
		return from == a.number && to == b.number || from == b.number && to == a.number
	}))
}

func (p *lostPromiseScenario) intercept(from *host, m *raft.Message) bool {
	w := p.world
	if p.triggered || int(m.Group) != p.group+1 || w.findHost(m.To, m.ToStore) != p.follower {
		return false
	}
	if from == p.leader && m.Type == raft.MessageAppendRequest {
		return true
	}
	if from != p.rival || m.Type != raft.MessagePreVoteRequest || !p.leader.up || !p.leader.replicas[p.group].seen.lease {
		return false
	}
	p.triggered = true
	late := *m // Copy the message, because the replica reuses its slice of messages.
	w.after(0, func() {
		w.countSituation(sawLeasePromiseLost)
		p.cutLink(p.leader, p.follower)
		p.follower.crash(w.plan.StepMax / 2)
		p.follower.changesLeasesAt = p.follower.incarnation + 1
		p.deliverAfterRestart(late)
	})
	w.after(w.plan.ElectionTimeoutMin, p.finish)
	return true
}

// changeLeaseSettings shortens the election timeout or turns leases off, for one process run. It does so in every third
// run, and at the restart in a lostPromiseScenario. The choice uses no random number, so that it changes no other one.
func (h *host) changeLeaseSettings(o *core.GroupOptions) {
	isChanged := h.incarnation%3 == 0 || h.incarnation == h.changesLeasesAt
	if o.ClockDriftPPM == 0 || h.world.faultsEnded || !isChanged {
		return
	}
	if (h.incarnation+h.number)%2 == 0 {
		o.ClockDriftPPM = 0
	} else {
		o.ElectionTimeoutMin = max(3*o.HeartbeatInterval, o.ElectionTimeoutMin*3/4)
	}
}

// deliverAfterRestart delivers the rival's request as soon as the follower is up, unless the scenario ends first.
func (p *lostPromiseScenario) deliverAfterRestart(m raft.Message) {
	switch w := p.world; {
	case w.faultsEnded || len(p.removeCuts) == 0:
	case p.follower.up:
		w.net.deliver(m, p.follower, p.rival)
	default:
		w.after(w.plan.StepMax, func() { p.deliverAfterRestart(m) })
	}
}

// poll ends the scenario if it has not been triggered in time.
func (p *lostPromiseScenario) poll() {
	p.pollsLeft--
	if p.pollsLeft > 0 && p.leader.up && !p.triggered {
		p.world.after(p.world.plan.StepMax, p.poll)
	} else if !p.triggered {
		p.finish()
	}
}

func (p *lostPromiseScenario) finish() {
	if p.world.faultsEnded || len(p.removeCuts) == 0 {
		return
	}
	for _, end := range p.removeCuts {
		end()
	}
	p.removeCuts = nil
	if p.world.net.scenario == p {
		p.world.net.scenario = nil
	}
}
