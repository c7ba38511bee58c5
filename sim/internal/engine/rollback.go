package engine

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// rollbackPlan is one attempt to roll a group back to a backup. The simulator sends the steps of
// design/backups.md#rollbacks directly to the replicas, in the order in which client.Client.Rollback sends them.
type rollbackPlan struct {
	backupAt, at time.Duration // when the backup is taken, and when the rollback starts
	group        int           // zero-based index of the group
	server       int           // selects the member that runs the trial restore, and whether the backup has entries
	course       rollbackCourse
	// fault is injected after the first answer to the step faultAfter. If its Server is not leaderServer, it hits the
	// server that runs the trial restore.
	faultAfter wire.RollbackOp
	fault      Fault
}

// rollbackCourse selects how a rollback proceeds: normally, or with a particular mistake or failure.
type rollbackCourse uint8

const (
	courseComplete     rollbackCourse = iota
	courseUntried                     // a finish step is sent before the trial restore, and must be refused
	courseCancelled                   // cancelled after the trial restore; a late finish step must be refused
	courseUnrestorable                // the state machine refuses the backup, so the trial restore stops its server
	courseAbandoned                   // the operator leaves during the upload, which must then expire
)

var courseNames = [...]string{
	courseComplete: "complete", courseUntried: "finished before the trial", courseCancelled: "cancelled",
	courseUnrestorable: "unrestorable", courseAbandoned: "abandoned",
}

// String describes the rollback in one line.
func (p *rollbackPlan) String() string {
	s := fmt.Sprintf("at %v: ROLLBACK of group %d to a backup from %v, %s", p.at, p.group+1, p.backupAt, courseNames[p.course])
	if p.hasEntries() {
		s += ", with entries"
	}
	if p.faultAfter != 0 {
		s += fmt.Sprintf("; after the step %s, %v", p.faultAfter, &p.fault)
	}
	return s
}

// addRollbacks adds rollbacks to a quarter of the plans.
func (p *Plan) addRollbacks(r *rand.Rand) {
	if r.IntN(4) != 0 {
		return
	}
	for range 2 + r.IntN(4) {
		b := rollbackPlan{at: randomDuration(r, p.Trouble), group: r.IntN(p.Groups), server: r.IntN(64)}
		b.backupAt = randomDuration(r, b.at)
		if r.IntN(2) == 0 {
			b.course = pick(r, courseUntried, courseUntried, courseUntried, courseCancelled, courseCancelled, courseUnrestorable, courseUnrestorable, courseAbandoned)
		}
		if r.IntN(3) > 0 {
			b.faultAfter = pick(r, wire.RollbackBegin, wire.RollbackPart, wire.RollbackTry, wire.RollbackTry, wire.RollbackFinish)
			b.fault = p.randomFault(r, pick(r, FaultCrash, FaultCrash, FaultCrash, FaultCrashAll, FaultIsolate, FaultSnapshot, FaultHungSave))
			b.fault.At = 0
			if b.fault.Kind == FaultCrash {
				b.fault.N, b.fault.For = r.IntN(pick(r, 1, 1, 12)), b.fault.For/4
			}
		}
		p.rollbacks = append(p.rollbacks, b)
	}
	sortBy(p.rollbacks, func(b *rollbackPlan) time.Duration { return b.at })
}

// rollback is a rollback in progress, and the oracle's record of it.
type rollback struct {
	*rollbackPlan
	world  *world
	oracle *groupOracle
	number uint32 // id, starting at 1; written into the backup, and used as the upload's token

	meta                raft.SnapshotMeta // the backup's snapshot metadata
	stream, description []byte
	unmarked            []byte // the snapshot before markStream wrote the rollback's number into it
	trialHost           *host
	steppedAt           time.Duration // when a request last succeeded
	upload              uint64
	attempts            int // a counter that identifies the latest attempt; older answers are ignored
	faultInjected       bool
	ended               bool
	lastErr             error

	finishSentAt, acknowledgedAt time.Duration // when the finish step was first sent and acknowledged; 0 until then
	index                        raft.Index    // the committed entry that replaces the state; 0 if there is none
	changeNumber                 uint64        // the rollback's position among the group's changes; 0 until it is executed
	executedAt                   time.Duration
	keys                         [keysMax]keyVersion // the values in the backup
}

