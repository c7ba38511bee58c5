package engine

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// The servers run their state checks in every plan, and must never report a false difference. At the end of some runs,
// the simulator injects a defect into one server of the first group, and the state checks must find it. The defect
// changes only the values that they compare, so the simulator's other rules still apply.

// defect makes the state machine of one host differ from the others.
type defect struct {
	kind  server.DifferenceKind
	host  *host
	call  uint32     // number of the command at which the state or the result becomes wrong
	index raft.Index // index of that command or of the restored snapshot; 0 until the defect occurs
	cured bool
	// quarantines is true if a majority of the voters can outvote the defective server.
	quarantines bool
}

// StateHash implements statemachine.Hasher. A program that declares neither versions nor a schema is allowed to change
// its hash function, so each such release returns a different hash.
func (m *machine) StateHash() uint64 {
	m.oracle.noteHash(m.run)
	h := mixHash(m.hash(), m.flaw)
	if m.program.hasOwnHash() {
		h += uint64(m.program.number)
	}
	return h
}

// hasOwnHash reports whether no other program has this one's hash function.
func (p *program) hasOwnHash() bool { return p.highest == 0 && len(p.schema) == 0 }

// Build implements statemachine.Built.
func (m *machine) Build() uint64 { return uint64(m.program.number) + 1 }

// activeDefect returns the machine's defect if it has the given kind, and otherwise nil.
func (m *machine) activeDefect(kind server.DifferenceKind) *defect {
	if d := m.oracle.defect; d != nil && d.kind == kind && !d.cured && d.host.up && d.host.replicas[0].machine == m {
		return d
	}
	return nil
}

// applyDefect corrupts the machine's state hash or the command's result if c triggers a defect. It returns the result to
// pass to the server.
func (m *machine) applyDefect(c command, index uint64, result []byte) []byte {
	if d := m.activeDefect(server.DifferenceState); d != nil && d.call == c.number {
		d.index, m.flaw = raft.Index(index), 1
	}
	if d := m.activeDefect(server.DifferenceResults); d != nil && d.call == c.number {
		d.index, d.cured = raft.Index(index), true
		return append(slices.Clip(result), 1)
	}
	return result
}

// checkFinding checks an event that reports a difference or a quarantine.
func (o *groupOracle) checkFinding(r *replica, e *server.Event) {
	switch d := o.defect; {
	case e.Err == nil:
	case d == nil && e.Kind == server.EventQuarantine && r.host.snapshotCorrupted: // Allowed: a fault may have damaged the stored results of state checks.
	case d == nil:
		o.world.fail(checkNoFalseReport, "server %v group %d reports, although all replicas agree: %s", r.host, o.group, firstLine(e.Err))
	case e.Kind == server.EventQuarantine && (r.host != d.host || !d.quarantines):
		o.world.fail(checkNoFalseReport, "server %v group %d is quarantined, although no majority of the voters has another state", r.host, o.group)
	}
}

// checkDefectIsFound makes one voter of the first group diverge, and checks that the servers report it. It does so in
// half of the runs whose members are all healthy.
func (w *world) checkDefectIsFound() {
	o, choice := w.oracle.groups[0], mixHash(w.plan.Seed, 33)
	if w.failure != nil || w.userOracle != nil || choice%2 == 0 || !w.allMembersHealthy(0) || w.leaderOf(0) == nil {
		return
	}
	w.endHashPauses()
	followers := w.followersOfOneProgram()
	if len(followers) < 2 {
		return
	}
	leader, membership := w.leaderOf(0).host, o.committedMembership().Membership
	d := &defect{kind: server.DifferenceState, host: followers[0]}
	o.defect = d
	switch choice / 2 % 8 {
	case 0:
		d.kind = server.DifferenceResults
		w.triggerDefect(d)
	case 1:
		d.kind = server.DifferenceRestore
		w.checkLossyRestore(d)
	case 2: // Keep only a bare majority running, so that the defective server cannot be outvoted.
		for _, h := range followers[len(membership.Voters)/2:] {
			h.kill(time.Hour)
		}
		w.triggerDefect(d)
		d.quarantines = true
		for _, h := range followers {
			h.start()
		}
	case 3, 4:
		d.host = leader
		fallthrough
	default:
		d.quarantines = true
		w.triggerDefect(d)
		w.checkQuarantine(d)
	}
}

