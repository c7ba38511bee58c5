package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"slices"
	"sort"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// change is one change of the simulator's state machine, as recorded on the first server that made it.
type change struct {
	index  uint64
	hash   uint64 // the hash of the state after the change
	number uint32 // the number of the command; 0 if a timer fired
	result []byte
}

// keyHistory records the value of one key after each of its changes.
type keyHistory struct {
	versions []keyVersion
	list     []uint32
}

type keyVersion struct {
	count    uint64 // the number of the change, counted over all keys
	register uint32
	list     []uint32
}

// versionAt returns the value of the key after count changes.
func (h *keyHistory) versionAt(count uint64) (v keyVersion) {
	if at := sort.Search(len(h.versions), func(i int) bool { return h.versions[i].count > count }); at > 0 {
		v = h.versions[at-1]
	}
	return v
}

// op records one call and its outcome.
type op struct {
	kind                CallKind
	number              uint32
	key                 uint8
	expect              uint32 // the value that a swap expects
	client              *simClient
	group               *groupOracle
	handle              client.Handle
	consistency         raft.Consistency
	invoked             time.Duration
	returned            time.Duration
	acknowledgedAtStart uint64 // the highest change count that any caller had seen when the call started
	clientSeenAtStart   uint64 // the highest change count that this call's client had seen when the call started
	changeNumber        uint64 // the number of the state change that this command made; 0 if it has not been executed
	executedAt          time.Duration
	ended               bool
	refused             bool
	waiter              *waiter // nil unless the call is a waiting query
	skipsUser           bool    // see userMachine.admit
	err                 error
	result              []byte
}

// isReadOnly reports whether the call leaves the state unchanged.
func (k *op) isReadOnly() bool { return k.kind >= CallRead }

// newOp records the start of a call.
func (w *world) newOp(kind CallKind, key uint8, g *groupOracle) *op {
	k := &op{kind: kind, number: uint32(len(g.world.oracle.ops) + 1), key: key % keysMax, group: g, invoked: w.now, acknowledgedAtStart: g.acknowledged}
	w.oracle.ops = append(w.oracle.ops, k)
	return k
}

// recordExecution checks an executed command against the first execution of that change, and against the call that sent
// it.
func (o *groupOracle) recordExecution(m *machine, c command, e statemachine.Entry, result []byte) {
	w := o.world
	ch := change{index: e.Index, hash: m.hash(), number: c.number, result: result}
	if raft.Index(e.Index) > o.commitMax {
		w.fail(checkApplyOrder, "server %d group %d applied entry %d, but only %d is committed", m.server, o.group, e.Index, o.commitMax)
	}
	if !o.recordChange(m, ch) {
		return
	}
	if c.number == 0 || int(c.number) > len(w.oracle.ops) || w.oracle.ops[c.number-1].group != o {
		w.fail(checkNoPhantoms, "server %d group %d executed command %d, which no client sent", m.server, o.group, c.number)
		return
	}
	o.checkAfterRollbacks(m, entryID{raft.Index(e.Index), raft.Term(e.Term)})
	o.checkAdmitted(entryID{raft.Index(e.Index), raft.Term(e.Term)})
	k := w.oracle.ops[c.number-1]
	switch {
	case k.changeNumber != 0:
		w.fail(checkAtMostOnce, "group %d executed command %d twice, as change %d and as change %d", o.group, c.number, k.changeNumber, m.count)
	case k.refused:
		w.fail(checkRefusedNotExecuted, "group %d executed command %d, although it was refused: %s", o.group, c.number, firstLine(k.err))
	}
	k.changeNumber, k.executedAt = m.count, w.now
	h, cell := &o.keys[c.key%keysMax], &m.cells[c.key%keysMax]
	if c.kind == commandAppend {
		h.list = append(h.list, c.number)
	}
	h.versions = append(h.versions, keyVersion{m.count, cell.register, h.list})
}

// recordExpiry is like recordExecution, for a timer that has fired.
func (o *groupOracle) recordExpiry(m *machine, index uint64) {
	o.recordChange(m, change{index: index, hash: m.hash()})
}

// recordChange compares a change with the recorded change of the same number. If none is recorded yet, it records this
// one and returns true.
func (o *groupOracle) recordChange(m *machine, ch change) bool {
	n := uint64(len(o.changes))
	switch {
	case m.count == n+1:
		o.changes = append(o.changes, ch)
		return true
	case m.count > n+1:
		o.world.fail(checkApplyOrder, "server %d group %d made change %d at entry %d, but no server has made change %d", m.server, o.group, m.count, ch.index, n+1)
	default:
		was := &o.changes[m.count-1]
		if was.index != ch.index || was.hash != ch.hash || was.number != ch.number || !bytes.Equal(was.result, ch.result) {
			o.world.fail(checkSameState, "server %d group %d: change %d is command %d at entry %d with state %016x, but on another server command %d at entry %d with state %016x",
				m.server, o.group, m.count, ch.number, ch.index, ch.hash, was.number, was.index, was.hash)
		}
	}
	return false
}

