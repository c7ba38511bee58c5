package engine

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// scenario is a fault with several stages. Some bugs need a sequence of events with exact timing, which random faults
// rarely produce. A scenario watches the cluster and triggers each stage at the right moment.

type scenario interface {
	// intercept reports whether the scenario takes over an outgoing message. The scenario may deliver the message
	// later, or never.
	intercept(from *host, m *raft.Message) bool
}

// lateVoteScenario tests vote requests that arrive late. The leader is cut off until another server requests votes.
// Then all servers except the candidate reach the leader again for a short time, and their logs advance. Only then do
// the vote requests arrive.
type lateVoteScenario struct {
	network        *network
	leader         *host
	candidate      *host         // nil until a server requests votes
	reachableUntil time.Duration // the leader is reachable again until this time
}

func (n *network) startLateVoteScenario(leader *host) (end func()) {
	u := &lateVoteScenario{network: n, leader: leader}
	n.scenario = u
	restore := n.addCut(u.cut)
	return func() {
		restore()
		if n.scenario == u {
			n.scenario = nil
		}
	}
}

func (u *lateVoteScenario) cut(from, to int) bool {
	switch {
	case from != u.leader.number && to != u.leader.number:
		return false
	case u.candidate == nil || from == u.candidate.number || to == u.candidate.number:
		return true
	}
	return u.network.world.now > u.reachableUntil
}

func (u *lateVoteScenario) intercept(from *host, m *raft.Message) bool {
	if m.Type != raft.MessageVoteRequest || from == u.leader {
		return false
	}
	w := u.network.world
	timeout := w.plan.ElectionTimeoutMin
	if u.candidate == nil {
		u.candidate, u.reachableUntil = from, w.now+timeout/2
	}
	if from != u.candidate {
		return false
	}
	late := *m // Copy the message, because the replica reuses its slice of messages.
	w.after(timeout+randomDuration(w.netRand, timeout), func() { u.network.deliver(late, w.findHost(late.To, late.ToStore), from) })
	return true
}

// staleHeartbeatScenario tests reads on a deposed leader. The responses to the leader's last heartbeats are held back,
// and the leader is cut off and paused. The others elect a new leader and continue. When the old leader resumes, it
// receives new reads and then the old responses, which must not confirm those reads.
type staleHeartbeatScenario struct {
	world  *world
	leader *host
	group  int
	// If skipsPause is set, the old leader is not paused. It receives the held responses right after the new leader's
	// election, while they could still extend its lease.
	skipsPause    bool
	heldResponses []raft.Message
}

// startStaleHeartbeatScenario starts a staleHeartbeatScenario if the group has a leader, and reports whether it did.
func (w *world) startStaleHeartbeatScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	p := &staleHeartbeatScenario{world: w, leader: leader, group: f.N % w.plan.Groups, skipsPause: f.N%8 == 0}
	w.net.scenario = p
	w.after(w.plan.HeartbeatInterval*3/2, p.isolateLeader)
	return true
}

func (p *staleHeartbeatScenario) intercept(_ *host, m *raft.Message) bool {
	if m.To != p.leader.id || !m.ToStore.IsZero() && m.ToStore != p.leader.identity.Store || m.Type != raft.MessageHeartbeatResponse && m.Type != raft.MessageAppendResponse {
		return false
	}
	p.heldResponses = append(p.heldResponses, *m)
	return true
}

