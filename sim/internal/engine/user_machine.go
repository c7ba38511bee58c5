package engine

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// userMachine is one server's instance of the user's state machine. It runs inside the simulator's own state machine,
// which numbers the changes. After each change, the instance is compared with the first instance that made that change.
type userMachine struct {
	oracle           *userOracle
	server           raft.ServerID
	machine          statemachine.StateMachine
	program          *program
	rules            userRules
	batcher          statemachine.BatchApplier
	scheduled        statemachine.Scheduled
	refusedSnapshots int   // number of snapshots refused in a row
	readErr          error // the error that the reader returned during the last Restore

	held *heldView // may be nil
}

// refusedSnapshotsMax is how many snapshots in a row the state machine must refuse for the run to fail. Each snapshot is
// attempted several times, and commands are executed between the snapshots.
const refusedSnapshotsMax = 3

// cloneEntry returns a copy of the entry for the user's state machine, which may wrongly keep or modify the command.
func (e userEntry) cloneEntry() statemachine.Entry {
	own := e.Entry
	own.Command = bytes.Clone(own.Command)
	return own
}

// toUserEntry removes the simulator's own header from a command.
func toUserEntry(e statemachine.Entry) userEntry {
	e.Command = e.Command[min(commandBytes, len(e.Command)):]
	return userEntry{Entry: e}
}

// poisonByte is written over a command's bytes after the state machine's method has returned. This exposes a state
// machine that keeps the slice.
const poisonByte = 0xdb

func poisonBytes(b []byte) {
	for i := range b {
		b[i] = poisonByte
	}
}

// apply executes a command. count is the number of this change in the simulator's state machine.
func (g *userMachine) apply(count uint64, e statemachine.Entry) {
	if g.skips(e) {
		g.oracle.recordChange(g, count, &userEntry{Entry: statemachine.Entry{Index: e.Index, Time: e.Time}, expire: true, skipped: true}, nil, true)
		return
	}
	if g.batcher != nil {
		g.applyBatch(count, []statemachine.Entry{e})
		return
	}
	entry := toUserEntry(e)
	lent := entry.cloneEntry()
	var result []byte
	if !g.oracle.callMachine(g, count, &entry, "Apply", func() { result = g.machine.Apply(lent) }) {
		return
	}
	g.oracle.recordChange(g, count, &entry, result, true)
	poisonBytes(lent.Command)
}

// applyBatch executes a batch of commands, starting with change number first. The state can only be checked after the
// last one.
func (g *userMachine) applyBatch(first uint64, entries []statemachine.Entry) {
	if g.batcher == nil || slices.ContainsFunc(entries, g.skips) {
		for i := range entries {
			g.apply(first+uint64(i), entries[i])
		}
		return
	}
	lent, results := make([]statemachine.Entry, len(entries)), make([][]byte, len(entries))
	own := make([]userEntry, len(entries))
	for i := range entries {
		own[i] = toUserEntry(entries[i])
		lent[i] = own[i].cloneEntry()
	}
	last := len(entries) - 1
	what := fmt.Sprintf("ApplyBatch of %d commands", len(entries))
	if !g.oracle.callMachine(g, first+uint64(last), &own[last], what, func() { g.batcher.ApplyBatch(lent, results) }) {
		return
	}
	for i := range own {
		g.oracle.recordChange(g, first+uint64(i), &own[i], results[i], i == last)
		poisonBytes(lent[i].Command)
	}
}

// isScheduled reports whether the user's state machine implements statemachine.Scheduled.
func (g *userMachine) isScheduled() bool { return g != nil && g.scheduled != nil }

// nextDue returns the earlier of two timers: that of the user's state machine, and that of the simulator's. The caller
// passes the simulator's timer as own, or 0 if it is not set.
func (g *userMachine) nextDue(own int64) (nanos int64, ok bool) {
	if g.scheduled == nil {
		return own, own != 0
	}
	g.oracle.callMachine(g, 0, nil, "NextDue", func() { nanos, ok = g.scheduled.NextDue() })
	if own != 0 && (!ok || own < nanos) {
		return own, true
	}
	return nanos, ok
}