// checkMachineState compares a state machine's whole state with the expected state after its last change.
func (o *groupOracle) checkMachineState(m *machine, what string) {
	m.checkNotOnTrial(what)
	switch {
	case m.count == 0:
	case m.count > uint64(len(o.changes)) || o.changes[m.count-1].hash != m.hash():
		o.world.fail(checkSnapshot, "server %d group %d %s at change %d, but its state is not the one after that change", m.server, o.group, what, m.count)
	}
	if m.user != nil {
		m.user.checkState(m.count, what)
	}
}

// finish records the outcome of a call, and checks it against the commands that were executed.
func (k *op) finish(result []byte, err error) {
	o, w := k.group, k.group.world
	if k.ended {
		w.fail(checkAnswered, "call %d was answered twice: %s", k.number, firstLine(err))
		return
	}
	k.ended, k.returned, k.err, k.result = true, w.now, err, slices.Clone(result)
	w.addToDigest(uint64(k.number)<<32 ^ k.changeNumber)
	w.traceFull("call %d, %s of key %d in group %d, ends: %x %s", k.number, k.kind, k.key, o.group, k.result, firstLine(err))
	k.traceUserEnd()
	if k.waiter != nil {
		k.waiter.checkAnswer(result, err)
	}
	if known := k.changesRevealed(); k.client != nil {
		k.client.changesSeen = max(k.client.changesSeen, known)
	}
	switch {
	case err == nil && k.isReadOnly():
		k.checkReadResult(result)
	case err == nil:
		k.checkCommandResult(result)
	case errors.Is(err, client.ErrUnknown):
		w.countSituation(sawUnknownOutcome)
	case errors.Is(err, client.ErrResultTooLarge):
		w.countSituation(sawResultTooLarge)
		if k.changeNumber == 0 || k.kind != CallLarge {
			w.fail(checkAtMostOnce, "call %d failed with ErrResultTooLarge, but produced no oversized result (executed as change %d; 0 means never)", k.number, k.changeNumber)
		}
		o.recordAcknowledged(k.changeNumber)
	case k.isReadOnly():
		w.countSituation(sawReadRefused)
	default:
		k.refused = true
		if errors.Is(err, client.ErrTooLarge) {
			w.countSituation(sawTooLarge)
		}
		if k.changeNumber != 0 {
			w.fail(checkRefusedNotExecuted, "call %d was refused, but executed as change %d: %s", k.number, k.changeNumber, firstLine(err))
		}
	}
}

// checkCommandResult checks the result of a successful command.
func (k *op) checkCommandResult(result []byte) {
	o, w := k.group, k.group.world
	switch {
	case k.changeNumber == 0 || len(result) < 8:
		w.fail(checkAtMostOnce, "call %d was answered with %x, but never executed", k.number, result)
		return
	case !bytes.Equal(result, o.changes[k.changeNumber-1].result):
		w.fail(checkAtMostOnce, "call %d was answered with %x, but its result was %x", k.number, result, o.changes[k.changeNumber-1].result)
	case k.changeNumber <= k.acknowledgedAtStart:
		w.fail(checkFreshRead, "call %d was executed as change %d, but a client had already seen %d changes before the call began", k.number, k.changeNumber, k.acknowledgedAtStart)
	}
	o.recordAcknowledged(k.changeNumber)
}

// checkStatusResult checks the answer to a barrier, status or members request. A status is the server's own view, so it
// may be stale.
func (k *op) checkStatusResult(result []byte) {
	w := k.group.world
	switch k.kind {
	case CallBarrier:
		w.countSituation(sawBarrier)
	case CallStatus:
		w.countSituation(sawStatus)
		var st wire.ClientStatus
		err := (&wire.ClientResponse{Result: result}).ClientValue(&st)
		if err != nil || len(st.Groups) != 1 || st.Groups[0].Group != uint64(k.group.group) || st.Groups[0].Applied > st.Groups[0].Commit {
			w.fail(checkNoPhantoms, "status request %d was answered with %+v: %v", k.number, st, err)
		}
	case CallMembers:
		w.countSituation(sawMembers)
		at, err := client.ParseMembership(result)
		if err != nil || len(at.Membership.Voters) > 0 && !k.group.wasCommitted(at) {
			w.fail(checkNoPhantoms, "request %d for the members was answered with %+v: %v", k.number, at, err)
		}
	}
}