// rollbackTriesMax is the number of attempts after which the operator gives up a step.
const rollbackTriesMax = 12

// untriedHash stands in for the hash that a trial restore would have returned.
const untriedHash = 1

// scheduleRollbacks schedules the backups and rollbacks of the plan.
func (w *world) scheduleRollbacks() {
	for i := range w.plan.rollbacks {
		if p := &w.plan.rollbacks[i]; p.group < w.plan.Groups {
			w.at(startTime+p.backupAt, w.newRollback(p).takeBackup)
		}
	}
}

func (w *world) newRollback(p *rollbackPlan) *rollback {
	b := &rollback{rollbackPlan: p, world: w, oracle: w.oracle.groups[p.group], number: uint32(len(w.rollbacks) + 1)}
	w.rollbacks = append(w.rollbacks, b)
	return b
}

// takeBackup makes the leader take a snapshot, and copies it.
func (b *rollback) takeBackup() {
	w := b.world
	b.request(b.leader, 0, func(r *replica, done server.Completion) { r.inputs.TakeSnapshot(done) }, func(_ []byte, err error) {
		if r := b.leader(); err != nil || r == nil || !b.copySnapshot(r) {
			b.ended = true
			return
		}
		w.traceFull("ROLLBACK %d: group %d has a backup of entry %d", b.number, b.oracle.group, b.meta.Index)
		w.at(startTime+b.at, b.prepareTrial)
	})
}

// copySnapshot turns the replica's newest snapshot into a backup, by writing the rollback's number into it.
func (b *rollback) copySnapshot(r *replica) bool {
	b.meta = r.log.durable.snapshot
	if b.meta.IsZero() {
		return false
	}
	file, err := r.host.store.files.Open(b.meta, 0)
	if err != nil {
		return false
	}
	b.stream, err = io.ReadAll(file)
	if errors.Join(err, file.Close()) != nil {
		return false
	}
	b.unmarked = slices.Clone(b.stream)
	return b.markStream()
}

// markStream writes the rollback's number into the end of b.stream, and updates b.description. It reports whether it succeeded.
func (b *rollback) markStream() bool {
	var err error
	binary.BigEndian.PutUint32(b.stream[len(b.stream)-backupMarkBytes:], b.number)
	b.description, err = wire.EncodeClientValue(wire.RollbackState{
		Index: uint64(b.meta.Index), Term: uint64(b.meta.Term), Time: b.meta.Time, Bytes: uint64(len(b.stream)),
		Version:  wire.SnapshotRules(b.stream).PackedVersion(),
		Checksum: crc32.Checksum(b.stream, crc32.MakeTable(crc32.Castagnoli)),
	})
	return err == nil
}

func (b *rollback) leader() *replica { return b.world.claimedLeader(b.group) }

func (b *rollback) hasStoppedItsServer() bool {
	return b.course == courseUnrestorable && b.trialHost != nil && b.trialHost.restartPending
}

func (b *rollback) trialReplica() *replica {
	if !b.trialHost.up {
		return nil
	}
	return b.trialHost.replicas[b.group]
}

// prepareTrial chooses the server for the trial restore, and has it take a snapshot to return to afterwards. It then
// begins the upload.
func (b *rollback) prepareTrial() {
	members := b.world.fullMembers(b.oracle)
	b.trialHost = b.world.hostOf(members[b.server%len(members)])
	b.request(b.trialReplica, 0, func(r *replica, done server.Completion) { r.inputs.TakeSnapshot(done) }, func(_ []byte, err error) {
		if err != nil {
			b.cancel()
			return
		}
		file := b.addEntries()
		b.step(wire.Rollback{Op: wire.RollbackBegin, Hash: uint64(b.number), Data: b.description}, func(id uint64) {
			b.upload = id
			if file != nil {
				b.store(file, 0)
				return
			}
			b.sendPart(0)
		})
	})
}

