package engine

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// rulesAt holds the rules (such as version and schema) that a committed upgrade entry sets, and the entry's index.
type rulesAt struct {
	wire.Rules
	index raft.Index
}

// rulesAfter returns the group's version, schema and upgrade state after the committed entry at index.
func (o *groupOracle) rulesAfter(index raft.Index) wire.Rules {
	for _, at := range slices.Backward(o.rules) {
		if at.index <= index {
			return at.Rules
		}
	}
	return wire.LegacyRules()
}

func (o *groupOracle) activeRules() wire.Rules { return o.rulesAfter(o.commitMax) }

// contact records that a replica has received messages from a host while that host ran a given release (program).
type contact struct {
	host    *host
	program *program
	noticed bool          // a MessageNotice has arrived; it may have reported the supported versions
	lastAt  time.Duration // the local time of the latest message
}

// recordContact updates the replica's contact with the sender of m, a message that its next turn will handle.
func (r *replica) recordContact(m *raft.Message) {
	from := r.host.world.hostOf(raft.Member{ID: m.From, Store: m.FromStore})
	if from == nil || from.programByRun[m.FromRun] == nil {
		return
	}
	r.recordRunContact(from, m)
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
	if r.host.witness {
		o.checkWitnessEntry(r, e)
	}
	if e.number != 0 && r.machine.program.admits {
		if e.admission = r.machine.admitted[e.number]; e.admission.program == nil {
			w.fail(checkAdmission, "server %v group %d appends command %d, which its state machine has not checked", r.host, o.group, e.number)
		}
	}
	if e.kind != raft.KindUpgrade {
		return
	}
	next, _, err := wire.DecodeUpgrade(e.body)
	if err != nil {
		w.fail(checkActivation, "server %v group %d appends a malformed upgrade entry: %v", r.host, o.group, err)
		return
	}
	o.versionAppended = max(o.versionAppended, next.Version)
	o.levelAppended = max(o.levelAppended, next.Level)
	was := o.rulesAfter(st.commit)
	if next.Level > was.Level {
		e.isAutomaticRise = o.checkHigherLevel(r, st, was, next)
	}
	if next.Level == was.Level && next.Version == was.Version && slices.Equal(next.Schema, was.Schema) {
		return
	}
	for _, m := range st.membership.Members() {
		h := w.hostOf(m)
		// A member's report of its supported versions must be recent, unless the group is not finalized: a new group may use
		// the reports from its bootstrap.
		reported := func(c contact) bool {
			recent := r.host.localTime()-c.lastAt <= w.plan.longestTimeout()
			return c.host == h && c.noticed && (recent || !was.Finalized()) && c.program.supports(was, next)
		}
		supported := h == r.host && r.machine.program.supports(was, next) || slices.ContainsFunc(r.contacts, reported)
		if !supported && !h.beganAsWitness() && h.isAmong(r.seen.membership.Members()) {
			w.fail(checkActivation, "server %v group %d goes from %+v to %+v, but has no current report of server %v that allows it", r.host, o.group, was, next, h)
		}
	}
}