// isolateLeader cuts the leader off and, unless skipsPause is set, pauses it.
func (p *staleHeartbeatScenario) isolateLeader() {
	w := p.world
	if w.faultsEnded || w.net.scenario != p {
		return
	}
	w.net.scenario = nil
	if p.skipsPause {
		p.deliverAfterElection()
		return
	}
	pause := w.plan.ElectionTimeoutMax + randomDuration(w.netRand, w.plan.ElectionTimeoutMax)
	p.leader.pause(pause)
	w.traceBoth("server %d is cut off and pauses for %v, and %d responses to it are delayed", p.leader.id, pause, len(p.heldResponses))
	end := w.net.addCut(func(from, to int) bool { return from == p.leader.number || to == p.leader.number })
	for _, m := range p.heldResponses {
		w.after(pause+w.plan.StepMax/2+randomDuration(w.netRand, w.plan.StepMax), func() {
			p.leader.after(0, func() { p.leader.receive(m) })
		})
	}
	p.leader.after(pause, p.readAtOldLeader)
	w.after(pause+w.plan.ElectionTimeoutMin, func() {
		if !w.faultsEnded {
			end()
		}
	})
}

// deliverAfterElection cuts the leader off, and delivers the held responses as soon as another server is elected.
func (p *staleHeartbeatScenario) deliverAfterElection() {
	w, o, timeout := p.world, p.world.oracle.groups[p.group], p.world.plan.ElectionTimeoutMax
	w.traceBoth("server %v is cut off, and %d responses to it are delayed until another server is leader", p.leader, len(p.heldResponses))
	end := w.net.addCut(func(from, to int) bool { return from == p.leader.number || to == p.leader.number })
	was, until := o.termMax, w.now+2*timeout
	var poll func()
	poll = func() {
		switch {
		case w.faultsEnded:
			return
		case o.termMax > was:
			for _, m := range p.heldResponses {
				p.leader.after(0, func() { p.leader.receive(m) })
			}
			p.leader.after(w.plan.StepMax, p.readAtOldLeader)
		case w.now < until:
			w.after(w.plan.StepMax, poll)
			return
		}
		w.after(w.plan.ElectionTimeoutMin/2, func() {
			if !w.faultsEnded {
				end()
			}
		})
	}
	poll()
}

// readAtOldLeader starts a linearizable read in each group that the old leader still reports itself as leading.
func (p *staleHeartbeatScenario) readAtOldLeader() {
	for _, r := range p.leader.replicas {
		if o := r.oracle; r.seen.role == raft.RoleLeader && !r.seen.stopped {
			k := &op{kind: CallRead, group: o, invoked: p.world.now, acknowledgedAtStart: o.acknowledged}
			r.inputs.Query([]byte{k.key}, raft.Consistency{}, true, probeCompletion{k})
			r.scheduleTurn()
		}
	}
}

// startSlowFollowersScenario slows down the state machines of all followers, and then crashes the leader. The next
// leader starts with a backlog of commands that have already been acknowledged.
func (w *world) startSlowFollowersScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	p := w.plan
	// Slow the followers so much that their backlog outlasts an election.
	slow := float64(p.ElectionTimeoutMax) / float64(p.StepMax) * (1 + 4*f.X/slowApplyMax)
	for _, h := range w.hosts {
		if h != leader {
			h.applySlowdown = slow
			w.after(f.For, func() { h.applySlowdown = 0 })
		}
	}
	w.after(f.For/2, func() {
		if !w.faultsEnded {
			leader.crash(f.For)
		}
	})
	return true
}

// stepDownWhileIsolated asks an isolated leader to step down before it notices its isolation, and proposes a command in
// the same turn.
func (w *world) stepDownWhileIsolated(h *host, f *Fault) {
	w.after(min(f.For, w.plan.ElectionTimeoutMin/2+randomDuration(w.netRand, w.plan.ElectionTimeoutMin/2)), func() {
		for _, r := range h.replicas {
			if w.faultsEnded || w.tooLateForTransfer() || r.seen.role != raft.RoleLeader || r.seen.stopped {
				continue
			}
			w.traceBoth("server %v is told to step down in group %d", h, r.group)
			r.proposeLocally()
			r.inputs.StepDown(ignoredResult{})
			r.scheduleTurn()
		}
	})
}

// tooLateForTransfer reports whether a leadership transfer that starts now could outlast the fault phase.
func (w *world) tooLateForTransfer() bool {
	return w.now+2*w.plan.ElectionTimeoutMax >= startTime+w.plan.Trouble
}
