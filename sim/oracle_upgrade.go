package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// rulesAt is a committed upgrade entry.
type rulesAt struct {
	wire.Rules
	index raft.Index
}

// rulesAfter returns the rules that are active after a committed entry.
func (o *groupOracle) rulesAfter(index raft.Index) wire.Rules {
	for _, at := range slices.Backward(o.rules) {
		if at.index <= index {
			return at.Rules
		}
	}
	return wire.LegacyRules()
}

func (o *groupOracle) activeRules() wire.Rules { return o.rulesAfter(o.commitMax) }

// contact is what a replica has received from one program on one host.
type contact struct {
	host    *host
	program *program
	noticed bool          // a notice has arrived, which may have been the report
	lastAt  time.Duration // the local time of the latest message
}

// recordContact records a message of the coming turn.
func (r *replica) recordContact(m *raft.Message) {
	from := r.host.world.hostOf(raft.Member{ID: m.From, Store: m.FromStore})
	if from == nil || from.programByRun[m.FromRun] == nil {
		return
	}
	c := contact{host: from, program: from.programByRun[m.FromRun]}
	k := slices.IndexFunc(r.contacts, func(o contact) bool { return o.host == c.host && o.program == c.program })
	if k < 0 {
		k, r.contacts = len(r.contacts), append(r.contacts, c)
	}
	r.contacts[k].lastAt = r.host.localTime()
	r.contacts[k].noticed = r.contacts[k].noticed || m.Type == raft.MessageNotice
}

// checkNewEntry checks an entry that a leader has just created.
func (o *groupOracle) checkNewEntry(r *replica, st *replicaState, e *entryInfo) {
	w := o.world
	if e.number != 0 && r.machine.program.admits {
		if e.admission = r.machine.admitted[e.number]; e.admission.program == nil {
			w.fail(checkAdmission, "server %v group %d appends command %d, which its state machine has not checked", r.host, o.group, e.number)
		}
	}
	if e.kind != raft.KindUpgrade {
		return
	}
	next, err := wire.DecodeRules(e.body)
	if err != nil {
		w.fail(checkActivation, "server %v group %d appends a malformed upgrade entry: %v", r.host, o.group, err)
		return
	}
	o.versionAppended = max(o.versionAppended, next.Version)
	was := o.rulesAfter(st.commit)
	if was.Finalized && next.Version == was.Version && slices.Equal(next.Schema, was.Schema) {
		return
	}
	for _, m := range st.membership.Members() {
		h := w.hostOf(m)
		// A new group may use the reports from its bootstrap, however old they are.
		reported := func(c contact) bool {
			recent := r.host.localTime()-c.lastAt <= w.plan.ElectionTimeoutMax
			return c.host == h && c.noticed && (recent || !was.Finalized) && c.program.supports(was, next)
		}
		supported := h == r.host && r.machine.program.supports(was, next) || slices.ContainsFunc(r.contacts, reported)
		if !supported && h.isAmong(r.seen.membership.Members()) {
			w.fail(checkActivation, "server %v group %d goes from %+v to %+v, but has no current report of server %v that allows it", r.host, o.group, was, next, h)
		}
	}
}

// modelRules advances the model of the group's rules by one committed entry.
func (o *groupOracle) modelRules(i raft.Index, e *entryInfo) {
	w, was := o.world, o.rulesAfter(i)
	if e.kind == raft.KindCommand && !was.Finalized && w.mustHaveFinalized() {
		w.fail(checkActivates, "group %d is new and nothing has failed, but it commits the command at entry %d before it is finalized", o.group, i)
	}
	next, err := wire.DecodeRules(e.body)
	if e.kind != raft.KindUpgrade || err != nil {
		return
	}
	o.rules = append(o.rules, rulesAt{next, i})
	sent := &o.actionsSent
	activates := next.Version != was.Version || !slices.Equal(next.Schema, was.Schema)
	switch {
	case !next.Finalized || next.Version < was.Version || was.Finalized && next.Version > was.Version+1:
		w.fail(checkActivation, "group %d goes from %+v to %+v at entry %d", o.group, was, next, i)
	case was.Held && next.Held && activates, was.Held && !next.Held && !sent[server.UpgradeRelease]:
		w.fail(checkHold, "group %d is held, but goes from %+v to %+v at entry %d", o.group, was, next, i)
	// A program without version 1 cannot run in a group that is not finalized, so it does not wait for the operator.
	case !was.Finalized && next.Version == 1 && w.plan.upgrade.manualFinalize && !sent[server.UpgradeFinalize] && !sent[server.UpgradeFinalizeHeld]:
		w.fail(checkHold, "group %d is finalized at entry %d, although no operator has asked for that", o.group, i)
	case !was.Finalized && len(o.changes) > 0:
		w.countSituation(sawFinalizedLater)
	case was.Finalized && !slices.Equal(next.Schema, was.Schema):
		w.countSituation(sawSchemaChanged)
	case was.Held && !next.Held:
		w.countSituation(sawHoldReleased)
	}
}

// mustHaveFinalized reports whether nothing so far can have kept a new group from finalizing by itself.
func (w *world) mustHaveFinalized() bool {
	return w.faults == 0 && !w.plan.upgrade.manualFinalize && !slices.ContainsFunc(w.hosts, func(h *host) bool {
		return h.incarnation > 1 || h.incarnation == 1 && !h.up || h.program.oldServer || h.program != w.plan.upgrade.initialProgram(h.number)
	})
}

// checkAdmitted checks the first execution of a command against the verdict of the leader that appended it.
func (o *groupOracle) checkAdmitted(at entryID) {
	e := o.entries[at]
	if a := e.admission; a.program != nil && (a.rejected || a.rules != a.program.view(o.rulesAfter(at.index))) {
		o.world.fail(checkAdmission, "group %d executes command %d at entry %d under %+v, but the leader checked it under %+v (rejected: %t)",
			o.group, e.number, at.index, o.rulesAfter(at.index), a.rules, a.rejected)
	}
}

// unfitVoter checks that a leader starts no joint phase for a new voter that has never had a program for the active rules.
func unfitVoter(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader || !st.membership.Joint() || r.seen.membership.Joint() || r.seen.role != raft.RoleLeader {
		return nil
	}
	active := r.oracle.rulesAfter(r.seen.membershipIndex)
	for _, m := range st.membership.Voters {
		h := r.host.world.hostOf(m)
		fit := func(c contact) bool {
			return c.host == h && (!c.noticed && !c.program.oldServer || c.program.supports(active, active))
		}
		if active.Finalized && !h.isAmong(st.membership.Outgoing) && !slices.ContainsFunc(r.contacts, fit) {
			return fmt.Errorf("server %v becomes a voter, although it has reported that it cannot run %+v", h, active)
		}
	}
	return nil
}