// modelRules checks a committed entry against the group's upgrade state. If it is an upgrade entry, modelRules also
// records the rules that it sets.
func (o *groupOracle) modelRules(i raft.Index, e *entryInfo) {
	w, was := o.world, o.rulesAfter(i)
	if e.kind == raft.KindCommand && !was.Finalized() && o.mustHaveFinalized() {
		w.fail(checkActivates, "group %d is new and nothing has failed, but it commits the command at entry %d before it is finalized", o.group, i)
	}
	if was.Initial == wire.InitialDue && (e.kind == raft.KindCommand || e.kind == raft.KindRollback) {
		w.fail(checkActivation, "group %d commits a %s entry at %d, before its initial state", o.group, e.kind, i)
	}
	next, _, err := wire.DecodeUpgrade(e.body)
	if e.kind != raft.KindUpgrade || err != nil {
		return
	}
	o.rules = append(o.rules, rulesAt{next, i})
	o.checkLevel(i, was, next)
	o.checkHeldLevel(i, was, next, e.isAutomaticRise)
	sent := &o.actionsSent
	activates := next.Version != was.Version || !slices.Equal(next.Schema, was.Schema)
	switch {
	case !next.Finalized() || next.Version < was.Version || was.Finalized() && next.Version > was.Version+1:
		w.fail(checkActivation, "group %d goes from %+v to %+v at entry %d", o.group, was, next, i)
	case was.Held && next.Held && activates, was.Held && !next.Held && !sent[server.UpgradeRelease]:
		w.fail(checkHold, "group %d is held, but goes from %+v to %+v at entry %d", o.group, was, next, i)
	case !was.Finalized() && len(o.changes) > 0:
		w.countSituation(sawFinalizedLater)
	case was.Finalized() && !slices.Equal(next.Schema, was.Schema):
		w.countSituation(sawSchemaChanged)
	case was.Held && !next.Held:
		w.countSituation(sawHoldReleased)
	}
}

// checkLevel checks the level and the initial state in a committed upgrade entry.
func (o *groupOracle) checkLevel(i raft.Index, was, next wire.Rules) {
	w := o.world
	rises := next.Level > max(was.Level, 1)
	switch {
	case next.Level < was.Level, next.Initial == wire.InitialDue && was.Finalized():
		w.fail(checkActivation, "group %d goes from %+v to %+v at entry %d", o.group, was, next, i)
	case rises && was.Finalized():
		w.countSituation(sawLevelRaised)
	case was.Initial == wire.InitialDue && next.Initial == wire.InitialLogged:
		w.countSituation(sawInitialState)
	}
}

// mustHaveFinalized reports whether a new group must have finalized automatically: no program keeps the level, and
// there has been no hold, fault, restart or change of program.
func (o *groupOracle) mustHaveFinalized() bool {
	w := o.world
	return w.faults == 0 && !o.actionsSent[server.UpgradeHold] && !slices.ContainsFunc(w.hosts, func(h *host) bool {
		return h.program.keepsLevel || h.incarnation > 1 || h.incarnation == 1 && !h.up || h.program != w.plan.upgrade.initialProgram(h.number)
	})
}

// checkAdmitted checks, at a command's first execution, that the leader's admission check accepted it under the version
// and schema that are active at its entry.
func (o *groupOracle) checkAdmitted(at entryID) {
	e := o.entries[at]
	if a := e.admission; a.program != nil && (a.rejected || a.rules != a.program.view(o.rulesAfter(at.index))) {
		o.world.fail(checkAdmission, "group %d executes command %d at entry %d under %+v, but the leader checked it under %+v (rejected: %t)",
			o.group, e.number, at.index, o.rulesAfter(at.index), a.rules, a.rejected)
	}
}

// unfitVoter returns an error if a leader starts a joint membership change that adds a voter, although no program that
// the leader has seen on that server can run the active version and schema. Those may change while the server catches up,
// so it may fit the ones from the start of the change or the current ones.
func unfitVoter(r *replica, st *replicaState) error {
	if st.role != raft.RoleLeader || !st.membership.Joint() || r.seen.membership.Joint() || r.seen.role != raft.RoleLeader {
		return nil
	}
	began, active := r.oracle.rulesAfter(r.seen.membershipIndex), r.oracle.activeRules()
	for _, m := range st.membership.Voters {
		h := r.host.world.hostOf(m)
		fit := func(c contact) bool {
			p := c.program
			return c.host == h && (!c.noticed || p.supports(began, began) || p.supports(active, active))
		}
		if began.Finalized() && !h.beganAsWitness() && !h.isAmong(st.membership.Outgoing) && !slices.ContainsFunc(r.contacts, fit) {
			return fmt.Errorf("server %v becomes a voter, although it has reported that it cannot run %+v", h, active)
		}
	}
	return nil
}