// expire fires the timers that are due, and checks that none is still due afterwards.
func (g *userMachine) expire(count, index uint64, nanos int64) {
	entry := userEntry{Entry: statemachine.Entry{Index: index, Time: nanos}, expire: true}
	if g.scheduled != nil {
		if !g.oracle.callMachine(g, count, &entry, "Expire", func() { g.scheduled.Expire(index, nanos) }) {
			return
		}
		var due int64
		var ok bool
		if g.oracle.callMachine(g, count, &entry, "NextDue", func() { due, ok = g.scheduled.NextDue() }) && ok && due <= nanos {
			g.oracle.fail(checkUserExpiry, g, count, &entry, nil, "%v: after %s NextDue returned %d", statemachine.ErrStillDue, &entry, due)
			return
		}
	}
	g.oracle.recordChange(g, count, &entry, nil, true)
}

// query runs a query. The query must not change the state, and all instances must give the same answer in the same
// state.
func (g *userMachine) query(count uint64, q []byte) {
	lent := bytes.Clone(q)
	if count > 0 && count <= uint64(len(g.oracle.changes)) {
		apply.SetQueryTime(g.machine, g.oracle.changes[count-1].entry.Time)
	}
	var before userState
	if g.oracle.hasHasher || g.oracle.checksEveryChange {
		before = g.oracle.fingerprint(g)
	}
	var answer userAnswer
	if !g.oracle.callMachine(g, count, nil, "Query of "+formatBytes(q), func() {
		result, err := g.machine.Query(lent)
		if err != nil {
			g.oracle.failedQueries++
			g.oracle.lastQueryError = err
		}
		answer = userAnswer{result: string(result), failed: err != nil, server: g.server}
	}) {
		return
	}
	poisonBytes(lent)
	if before.known {
		after := g.oracle.fingerprint(g)
		if sums := before.differingHashes(after); sums != nil {
			g.oracle.fail(checkUserQuery, g, count, nil, sums, "the query %s changed the state of server %d, which %s: hash %016x, and then %016x%s",
				formatBytes(q), g.server, g.oracle.describePosition(count), sums[0], sums[1], before.describeDifference(after))
			return
		}
	}
	g.oracle.recordAnswer(g, count, q, answer)
	g.useView(count, q, answer)
}

// snapshot captures the state of the user's state machine. The argument own is the encoded state of the simulator's state
// machine, which comes first in the snapshot.
func (g *userMachine) snapshot(count uint64, own []byte) (statemachine.Snapshot, error) {
	s := &userSnapshot{machine: g, count: count, rules: g.rules, simPart: own}
	s.state = g.oracle.fingerprint(g)
	var err error
	if !g.oracle.callMachine(g, count, nil, "Snapshot", func() { s.userPart, err = machinetest.TakeSnapshot(g.machine) }) {
		return nil, errUserMachine
	}
	if err == nil && s.userPart == nil {
		g.oracle.fail(checkUserCapture, g, count, nil, nil, "Snapshot of server %d, which %s, returned neither a snapshot nor an error",
			g.server, g.oracle.describePosition(count))
		return nil, errUserMachine
	}
	if err != nil {
		g.refusedSnapshots++
		if g.refusedSnapshots >= refusedSnapshotsMax {
			g.oracle.fail(checkUserCapture, g, count, nil, nil, "Snapshot of server %d, which %s, returned an error on all %d attempts, with commands between them; the last error: %v",
				g.server, g.oracle.describePosition(count), g.refusedSnapshots*machinetest.SnapshotTries, err)
		}
		g.oracle.world.traceBoth("server %d refuses a snapshot: %v", g.server, err)
		return nil, err
	}
	g.refusedSnapshots = 0
	g.oracle.snapshots++
	g.oracle.world.traceFull("server %d captures its state after change %d", g.server, count)
	g.oracle.world.traceUser("server %d takes a snapshot; it %s", g.server, g.oracle.describeIndex(count))
	if s.state.known {
		g.oracle.recordState(g, count, s.state)
	}
	return s, nil
}

// errUserMachine aborts the current operation after the user's state machine has failed. The run has already recorded
// the cause.
var errUserMachine = fmt.Errorf("sim: the state machine has failed")

// userSnapshot is a snapshot of both state machines. It consists of the length of the simulator's part, that part, and
// the user's part.
type userSnapshot struct {
	machine  *userMachine
	count    uint64
	rules    userRules
	simPart  []byte
	userPart statemachine.Snapshot
	state    userState // the user's state when the snapshot was captured
}