func (b *rollback) sendPart(offset uint64) {
	w, size := b.world, uint64(len(b.stream))
	end := min(size, offset+max(size/8, 100), offset+uint64(w.plan.CommandBytesMax-wire.RollbackOverhead))
	part := wire.Rollback{Op: wire.RollbackPart, Upload: b.upload, Offset: offset, Data: b.stream[offset:end]}
	b.step(part, func(received uint64) {
		switch {
		case received != end:
			w.fail(checkRollback, "group %d reports %d bytes of upload %d, but %d were sent", b.oracle.group, received, b.upload, end)
		case b.course == courseAbandoned:
			b.ended = true
		case end < size && chance(w.clientRand, 0.1): // Repeat the part, as if the answer had been lost.
			b.sendPart(offset)
		case end < size:
			b.sendPart(end)
		case b.course == courseUntried:
			b.expectRefusal(untriedHash, b.try)
		default:
			b.try()
		}
	})
}

func (b *rollback) try() {
	b.step(wire.Rollback{Op: wire.RollbackTry, Upload: b.upload, Data: b.description}, func(hash uint64) {
		switch b.course {
		case courseUnrestorable:
			b.world.fail(checkRollback, "group %d: the trial of upload %d succeeded, although the state machine refuses the backup", b.oracle.group, b.upload)
		case courseCancelled:
			b.step(wire.Rollback{Op: wire.RollbackCancel, Upload: b.upload}, func(uint64) {
				b.world.countSituation(sawRollbackCancelled)
				b.expectRefusal(hash, func() { b.ended = true })
			})
		default:
			b.finishSentAt = b.world.now
			b.finish(hash)
		}
	})
}

// finish sends the finish step. Sometimes it repeats the step after it has succeeded, like a client that lost the answer.
func (b *rollback) finish(hash uint64) {
	w := b.world
	b.step(wire.Rollback{Op: wire.RollbackFinish, Upload: b.upload, Hash: hash}, func(index uint64) {
		if b.changeNumber == 0 || raft.Index(index) != b.index {
			w.fail(checkRollback, "group %d reports that entry %d rolled it back, but the entry is %d and the change %d (0 means none)", b.oracle.group, index, b.index, b.changeNumber)
			return
		}
		if b.acknowledgedAt == 0 {
			b.acknowledgedAt = w.now
		}
		b.oracle.recordAcknowledged(b.changeNumber)
		if b.ended = chance(w.clientRand, 0.6); !b.ended {
			w.after(randomDuration(w.clientRand, w.plan.ElectionTimeoutMin), func() { b.finish(hash) })
		}
	})
}

// expectRefusal sends a finish step that must not replace the state.
func (b *rollback) expectRefusal(hash uint64, next func()) {
	b.send(wire.Rollback{Op: wire.RollbackFinish, Upload: b.upload, Hash: hash}, func(_ []byte, err error) {
		if err == nil {
			b.world.fail(checkRollback, "group %d accepts the finish step of upload %d, which was %s", b.oracle.group, b.upload, courseNames[b.course])
		}
		next()
	})
}

// cancel gives the rollback up. If the cancel step fails too, the upload must expire.
func (b *rollback) cancel() {
	if b.upload == 0 {
		b.ended = true
		return
	}
	b.send(wire.Rollback{Op: wire.RollbackCancel, Upload: b.upload}, func([]byte, error) { b.ended = true })
}

// step sends a step and passes its result to next. If the step fails, it cancels the rollback.
func (b *rollback) step(s wire.Rollback, next func(result uint64)) {
	b.send(s, func(raw []byte, err error) {
		var result uint64
		if err == nil {
			err = wire.DecodeClientValue(raw, &result)
		}
		if err != nil {
			b.cancel()
			return
		}
		b.injectFaultAfter(s.Op)
		next(result)
	})
}

func (b *rollback) injectFaultAfter(op wire.RollbackOp) {
	if f := b.fault; op == b.faultAfter && !b.faultInjected {
		b.faultInjected = true
		if f.Server != leaderServer {
			f.Server = b.trialHost.number - 1
		}
		b.world.injectFault(&f)
	}
}

func (b *rollback) send(s wire.Rollback, then func([]byte, error)) {
	target, body := b.leader, wire.AppendRollback(nil, s)
	if s.Op >= wire.RollbackTry {
		target = b.trialReplica
	}
	b.request(target, 0, func(r *replica, done server.Completion) {
		b.world.traceFull("ROLLBACK %d: step %s to server %v, upload %d, offset %d", b.number, s.Op, r.host, s.Upload, s.Offset)
		if r.rejectsAsBusy(&wire.ClientRequest{Method: wire.MethodPropose, Body: body}) {
			done.Complete(nil, server.ErrBusy)
			return
		}
		r.inputs.Propose(core.Proposal{Group: r.group, Kind: raft.KindRollback, Command: body}, done)
	}, then)
}

