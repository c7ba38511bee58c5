package sim

import (
	"fmt"
	"math/rand/v2"

	"github.com/oarlock/oarlock/raft"
)

// rivalKind says how a second cluster differs from the simulated one. Both have the same cluster id and server ids, and
// the rival's messages reach the simulated servers as if an operator had added them to it.
type rivalKind uint8

const (
	rivalNone        rivalKind = iota
	rivalHistory               // it was created separately
	rivalApplication           // it runs another application; its messages carry no history, so only the name stops them
)

var rivalNames = [...]string{rivalHistory: "history", rivalApplication: "application"}

// rivalTerms is added to the terms of the rival's messages, which makes every effect of such a message visible.
const rivalTerms = 1 << 20

// addRival names the application in half of the plans, and gives a tenth of the plans a rival.
func (p *Plan) addRival(r *rand.Rand) {
	if r.IntN(10) == 0 {
		p.rival = pick(r, rivalHistory, rivalApplication)
	}
	// Against a rival application, always set a name, because an unnamed application would accept the rival.
	if r.IntN(2) == 0 || p.rival == rivalApplication {
		p.application = "simulated"
	}
}

// startRival runs the rival as a world of its own, in step with this one, until the faults end.
func (w *world) startRival() {
	if w.plan.rival == rivalNone {
		return
	}
	p := *w.plan
	p.Servers, p.Groups, p.Spares, p.Segments, p.Clients, p.Calls, p.Faults, p.Orders = 3, 1, 0, false, nil, nil, nil, nil
	p.rollbacks, p.upgrade, p.rival = nil, upgradePlan{}, rivalNone
	if p.Limits.SessionsMax++; w.plan.rival == rivalApplication {
		p.application = "another"
	}
	rival := newWorld(&p)
	rival.onSend = w.receiveFromRival
	rival.schedulePlan()
	var advance func()
	advance = func() {
		if rival.runUntil(w.now); rival.failure != nil && w.failure == nil {
			w.failure = rival.failure
		}
		// Sometimes force an election, so that the rival sends other kinds of messages.
		if r := rival.claimedLeader(0); r != nil && chance(rival.jobRand, 0.03) {
			r.inputs.StepDown(ignoredResult{})
			r.scheduleTurn()
		}
		if !w.faultsEnded {
			w.after(p.HeartbeatInterval, advance)
		}
	}
	advance()
}

// receiveFromRival delivers a copy of one of the rival's messages to the server with the same id. A server without a
// history, or without a recorded name, may rightly follow the rival, and receives nothing.
func (w *world) receiveFromRival(m raft.Message) {
	to := w.findHost(m.To, raft.StoreID{})
	if to == nil || !to.up || w.faultsEnded || m.Term == 0 || to.replicas[0].machine.program.oldServer {
		return
	}
	st := to.replicas[0].core.Status()
	if st.History == "" || w.plan.rival == rivalApplication && !st.ApplicationRecorded {
		return
	}
	if w.plan.rival == rivalApplication {
		m.History = 0
	}
	m.Term, m.ToStore, m.FromStore[2] = m.Term+rivalTerms, to.identity.Store, 1
	w.countSituation(sawRivalMessage)
	to.after(w.net.delay(), func() { to.receive(m) })
}

func ignoresRival(_ *replica, st *replicaState) error {
	if st.term >= rivalTerms {
		return fmt.Errorf("the server has adopted term %d of another cluster", st.term)
	}
	return nil
}