// WriteTo implements statemachine.Snapshot. The written snapshot is then restored into a new machine, and both states
// are compared.
func (s *userSnapshot) WriteTo(w io.Writer) (int64, error) {
	g := s.machine
	head := binary.BigEndian.AppendUint32(make([]byte, 0, 4+len(s.simPart)), uint32(len(s.simPart)))
	if _, err := w.Write(append(head, s.simPart...)); err != nil {
		return 0, err
	}
	to := &recordingWriter{w: w}
	var n int64
	var err error
	if !g.oracle.callMachine(g, s.count, nil, "Snapshot.WriteTo", func() { n, err = s.userPart.WriteTo(to) }) {
		return 0, errUserMachine
	}
	switch {
	case to.err != nil && err == nil:
		g.oracle.fail(checkUserSnapshot, g, s.count, nil, nil, "the writer failed (%v), but Snapshot.WriteTo returned no error", to.err)
		return 0, errUserMachine
	case err != nil && to.err == nil:
		g.oracle.fail(checkUserSnapshot, g, s.count, nil, nil, "Snapshot.WriteTo failed: %v", err)
		return 0, errUserMachine
	case err != nil: // Return the writer's own error, because the user's error may no longer match it with errors.Is.
		return 4 + int64(len(s.simPart)) + n, to.err
	}
	s.checkRestore(to.written.Bytes())
	return 4 + int64(len(s.simPart)) + n, nil
}

// checkRestore restores the written snapshot into a new instance, and compares the result with the state at the
// capture.
func (s *userSnapshot) checkRestore(stream []byte) {
	g := s.machine
	fresh := g.oracle.newMachine(g.server, g.program)
	err := fresh.tell(s.rules)
	if err != nil || !g.oracle.callMachine(fresh, s.count, nil, "Restore", func() { err = fresh.machine.Restore(bytes.NewReader(stream)) }) {
		return
	}
	if err == nil {
		err = fresh.tell(s.rules)
	}
	if err != nil {
		g.oracle.fail(checkUserSnapshot, g, s.count, nil, nil, "the snapshot of server %d, which %s, cannot be restored: %v", g.server, g.oracle.describePosition(s.count), err)
		return
	}
	state := g.oracle.fingerprint(fresh)
	if sums := s.state.differingHashes(state); sums != nil {
		g.oracle.fail(checkUserSnapshot, g, s.count, nil, sums,
			"the snapshot of server %d, which %s, produces a different state when it is restored into a new machine: hash %016x when captured, %016x after the restore%s",
			g.server, g.oracle.describePosition(s.count), sums[0], sums[1], s.state.describeDifference(state))
	}
}

// Close implements statemachine.Snapshot.
func (s *userSnapshot) Close() error {
	var err error
	s.machine.oracle.callMachine(s.machine, s.count, nil, "Snapshot.Close", func() { err = s.userPart.Close() })
	return err
}

// recordingWriter records the bytes that are written and the first error.
type recordingWriter struct {
	w       io.Writer
	written bytes.Buffer
	err     error
}

// Write implements io.Writer.
func (t *recordingWriter) Write(b []byte) (int, error) {
	n, err := t.w.Write(b)
	t.written.Write(b[:n])
	if t.err == nil {
		t.err = err
	}
	return n, err
}

// readSimPart reads the simulator's part of a snapshot. The user's part remains in r.
func readSimPart(r io.Reader) (io.Reader, error) {
	var size uint32
	if err := binary.Read(r, binary.BigEndian, &size); err != nil {
		return nil, err
	}
	own := make([]byte, size)
	_, err := io.ReadFull(r, own)
	return bytes.NewReader(own), err
}

// restore restores the user's state from a snapshot; checkState verifies the result afterwards. If the simulated disk
// failed, restore returns the disk's own error, because the user's state machine may have wrapped it or reduced it to
// text.
func (g *userMachine) restore(r io.Reader) error {
	from := &recordingReader{r: r}
	var err error
	if !g.oracle.callMachine(g, 0, nil, "Restore", func() { err = g.machine.Restore(from) }) {
		return errUserMachine
	}
	g.readErr = from.err
	switch {
	case err != nil && from.err != nil:
		g.oracle.world.traceBoth("server %d cannot read a snapshot: %v", g.server, from.err)
		return from.err
	case err != nil:
		g.oracle.fail(checkUserSnapshot, g, 0, nil, nil, "server %d cannot restore a snapshot: %v", g.server, err)
		return errUserMachine
	}
	// Set the version and schema now, because the server sets them only after checkState has read the state.
	if err := g.tell(g.rules); err != nil {
		return err
	}
	g.oracle.restores++
	g.oracle.world.traceBoth("server %d restores a snapshot", g.server)
	return nil
}

