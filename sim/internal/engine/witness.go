package engine

import (
	"errors"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// In some plans with one group, servers are witnesses (design/members.md#witnesses). All rules of consensus apply to them
// unchanged. A restart sometimes starts the application on a witness's store, which tests what the witness has stored.

// addWitnesses gives witnesses to a third of the plans that allow them.
func (p *Plan) addWitnesses(r *rand.Rand) {
	if p.allowsWitnesses() && r.IntN(3) == 0 {
		p.chooseWitnesses(r)
	}
}

// allowsWitnesses reports whether the plan has faults, one group and several servers.
func (p *Plan) allowsWitnesses() bool {
	return !p.hasLoad() && p.Groups == 1 && p.Servers > 1
}

// chooseWitnesses makes witnesses of the last initial member and of some other servers, but never of server 1.
func (p *Plan) chooseWitnesses(r *rand.Rand) {
	for id := 2; id <= p.Servers+p.Spares; id++ {
		if id == p.Servers || r.IntN(4) == 0 {
			p.witnesses = append(p.witnesses, raft.ServerID(id))
		}
	}
}

func (p *Plan) hasWitnesses() bool { return len(p.witnesses) > 0 }

// beganAsWitness reports whether the server is a witness, or has been one.
func (h *host) beganAsWitness() bool { return slices.Contains(h.world.plan.witnesses, h.id) }

// maybeEndWitness sometimes turns a restarting witness into a full member.
func (h *host) maybeEndWitness() {
	w := h.world
	if h.witness && h.incarnation > 1 && !w.faultsEnded && mixHash(w.plan.Seed+140, uint64(h.run))%8 == 0 {
		w.traceBoth("the application starts on the store of server %v, which was a witness", h)
		w.countSituation(sawWitnessEnded)
		h.witness = false
	}
}

// hasFullVoter reports whether a server that never was a witness is among the voters, and satisfies ok.
func (w *world) hasFullVoter(voters []raft.Member, ok func(*host) bool) bool {
	return slices.ContainsFunc(voters, func(v raft.Member) bool {
		h := w.hostOf(v)
		return !h.beganAsWitness() && ok(h)
	})
}

// fullMembers returns the committed members that run the application.
func (w *world) fullMembers(o *groupOracle) []raft.Member {
	return slices.DeleteFunc(o.committedMembership().Membership.Members(), func(m raft.Member) bool { return w.hostOf(m).witness })
}

// fullVoters returns the committed voters that run the application.
func (w *world) fullVoters() (full []*host) {
	for _, v := range w.oracle.groups[0].committedMembership().Membership.Voters {
		if h := w.hostOf(v); !h.witness {
			full = append(full, h)
		}
	}
	return full
}

func witnessExecutesNothing(r *replica, _ *replicaState) error {
	if r.host.witness && (r.machine.index != 0 || r.pendingRestores > 0 || r.captured) {
		return errors.New("the server is a witness, but uses its state machine")
	}
	return nil
}

// checkWitnessEntry checks an entry that a witness has created as leader.
func (o *groupOracle) checkWitnessEntry(r *replica, e *entryInfo) {
	switch e.kind {
	case raft.KindNoOp:
		o.world.countSituation(sawWitnessLed)
	case raft.KindMembership:
	default:
		o.world.fail(checkWitnessIdle, "server %v is a witness, but appends a %s entry", r.host, e.kind)
	}
}

// checkWitnessMessage checks a message that a witness sends.
func (o *groupOracle) checkWitnessMessage(r *replica, m *raft.Message) {
	switch {
	case m.Type == raft.MessageVoteRequest && m.Forced:
		o.world.fail(checkWitnessIdle, "server %v is a witness, but asks for votes as the successor of a leader", r.host)
	case m.Type == raft.MessageSnapshotOffer:
		o.world.countSituation(sawWitnessOffer)
	}
}

// runWitnessScenarios takes the place of runCalmScenarios. It leaves out those in which every voter needs a state machine.
func (w *world) runWitnessScenarios(within time.Duration) {
	w.waitForDelayedSteps(within)
	w.checkIdlePeriod(6 * w.plan.ElectionTimeoutMax)
	w.checkSnapshotsAndMembership()
	w.waitFor(leaderWaitTimeouts*w.plan.ElectionTimeoutMax, checkActivates, w.pendingActivation)
	w.releaseAll()
	w.waitForRises()
	w.checkCalmRollback()
	if w.allMembersHealthy(0) && len(w.fullVoters()) > 1 {
		w.checkSingleFault()
		w.checkSickLink()
		w.checkLossOfAllButOneFullVoter()
	}
	w.checkTimerAcrossRestarts()
	if w.failure == nil && w.allMembersHealthy(0) {
		w.waitFor(snapshotRecoveryTimeout, checkWitnessCompacts, w.longWitnessLog)
	}
}

// checkLossOfAllButOneFullVoter cuts a full voter off while the others acknowledge writes. Then those others stop, except
// for the witnesses. The voter must take over with all writes.
func (w *world) checkLossOfAllButOneFullVoter() {
	o, timeout := w.oracle.groups[0], w.plan.ElectionTimeoutMax
	voters, full := o.committedMembership().Membership.Voters, w.fullVoters()
	if w.failure != nil || len(voters)-len(full) < len(voters)/2 {
		return // The survivor and the witnesses would be no majority.
	}
	survivor := full[w.plan.Seed%uint64(len(full))]
	w.traceBoth("server %v is cut off, and returns when only witnesses are left", survivor)
	end := w.net.addCut(func(from, to int) bool { return from == survivor.number || to == survivor.number })
	w.runUntil(w.now + 2*timeout)
	w.writeToAllGroups(30)
	for _, h := range full {
		if h != survivor {
			h.crash(time.Hour)
		}
	}
	end()
	w.waitFor(reactionTimeouts*timeout, checkWitnessPassesOn, func() string {
		if w.claimedLeader(0) == nil {
			return "neither a witness nor the remaining server is elected"
		}
		return ""
	})
	w.waitFor(convergenceTimeout, checkWitnessPassesOn, func() string {
		if r := w.leaderOf(0); r == nil || r.machine.count < o.acknowledged {
			return sprintf("server %v does not lead with all %d acknowledged changes", survivor, o.acknowledged)
		}
		return ""
	})
	for _, h := range full {
		h.start()
	}
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	w.waitForPreferredLeaders()
}

// longWitnessLog names a witness that should have fetched a newer snapshot, or returns "".
func (w *world) longWitnessLog() string {
	if leader := w.leaderOf(0); leader != nil && leader.snapshotFailed {
		return ""
	}
	for _, h := range w.hosts {
		if !h.witness || !w.isMember(0, h) {
			continue
		}
		st := h.replicas[0].core.Status()
		// Allow more, because a server only estimates the sizes.
		most := max(w.plan.SnapshotLogBytes, st.SnapshotBytes)*5/4 + 2*int64(w.plan.BlockBytesMax)
		if bytes := h.replicas[0].logBytes(st.Snapshot+1, st.Next); bytes > most {
			return sprintf("the witness %v has %d bytes of log after its snapshot, but %d are allowed", h, bytes, most)
		}
		if change := w.oracle.groups[0].lastChangeOfProgram(); st.Snapshot < change {
			return sprintf("the witness %v has a snapshot of entry %d, so its copy needs the program from before entry %d", h, st.Snapshot, change)
		}
	}
	return ""
}

// lastChangeOfProgram returns the last entry that is a rollback, or that changes the version or the schema of a finalized group.
func (o *groupOracle) lastChangeOfProgram() (last raft.Index) {
	for _, at := range o.rules {
		was := o.rulesAfter(at.index - 1)
		if was.Finalized() && (was.Version != at.Version || !slices.Equal(was.Schema, at.Schema)) {
			last = at.index
		}
	}
	for _, b := range o.rollbacks {
		last = max(last, b.index)
	}
	return last
}
