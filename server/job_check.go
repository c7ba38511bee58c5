package server

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
)

// hashPurpose selects the time budget from which a state hash is paid.
type hashPurpose uint8

const (
	hashForCheck hashPurpose = iota
	hashForSnapshot
	hashOnRequest // has no budget: an operator has asked, or the server has just started
)

// hashPauseFactors are the pauses after a hash, as multiples of its duration. Hashing for checks takes at most 0.8% of
// the time, and hashing for snapshots 0.2%.
var hashPauseFactors = [...]float64{hashForCheck: 125, hashForSnapshot: 500, hashOnRequest: 0}

// hashSchedule limits the time that a replica spends in StateHash.
type hashSchedule struct {
	readyAt [len(hashPauseFactors)]time.Duration
	running []runningHash // oldest first
	cost    time.Duration // the duration of the latest hash
	weight  int64         // this replica's part of shared.hashWeight
}

type runningHash struct {
	purpose  hashPurpose
	index    raft.Index
	queuedAt time.Duration
}

func (h *hashSchedule) allows(now time.Duration, purpose hashPurpose) bool {
	return now >= h.readyAt[purpose] && !slices.ContainsFunc(h.running, func(one runningHash) bool { return one.purpose == purpose })
}

// chargeHash schedules the next hash after one that took the given time.
//
// The groups of a server share the budget in proportion to the square roots of their costs. With equal shares, many
// small groups would leave a large one almost nothing. With shares by cost, one large group would starve the small ones.
func (r *replica) chargeHash(now time.Duration, purpose hashPurpose, took time.Duration) {
	h := &r.checks.hashes
	r.checks.status.HashNanos += int64(took)
	if h.cost > 0 {
		took = min(took, 4*h.cost+10*time.Millisecond) // a pause of the process must not suspend the checks for an hour
	}
	weight := int64(math.Ceil(math.Sqrt(float64(took))))
	all := r.shared.hashWeight.Add(weight - h.weight)
	h.cost, h.weight = max(took, 1), weight
	h.readyAt[purpose] = now + time.Duration(hashPauseFactors[purpose]*float64(weight)*float64(all))
}

// hashGraceMin is how long StateHash may run before the state machine counts as hung.
const hashGraceMin = 10 * time.Second

// isHashing reports whether the apply queue waits for a state hash that has not taken unusually long. All replicas hash
// at the same entry, so a leadership transfer would not help.
func (r *replica) isHashing(now time.Duration) bool {
	h := &r.checks.hashes
	return len(h.running) > 0 && r.applier.Applied() == h.running[0].index && now-h.running[0].queuedAt < max(hashGraceMin, 4*h.cost)
}

// addObserveJob examines the state after the entries that were dispatched so far.
func (r *replica) addObserveJob(hash bool, purpose hashPurpose, finish func(now time.Duration, o apply.Observation)) {
	h, applier := &r.checks.hashes, r.applier
	if hash {
		h.running = append(h.running, runningHash{purpose: purpose, index: r.nextToApply - 1, queuedAt: r.now})
	}
	var o apply.Observation
	r.addJob(&funcJob{
		what: "check the state", lane: queueApply,
		run: func() error { o = applier.Observe(hash); return nil },
		then: func(now time.Duration, j *funcJob) {
			if hash {
				h.running = slices.Delete(h.running, 0, 1)
				r.chargeHash(now, purpose, j.elapsed)
				r.reportCheckFailure("hash", "the state checks cannot compare this replica, because StateHash fails", o.HashErr)
			}
			finish(now, o)
		},
	})
}

// reportCheckFailure sets a problem and logs its cause, or removes the problem if cause is nil. The status omits the
// cause, which may change with every attempt.
func (r *replica) reportCheckFailure(topic, text string, cause error) {
	if cause == nil {
		r.setCheckProblem(topic, nil)
	} else if r.setCheckProblem(topic, errors.New(text+"; the log has the cause")) {
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("%s: %w", text, cause)})
	}
}

// snapshotHashesRecord is the name of the local record with the state hashes of the latest snapshots. A snapshot file
// has no place for them that the releases would accept.
const snapshotHashesRecord = "snapshot_hashes"