// recordingReader records the first error other than io.EOF.
type recordingReader struct {
	r   io.Reader
	err error
}

// Read implements io.Reader.
func (f *recordingReader) Read(b []byte) (int, error) {
	n, err := f.r.Read(b)
	if f.err == nil && err != nil && !errors.Is(err, io.EOF) {
		f.err = err
	}
	return n, err
}

// checkIndexes fails if the function of a model's index has panicked, or depends on more than its row.
func (g *userMachine) checkIndexes(count uint64) {
	model, ok := g.machine.(interface {
		TableHashes() map[string]uint64 // Any other state machine may have a CheckIndexes of its own.
		CheckIndexes() error
	})
	if !ok {
		return
	}
	g.oracle.callMachine(g, count, nil, "CheckIndexes", func() {
		if err := model.CheckIndexes(); err != nil {
			g.oracle.fail(checkUserIndexes, g, count, nil, nil, "on server %d, %v", g.server, err)
		}
	})
}

// checkState compares the instance's state with the expected state after change number count.
func (g *userMachine) checkState(count uint64, what string) {
	g.checkIndexes(count)
	want := g.oracle.states[g.pointAt(count)].userState
	if !want.known {
		return
	}
	broken := checkUserState
	if what == restoredDescription {
		broken = checkUserSnapshot
		if g.readErr != nil {
			what += fmt.Sprintf(" by a Restore that returned no error although its reader failed (%v)", g.readErr)
		}
	}
	state := g.oracle.fingerprint(g)
	if sums := want.differingHashes(state); sums != nil {
		g.oracle.fail(broken, g, count, nil, sums, "server %d %s, and %s: hash %016x, but the expected hash at that point is %016x%s",
			g.server, what, g.oracle.describePosition(count), sums[1], sums[0], want.describeDifference(state))
	}
}

// userState identifies the state of a userMachine by a hash. In a traced run it also holds a snapshot.
type userState struct {
	hash     uint64
	known    bool
	snapshot []byte // nil if the snapshot was not kept
}

// differingHashes returns both hashes if the states differ. It returns nil if they are equal or one is unknown.
func (s userState) differingHashes(o userState) *[2]uint64 {
	if !s.known || !o.known || s.hash == o.hash {
		return nil
	}
	return &[2]uint64{s.hash, o.hash}
}

// describeDifference returns a suffix for an error message that shows where two snapshots differ, or "" if one was not
// kept.
func (s userState) describeDifference(o userState) string {
	if s.snapshot == nil || o.snapshot == nil {
		return ""
	}
	return "; " + machinetest.Difference(s.snapshot, o.snapshot)
}

// keptSnapshotBytesMax is the size of the largest snapshot that is kept for a byte-wise comparison.
const keptSnapshotBytesMax = 64 << 10

// fingerprint returns the state of an instance, from StateHash or else from a snapshot. The state is unknown if neither
// can be used.
func (g *userOracle) fingerprint(who *userMachine) (s userState) {
	if g.world.failure != nil {
		return s
	}
	if h, ok := who.machine.(statemachine.Hasher); ok {
		s.known = g.callMachine(who, 0, nil, "StateHash", func() { s.hash = h.StateHash() })
		return s
	}
	if g.plan.snapshotsVary {
		return s
	}
	h, kept := fnv.New64a(), new(bytes.Buffer)
	to := io.Writer(h)
	if g.world.fullTrace != nil {
		to = io.MultiWriter(h, kept)
	}
	var failed error
	refused := false
	ok := g.callMachine(who, 0, nil, "Snapshot", func() {
		captured, err := machinetest.TakeSnapshot(who.machine)
		if refused = err != nil || captured == nil; refused {
			return
		}
		_, failed = captured.WriteTo(to)
		failed = errors.Join(failed, captured.Close())
	})
	if ok && failed != nil {
		g.fail(checkUserCapture, who, 0, nil, nil, "a snapshot of server %d cannot be written: %v", who.server, failed)
	}
	s.hash, s.known = h.Sum64(), ok && failed == nil && !refused
	if kept.Len() > 0 && kept.Len() <= keptSnapshotBytesMax {
		s.snapshot = kept.Bytes()
	}
	return s
}