// checkReadResult checks that a read is fresh enough and returns the right value.
func (k *op) checkReadResult(result []byte) {
	o, w := k.group, k.group.world
	if k.kind >= CallBarrier {
		k.checkStatusResult(result)
		return
	}
	if len(result) < 12 {
		w.fail(checkNoPhantoms, "read %d was answered with %x", k.number, result)
		return
	}
	count := binary.BigEndian.Uint64(result)
	if count > uint64(len(o.changes)) {
		w.fail(checkNoPhantoms, "read %d included %d changes, but there are only %d", k.number, count, len(o.changes))
		return
	}
	if k.kind == CallLocal {
		w.countSituation(sawLocalRead)
	} else {
		w.countSituation(sawReadServed)
		if least := k.changesRequired(); count < least {
			w.fail(checkFreshRead, "%s read %d included %d changes, but had to include %d", k.consistency, k.number, count, least)
		}
		o.recordAcknowledged(count)
	}
	want := o.keys[k.key].versionAt(count)
	got := result[12:]
	same := binary.BigEndian.Uint32(result[8:]) == want.register && len(got) == 4*len(want.list)
	for i := 0; same && i < len(want.list); i++ {
		same = binary.BigEndian.Uint32(got[4*i:]) == want.list[i]
	}
	if !same {
		w.fail(checkNoPhantoms, "read %d of key %d after %d changes returned %x, which is not the value at that time", k.number, k.key, count, result[8:])
	}
	if k.client != nil {
		k.client.registers[k.key] = want.register
	}
}

// acknowledgement records the time at which any caller first saw a change count.
type acknowledgement struct {
	at    time.Duration
	count uint64
}

// recordAcknowledged records that a caller has seen count changes.
func (o *groupOracle) recordAcknowledged(count uint64) {
	if count > o.acknowledged {
		o.acknowledged = count
		o.acknowledgements = append(o.acknowledgements, acknowledgement{o.world.now, count})
	}
}

// acknowledgedBefore returns the highest change count that any caller had seen before the given time.
func (o *groupOracle) acknowledgedBefore(at time.Duration) uint64 {
	k := sort.Search(len(o.acknowledgements), func(i int) bool { return o.acknowledgements[i].at >= at })
	if k == 0 {
		return 0
	}
	return o.acknowledgements[k-1].count
}

// mustBeLinearizable reports whether a call belongs in the linearizability check. A lease read is included only if the
// clocks stay within the drift bound.
func (k *op) mustBeLinearizable() bool {
	switch k.consistency.Level {
	case raft.Linearizable:
		return true
	case raft.Lease:
		return !k.group.world.plan.Drifts
	}
	return false
}

// changesRevealed returns the change count that the call's answer reveals, or 0 if it reveals none.
func (k *op) changesRevealed() uint64 {
	switch {
	case k.kind == CallRead && k.err == nil && len(k.result) >= 8:
		return binary.BigEndian.Uint64(k.result)
	case !k.isReadOnly() && (k.err == nil || errors.Is(k.err, client.ErrResultTooLarge)):
		return k.changeNumber
	}
	return 0
}

// changesRequired returns the number of changes that a read must include. A linearizable read must include all changes
// acknowledged before it started. A bounded read must include those acknowledged more than MaxAge earlier, and all that
// its own client has seen.
func (k *op) changesRequired() uint64 {
	p := k.group.world.plan
	switch {
	case k.mustBeLinearizable():
		return k.acknowledgedAtStart
	// The age bound may rely on a lease, so it needs correct clocks.
	case k.consistency.Level == raft.Bounded && k.consistency.MaxAge > 0 && !p.Drifts:
		age := time.Duration(float64(k.consistency.MaxAge) / p.slowestClockRate())
		return max(k.clientSeenAtStart, k.group.acknowledgedBefore(k.invoked-age))
	case k.consistency.Level == raft.Bounded:
		return k.clientSeenAtStart
	}
	return 0
}

// slowestClockRate returns the lowest rate of any clock in the run.
func (p *Plan) slowestClockRate() float64 {
	rate := 1.0
	for i := range p.Faults {
		if f := &p.Faults[i]; f.Kind == FaultClock {
			rate = min(rate, f.X)
		}
	}
	return rate
}

// observeRead checks a read when the server answers it. One process must never return an older state than it has
// returned before.
func (d *serverCall) observeRead(result []byte, err error) {
	w := d.conn.world
	group := d.group
	if int(group) > len(d.conn.host.replicas) || group < 1 {
		return
	}
	r := d.conn.host.replicas[group-1]
	leads, level := r.seen.role == raft.RoleLeader, d.consistency.Level
	switch {
	case err == nil && len(result) >= 8:
		count := binary.BigEndian.Uint64(result)
		if count < r.changesRead {
			w.fail(checkMonotonicReads, "server %v group %d answers a %s read with %d changes, but answered an earlier read with %d", r.host, group, d.consistency, count, r.changesRead)
		}
		r.changesRead = count
		switch {
		case level == raft.Linearizable && !leads:
			w.countSituation(sawFollowerRead)
		case level == raft.Lease && leads && r.seen.lease:
			w.countSituation(sawLeaseRead)
		case level == raft.Bounded && !leads:
			w.countSituation(sawBoundedRead)
		}
	case leads || level == raft.Stale:
	case wire.CodeOf(err) == wire.CodeNotLeader, errors.Is(err, server.ErrNoLeader), errors.Is(err, server.ErrBehind):
		w.countSituation(sawFollowerReadRefused)
	}
}