// records returns the store of local records, or nil if the snapshot store has none.
func (s *shared) records() persistentlog.Records {
	records, _ := s.options.Snapshots.(persistentlog.Records)
	return records
}

// readRecord decodes a local record. If there is none, it leaves into unchanged and returns nil.
func (r *replica) readRecord(name string, into any) error {
	if r.shared.records() == nil {
		return nil
	}
	value, err := r.shared.records().ReadRecord(r.group.ID, name)
	if errors.Is(err, persistentlog.ErrNoRecord) {
		return nil
	} else if err != nil {
		return err
	}
	return wire.DecodeClientValue(value, into)
}

// addRecordJob stores a value, as it is now, in a local record.
func (r *replica) addRecordJob(lane laneID, name string, value any, finish func(now time.Duration, err error)) {
	records, group := r.shared.records(), r.group.ID
	encoded, err := wire.EncodeClientValue(value)
	r.addJob(&funcJob{
		what: "write a record", lane: lane,
		run: func() error {
			if err != nil || records == nil {
				return err
			}
			return records.WriteRecord(group, name, encoded)
		},
		then: func(now time.Duration, j *funcJob) { finish(now, j.failure) },
	})
}

func (r *replica) loadSnapshotHashes() {
	if err := r.readRecord(snapshotHashesRecord, &r.checks.snapshotHashes); err != nil {
		r.checks.snapshotHashes = nil
		r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the restored snapshot is not compared with its state hash: %w", err)})
	}
}

// hashCapturedState hashes the state that the following captureJob captures, if the time budget allows it.
func (r *replica) hashCapturedState(now time.Duration) {
	c := &r.checks
	c.capturedHash = apply.Observation{}
	if c.hasHasher && r.group.CheckInterval >= 0 && r.shared.records() != nil && c.hashes.allows(now, hashForSnapshot) {
		r.addObserveJob(true, hashForSnapshot, func(_ time.Duration, o apply.Observation) { c.capturedHash = o })
	}
}

// storeSnapshotHash records the state hash of a snapshot that was just written.
func (r *replica) storeSnapshotHash(meta raft.SnapshotMeta) {
	c := &r.checks
	if !c.capturedHash.Hashed || c.capturedHash.Index != meta.Index {
		return
	}
	// The previous snapshot is still the one that a restart restores, until the log points to the new one.
	c.snapshotHashes = append(c.snapshotHashes[max(0, len(c.snapshotHashes)-1):], wire.SnapshotHash{
		Index: meta.Index, Size: meta.Size, Checksum: meta.Checksum, Build: c.build, Hash: c.capturedHash.Hash,
	})
	r.addRecordJob(queueSnapshot, snapshotHashesRecord, c.snapshotHashes, func(_ time.Duration, err error) {
		if err != nil {
			r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("cannot store the state hash of the snapshot at %d: %w", meta.Index, err)})
		}
	})
}

// compareRestoredSnapshot compares the state after a start with the hash that this build took when it captured that
// state. A comparison between replicas cannot replace this one: all of them may lose the same data at a restart.
func (r *replica) compareRestoredSnapshot(j *restoreJob) {
	c, meta := &r.checks, j.stored.Snapshot
	k := slices.IndexFunc(c.snapshotHashes, func(h wire.SnapshotHash) bool {
		return h.Index == meta.Index && h.Size == meta.Size && h.Checksum == meta.Checksum && h.Build == c.build
	})
	if k < 0 || j.restoredIndex != meta.Index || !c.hasHasher || r.group.CheckInterval < 0 {
		return
	}
	want := c.snapshotHashes[k].Hash
	r.addObserveJob(true, hashOnRequest, func(_ time.Duration, o apply.Observation) {
		r.changeFindings(func(f *compare.Findings) {
			switch {
			case !o.Hashed || o.Index != meta.Index:
			case o.Hash != want && f.Restore == 0:
				f.Restore = meta.Index
			case o.Hash == want && f.Restore == meta.Index: // a later snapshot would already lack the lost data
				f.Restore = 0
			}
		})
	})
}