// followersOfOneProgram returns the first group's voting followers, or nil unless all members run the leader's program.
func (w *world) followersOfOneProgram() (followers []*host) {
	leader, membership := w.leaderOf(0), w.oracle.groups[0].committedMembership().Membership
	hasOtherProgram := func(m raft.Member) bool { return w.hostOf(m).program != leader.host.program }
	if w.failure != nil || leader == nil || slices.ContainsFunc(membership.Members(), hasOtherProgram) {
		return nil
	}
	for _, v := range membership.Voters {
		if h := w.hostOf(v); h != leader.host {
			followers = append(followers, h)
		}
	}
	return followers
}

// endHashPauses restarts the first group's members if a fault has recently slowed the computation of a state hash. A server
// cannot distinguish such a fault from a large state, so it may stop hashing for many minutes to stay within its time budget.
func (w *world) endHashPauses() {
	if w.now >= w.hashesPausedUntil {
		return
	}
	w.traceBoth("all members of group 1 restart, to end the pause after a slow state hash")
	for _, m := range w.oracle.groups[0].committedMembership().Membership.Members() {
		w.hostOf(m).kill(0)
	}
	w.runUntil(w.now + w.plan.ElectionTimeoutMax)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	w.waitForPreferredLeaders()
}

// hashPauseMax is the longest time that a server waits between two state hashes, in units of Plan.StepMax: 125 times the
// duration of a hash, for each of three groups.
const hashPauseMax = 3 * 125

// defectTimeout is the time in which a difference must be reported.
func (w *world) defectTimeout() time.Duration {
	return 2*w.plan.checkInterval() + hashPauseMax*w.plan.StepMax + reactionTimeouts*w.plan.ElectionTimeoutMax
}

// checkInterval returns the time between two automatic state checks.
func (p *Plan) checkInterval() time.Duration {
	return [...]time.Duration{2 * p.HeartbeatInterval, p.ElectionTimeoutMax, 2 * time.Second}[p.Seed/7%3]
}

// triggerDefect executes the command that makes the defective server differ, and waits for the reports.
func (w *world) triggerDefect(d *defect) {
	// Let a state check run first. Servers compare command results only between two checks in which the same processes took part.
	w.probeGroup(0, CallAppend)
	w.runUntil(w.now + w.plan.checkInterval() + 3*w.plan.ElectionTimeoutMax)
	// Wait only for the first group's leader. Another group may have lost its majority when servers were stopped for this check.
	w.waitFor(convergenceTimeout, checkLeaderElected, func() string { return w.missingWorkingLeader() })
	if w.failure != nil {
		return
	}
	// Move the defect to another voter if its server has become leader, because the leader must return the correct result
	// to the caller.
	if leader := w.leaderOf(0); d.kind == server.DifferenceResults && leader.host == d.host {
		voters := leader.seen.membership.Voters
		d.host = w.hostOf(voters[slices.IndexFunc(voters, func(v raft.Member) bool { return w.hostOf(v) != d.host })])
	}
	w.traceBoth("the next command changes the %s of server %v", d.kind, d.host)
	d.call = w.probeGroup(0, CallAppend).number
	w.waitFor(w.defectTimeout(), checkDifferenceFound, func() string {
		for _, h := range w.hosts {
			if h.up && w.isMember(0, h) && !h.reports(d) {
				return sprintf("server %v does not report that the %s of server %v differs at entry %d: %+v", h, d.kind, d.host, d.index, h.replicas[0].core.Status().Checks.Differences)
			}
		}
		return ""
	})
}

// reports returns whether the server's status names the defective server, and a range that contains the defect's entry.
func (h *host) reports(d *defect) bool {
	return slices.ContainsFunc(h.replicas[0].core.Status().Checks.Differences, func(found server.Difference) bool {
		return found.Kind == d.kind && slices.Contains(found.Servers, d.host.id) && found.First <= d.index && d.index <= found.Last
	})
}

