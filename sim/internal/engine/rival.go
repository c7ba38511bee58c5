package engine

import (
	"fmt"
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// rivalKind is how the rival, a second cluster, differs from the cluster under test. Both have the same cluster id and
// server ids. The rival's messages reach the servers under test as if an operator had added those servers to the rival.
type rivalKind uint8

const (
	rivalNone        rivalKind = iota
	rivalHistory               // the rival was created separately, so its history id differs
	rivalApplication           // only the application name reveals the rival; its messages have no history id
)

var rivalNames = [...]string{rivalHistory: "history", rivalApplication: "application"}

// rivalTerms is added to the term of every message from the rival cluster, so that a server that accepts one can be
// recognized by its term.
const rivalTerms = 1 << 20

// addRival adds a rival (a second cluster with the same ids) to a tenth of the plans. It also sets an application name in
// half of the plans.
func (p *Plan) addRival(r *rand.Rand) {
	if r.IntN(10) == 0 {
		p.rival = pick(r, rivalHistory, rivalApplication)
	}
	// Always set a name if the rival cluster runs a different application, because servers without an application name
	// would accept its messages.
	if r.IntN(2) == 0 || p.rival == rivalApplication {
		p.application = "simulated"
	}
}

// startRival runs the rival cluster in a separate world, whose clock follows w's, until the faults end.
func (w *world) startRival() {
	if w.plan.rival == rivalNone {
		return
	}
	p := *w.plan
	p.Servers, p.Groups, p.Spares, p.Segments, p.Clients, p.Calls, p.Faults, p.Orders = 3, 1, 0, false, nil, nil, nil, nil
	p.rollbacks, p.upgrade, p.rival = nil, upgradePlan{}, rivalNone
	p.environment = nil
	p.Limits.SessionsMax++
	if w.plan.rival == rivalApplication {
		p.application = "another"
	}
	rival := newWorld(&p)
	rival.onSend = w.receiveFromRival
	rival.schedulePlan()
	var advance func()
	advance = func() {
		rival.runUntil(w.now)
		if rival.failure != nil && w.failure == nil {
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

// receiveFromRival delivers a copy of a message from the rival cluster to the server with the same id. It skips a server
// that has not recorded the history id or application name that it needs to reject the message.
func (w *world) receiveFromRival(m raft.Message) {
	to := w.findHost(m.To, raft.StoreID{})
	if to == nil || !to.up || w.faultsEnded || m.Term == 0 {
		return
	}
	st := to.replicas[0].core.Status()
	if st.History == "" || w.plan.rival == rivalApplication && !st.ApplicationRecorded {
		return
	}
	// A witness may not know the name of its application, so only its history id reveals it.
	if w.plan.rival == rivalApplication && !slices.Contains(w.plan.witnesses, m.From) {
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
