package sim

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// Some harm needs several things one after the other, at the right moments, which chance rarely brings. A plot is a fault that
// watches what happens and does the next thing then.

type scenario interface {
	// intercept reports whether it has taken a message that leaves a server, to deliver it when it likes.
	intercept(from *host, m *raft.Message) bool
}

// lateVoteScenario is a plot around an election. A leader is cut off until somebody asks for votes. Then all but the candidate
// hear the leader again for a short while, and the requests for votes come late: to servers that have gone on meanwhile.
type lateVoteScenario struct {
	n              *network
	leader         *host
	candidate      *host         // nil: nobody has asked yet
	reachableUntil time.Duration // until then the leader is heard again
}

func (n *network) startLateVoteScenario(leader *host) (end func()) {
	u := &lateVoteScenario{n: n, leader: leader}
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
	return u.n.w.now > u.reachableUntil
}

func (u *lateVoteScenario) intercept(from *host, m *raft.Message) bool {
	if m.Type != raft.MessageVoteRequest || from == u.leader {
		return false
	}
	w := u.n.w
	timeout := w.plan.ElectionTimeoutMin
	if u.candidate == nil {
		u.candidate, u.reachableUntil = from, w.now+timeout/2
	}
	if from != u.candidate {
		return false
	}
	late := *m // the slice that it stands in is used again
	w.after(timeout+randomDuration(w.netRand, timeout), func() { u.n.deliver(late, w.findHost(late.To, late.ToStore), from) })
	return true
}

// staleHeartbeatScenario is a plot around reads. The answers to a leader's last heartbeats are held up, and then it is cut off and paused. The
// others elect another one and go on. When it runs again it finds reads that were asked meanwhile, and then those answers
// come, which were given long before.
type staleHeartbeatScenario struct {
	w             *world
	leader        *host
	group         int
	skipsPause    bool // the leader is not paused: it may still hope for a lease when the answers come, as soon as another one is elected
	heldResponses []raft.Message
}

// startStaleHeartbeatScenario begins the plot, if there is a leader.
func (w *world) startStaleHeartbeatScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	p := &staleHeartbeatScenario{w: w, leader: leader, group: f.N % w.plan.Groups, skipsPause: f.N%8 == 0}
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

// isolateLeader cuts the leader off and pauses it.
func (p *staleHeartbeatScenario) isolateLeader() {
	w := p.w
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

// deliverAfterElection cuts the leader off and has it hear what it was answered when somebody else leads.
func (p *staleHeartbeatScenario) deliverAfterElection() {
	w, o, timeout := p.w, p.w.oracle.groups[p.group], p.w.plan.ElectionTimeoutMax
	w.traceBoth("server %v is cut off, and %d responses to it are delayed until another server is leader", p.leader, len(p.heldResponses))
	end := w.net.addCut(func(from, to int) bool { return from == p.leader.number || to == p.leader.number })
	was, until := o.termMax, w.now+2*timeout
	var look func()
	look = func() {
		switch {
		case w.faultsEnded:
			return
		case o.termMax > was:
			for _, m := range p.heldResponses {
				p.leader.after(0, func() { p.leader.receive(m) })
			}
			p.leader.after(w.plan.StepMax, p.readAtOldLeader)
		case w.now < until:
			w.after(w.plan.StepMax, look)
			return
		}
		w.after(w.plan.ElectionTimeoutMin/2, func() {
			if !w.faultsEnded {
				end()
			}
		})
	}
	look()
}

// readAtOldLeader has somebody who knows of nothing read at the former leader.
func (p *staleHeartbeatScenario) readAtOldLeader() {
	for _, r := range p.leader.replicas {
		if o := r.oracle; r.seen.role == raft.RoleLeader && !r.seen.stopped {
			k := &op{kind: CallRead, group: o, invoked: p.w.now, acknowledgedAtStart: o.acknowledged}
			r.in.Query([]byte{k.key}, raft.Consistency{}, true, probeCompletion{k})
			r.scheduleTurn()
		}
	}
}

// startSlowFollowersScenario slows the state machines of all servers but the leader's, and then has the leader crash: whoever comes after it has
// much to execute that was answered already.
func (w *world) startSlowFollowersScenario(f *Fault) bool {
	leader := w.faultTarget(&Fault{Server: leaderServer, N: f.N})
	if leader == nil {
		return false
	}
	p := w.plan
	slow := float64(p.ElectionTimeoutMax) / float64(p.StepMax) * (1 + 4*f.X/slowApplyMax) // an election is not over before they are done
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

// stepDownWhileIsolated has a leader that is being cut off told to step down, and in the same turn asked for something, while it still leads.
func (w *world) stepDownWhileIsolated(h *host, f *Fault) {
	w.after(min(f.For, w.plan.ElectionTimeoutMin/2+randomDuration(w.netRand, w.plan.ElectionTimeoutMin/2)), func() {
		for _, r := range h.replicas {
			if w.faultsEnded || w.tooLateForTransfer() || r.seen.role != raft.RoleLeader || r.seen.stopped {
				continue
			}
			w.traceBoth("server %v is told to step down in group %d", h, r.group)
			r.proposeLocally()
			r.in.StepDown(nobody{})
			r.scheduleTurn()
		}
	})
}

// tooLateForTransfer reports whether it is too late to have leadership given away: that would still be under way when nothing fails any more.
func (w *world) tooLateForTransfer() bool {
	return w.now+2*w.plan.ElectionTimeoutMax >= startTime+w.plan.Trouble
}

// nobody is a Completion for whom an answer makes no difference.
type nobody struct{}

// Complete implements server.Completion.
func (nobody) Complete([]byte, error) {}