// checkLossyRestore restarts a server whose Restore produces a state that differs from the snapshot. The server must
// report the difference.
func (w *world) checkLossyRestore(d *defect) {
	if w.plan.Durable { // Skip a durable machine, which starts from its own storage instead of a snapshot.
		w.oracle.groups[0].defect = nil
		return
	}
	r := d.host.replicas[0]
	w.takeHashedSnapshot(r)
	if w.failure != nil {
		return
	}
	w.traceBoth("server %v loses a part of its state in Restore", d.host)
	d.index, d.quarantines = r.log.durable.snapshot.Index, true
	d.host.kill(0)
	w.waitFor(w.defectTimeout(), checkDifferenceFound, func() string {
		if !d.host.up || !d.host.reports(d) {
			return sprintf("server %v does not report that its snapshot at %d was restored to another state", d.host, d.index)
		}
		return ""
	})
}

// snapshotHashPauseMax is like hashPauseMax, for the hashes of snapshots.
const snapshotHashPauseMax = 3 * 500

// takeHashedSnapshot takes snapshots until the newest one has a stored state hash, without which the restored state cannot be
// verified. Several may be needed, because a server can skip hashes for a while to stay within the time budget for StateHash.
func (w *world) takeHashedSnapshot(r *replica) {
	old, timeout := r.log.durable.snapshot.Index, w.plan.ElectionTimeoutMax
	within := 2*snapshotHashPauseMax*w.plan.StepMax + reactionTimeouts*timeout
	for end := w.now + within; w.failure == nil; {
		if w.now >= end {
			w.fail(checkDifferenceFound, "server %v has stored no state hash with its snapshots for %v", r.host, within)
		}
		if w.leaderOf(0) != nil {
			w.probeGroup(0, CallAppend)
		}
		w.runUntil(w.now + timeout)
		err := w.awaitRequest(r, checkConverges, func(done server.Completion) { r.inputs.TakeSnapshot(done) })
		if err != nil {
			w.fail(checkConverges, "server %v is healthy, but takes no snapshot: %s", r.host, firstLine(err))
		}
		for next := w.now + timeout; w.failure == nil && w.now < next; w.runUntil(w.now + 20*time.Millisecond) {
			if index := r.log.durable.snapshot.Index; index > old && r.savesInFlight == 0 && r.hasSnapshotHash(index) {
				return
			}
		}
	}
}

// hasSnapshotHash reports whether the server has stored the state hash of its snapshot at the given index.
func (r *replica) hasSnapshotHash(index raft.Index) bool {
	var hashes []wire.SnapshotHash
	record, err := r.host.store.files.ReadRecord(r.group, "snapshot_hashes")
	if err == nil {
		err = wire.DecodeClientValue(record, &hashes)
	}
	if err != nil && !errors.Is(err, persistentlog.ErrNoRecord) {
		r.host.world.fail(checkDifferenceFound, "the state hashes of server %v cannot be read: %s", r.host, firstLine(err))
	}
	return slices.ContainsFunc(hashes, func(h wire.SnapshotHash) bool { return h.Index == index })
}

// awaitRequest submits a request to a replica, and returns its error. The run fails check c if no answer arrives.
func (w *world) awaitRequest(r *replica, c *check, submit func(done server.Completion)) (err error) {
	missing := sprintf("server %v does not answer a request", r.host)
	submit(w.completeLater(func(_ []byte, failed error) { missing, err = "", failed }))
	r.scheduleTurn()
	w.waitFor(convergenceTimeout, c, func() string { return missing })
	return err
}