// request submits a request to the replica that target returns. It repeats the request until that succeeds, is refused
// for good, or has failed rollbackTriesMax times.
func (b *rollback) request(target func() *replica, tries int, submit func(*replica, server.Completion), then func([]byte, error)) {
	w := b.world
	b.attempts++
	attempt := b.attempts
	answer := func(result []byte, err error) {
		if b.attempts != attempt {
			return
		}
		b.attempts++
		b.lastErr = cmp.Or(err, b.lastErr)
		if err == nil {
			b.steppedAt = w.now
		}
		w.traceFull("ROLLBACK %d answered: %x %s", b.number, result, firstLine(err))
		if err == nil || errors.Is(err, server.ErrRollback) || errors.Is(err, errUnrestorable) || tries == rollbackTriesMax {
			then(result, err)
			return
		}
		w.after(w.plan.ElectionTimeoutMin/2, func() { b.request(target, tries+1, submit, then) })
	}
	r := target()
	if r == nil {
		answer(nil, server.ErrNoLeader)
		return
	}
	w.after(2*w.plan.longestTimeout(), func() { answer(nil, server.ErrUnknown) })
	submit(r, w.completeLater(answer))
	r.scheduleTurn()
}

// completionFunc is a function that serves as a Completion.
type completionFunc func(result []byte, err error)

// Complete implements server.Completion.
func (f completionFunc) Complete(result []byte, err error) { f(result, err) }

// completeLater returns a Completion that calls then in a separate event, outside the replica's turn.
func (w *world) completeLater(then func(result []byte, err error)) server.Completion {
	answered := false
	return completionFunc(func(result []byte, err error) {
		if answered {
			w.fail(checkAnswered, "a request of the operator was answered twice: %s", firstLine(err))
		}
		answered, result = true, cloneBytes(result)
		w.after(0, func() { then(result, err) })
	})
}

// waitForRollbacks waits for all rollbacks to end. Uploading a large state in small parts is slow, so it extends the
// timeout while steps keep succeeding, by at most 10 times within.
func (w *world) waitForRollbacks(within time.Duration) {
	began := w.now
	isAdvancing := func(b *rollback) bool { return w.now < max(began, b.steppedAt)+within/2 }
	for w.failure == nil && w.now < began+10*within && w.pendingRollback() != "" && slices.ContainsFunc(w.rollbacks, isAdvancing) {
		w.runUntil(w.now + 20*time.Millisecond)
	}
	w.waitFor(within, checkRollbackEnds, w.pendingRollback)
}

// pendingRollback names a rollback that has not ended or an upload that is open, or returns "".
func (w *world) pendingRollback() string {
	for _, b := range w.rollbacks {
		if !b.ended {
			return sprintf("rollback %d of group %d has not ended", b.number, b.oracle.group)
		}
	}
	for _, o := range w.oracle.groups {
		if o.upload.ID != 0 {
			return sprintf("upload %d of group %d is still open", o.upload.ID, o.group)
		}
	}
	return ""
}

// checkCalmRollback rolls the first group back while nothing fails. That must succeed if all members are intact.
func (w *world) checkCalmRollback() {
	if w.failure != nil || len(w.plan.rollbacks) == 0 || !w.allMembersHealthy(0) {
		return
	}
	// Wait for any open upload to expire. A begin step with an unknown outcome may have been committed after the faults ended.
	w.waitForRollbacks(convergenceTimeout + 2*wire.UploadIdle)
	b := w.newRollback(&rollbackPlan{server: int(w.plan.Seed % 8)})
	b.takeBackup()
	w.waitForRollbacks(convergenceTimeout)
	if w.failure == nil && b.acknowledgedAt == 0 {
		w.fail(checkRollbackEnds, "a rollback of group 1 failed, although nothing else did: %s", firstLine(b.lastErr))
	}
}

// allMembersHealthy reports whether every member of group g is up, and has an intact store and intact snapshots.
func (w *world) allMembersHealthy(g int) bool {
	for _, m := range w.oracle.groups[g].committedMembership().Membership.Members() {
		if h := w.hostOf(m); !h.up || !h.hasIntactStore() || h.snapshotCorrupted {
			return false
		}
	}
	return true
}