// checkQuarantine checks that the defective server serves nothing, also after a restart, but keeps its vote. Then it
// replaces the server's state, which must end the quarantine.
func (w *world) checkQuarantine(d *defect) {
	h, timeout := d.host, w.plan.ElectionTimeoutMax
	w.waitFor(reactionTimeouts*timeout, checkQuarantined, func() string {
		if r := w.leaderOf(0); !h.replicas[0].core.Status().Checks.Quarantined || r == nil || r.host == h {
			return sprintf("server %v differs from the majority, but is not quarantined, or no other server leads", h)
		}
		return ""
	})
	w.checkServesNothing(h)
	w.runUntil(w.now + timeout)
	h.crash(0)
	w.runUntil(w.now + time.Millisecond)
	w.checkServesNothing(h)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
	w.checkServesNothing(h)
	if w.failure != nil {
		return
	}
	w.countSituation(sawQuarantine)
	w.traceBoth("so many servers crash that the group needs the vote of the quarantined server")
	voters, leader := w.oracle.groups[0].committedMembership().Membership.Voters, w.leaderOf(0).host
	down := []*host{leader}
	for _, v := range voters {
		if other := w.hostOf(v); other != h && other != leader {
			down = append(down, other)
		}
	}
	for _, other := range down[:(len(voters)-1)/2] {
		other.crash((leaderWaitTimeouts + 1) * timeout)
	}
	w.waitFor(leaderWaitTimeouts*timeout, checkQuarantined, func() string {
		if r := w.leaderOf(0); r == nil || r.host == h || r.seen.commit < r.seen.next-1 {
			return sprintf("group 1 commits nothing, although a majority runs that includes the quarantined server %v", h)
		}
		return ""
	})
	w.checkCure(d)
}

// checkServesNothing checks that a quarantined server refuses to serve reads, take a snapshot or send a snapshot chunk.
func (w *world) checkServesNothing(h *host) {
	if w.failure != nil {
		return
	}
	r := h.replicas[0]
	refusals := map[string]error{"a chunk of a snapshot": r.core.CheckServable(r.seen.snapshot)}
	if r.machine.flaw != 0 {
		refusals["a linearizable read"] = w.awaitRequest(r, checkAnswered, func(done server.Completion) {
			r.inputs.Query([]byte{0}, raft.Consistency{}, false, done)
		})
		refusals["a local read"] = w.awaitRequest(r, checkAnswered, func(done server.Completion) {
			if j, ok := r.core.QueryLocal([]byte{0}, done); ok {
				r.startJob(j)
			} else {
				done.Complete(nil, server.ErrNotReady)
			}
		})
		refusals["a snapshot"] = w.awaitRequest(r, checkAnswered, func(done server.Completion) { r.inputs.TakeSnapshot(done) })
	}
	for _, what := range []string{"a chunk of a snapshot", "a linearizable read", "a local read", "a snapshot"} {
		if err, asked := refusals[what]; asked && err == nil {
			w.fail(checkQuarantined, "server %v must be quarantined, but serves %s", h, what)
		}
	}
}

// checkCure replaces the state of the defective server. After the next state check, no server may report the difference
// or a quarantine.
func (w *world) checkCure(d *defect) {
	d.cured = true
	err := errors.New("not tried")
	for try := 0; err != nil && w.failure == nil; try++ {
		if try == adminTriesMax {
			w.fail(checkQuarantined, "the state of server %v cannot be replaced: %s", d.host, firstLine(err))
		}
		w.runUntil(w.now + w.plan.ElectionTimeoutMax)
		w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
		// Run a state check before each retry: a restarted server must take part in one before its state can be replaced.
		if leader := w.leaderOf(0); leader != nil && try > 0 {
			_ = w.awaitRequest(leader, checkQuarantined, func(done server.Completion) { leader.inputs.Check(server.CheckNow, done) }) // Ignore errors: the next try checks again.
		}
		r := d.host.replicas[0]
		err = w.awaitRequest(r, checkQuarantined, func(done server.Completion) { r.inputs.ReplaceState(false, done) })
	}
	w.waitFor(w.defectTimeout(), checkQuarantined, func() string {
		for _, h := range w.hosts {
			if !w.isMember(0, h) {
				continue
			}
			if r := h.replicas[0]; r.machine.flaw != 0 || r.core.Status().Checks.Quarantined || h.reports(d) {
				return fmt.Sprintf("the state of server %v was replaced, but server %v reports %+v", d.host, h, r.core.Status().Checks)
			}
		}
		return ""
	})
}
