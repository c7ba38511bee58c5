package replica

import (
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// hashPurpose selects the time budget that a state hash counts against.
type hashPurpose uint8

const (
	hashForCheck hashPurpose = iota
	hashForSnapshot
	hashOnRequest // has no budget: an operator has asked, or the server has just started
)

// hashPauseFactors are the pauses after a hash, as multiples of its duration. Hashing for checks takes at most 0.8% of
// the time, and hashing for snapshots 0.2%.
var hashPauseFactors = [...]float64{hashForCheck: 125, hashForSnapshot: 500, hashOnRequest: 0}

// stateHashes hashes the state for checks and for snapshots, and limits the time that this takes.
type stateHashes struct {
	basePart
	readyAt [len(hashPauseFactors)]time.Duration
	running []runningHash // oldest first
	cost    time.Duration // the duration of the latest hash
	weight  int64         // this replica's part of Shared.hashWeight

	lastTook      time.Duration // like cost, but without a cap; zero if the state has not been hashed since its restore
	executedSince time.Duration // the time spent on entries since that hash

	totalNanos  int64               // the duration of all hashes
	ofSnapshots []wire.SnapshotHash // the hashes of the latest snapshots
	captured    apply.Observation   // the hash for the running snapshot
}

type runningHash struct {
	purpose  hashPurpose
	index    raft.Index
	queuedAt time.Duration
}

func (h *stateHashes) allows(now time.Duration, purpose hashPurpose) bool {
	// A hash cannot be cancelled, so during Close it needs time that was reserved for it.
	hasReservedTime := purpose == hashForSnapshot && h.r.closing.hashesSnapshot
	if h.r.closing.begun && !hasReservedTime {
		return false
	}
	return now >= h.readyAt[purpose] && !slices.ContainsFunc(h.running, func(one runningHash) bool { return one.purpose == purpose })
}

// charge counts a hash's duration against the time budget, and sets the earliest time for the next hash.
//
// The groups of a server share the budget in proportion to the square roots of their costs. With equal shares, many
// small groups would leave a large one almost nothing. With shares by cost, one large group would starve the small ones.
func (h *stateHashes) charge(now time.Duration, purpose hashPurpose, took time.Duration) {
	h.totalNanos += int64(took)
	h.lastTook, h.executedSince = max(took, 1), 0
	if h.cost > 0 {
		took = min(took, 4*h.cost+10*time.Millisecond) // cap outliers, so that a process pause cannot suspend the checks for an hour
	}
	weight := int64(math.Ceil(math.Sqrt(float64(took))))
	h.r.shared.hashWeight.Add(weight - h.weight)
	h.cost, h.weight = max(took, 1), weight
	h.readyAt[purpose] = now + h.pause(purpose)
	if purpose == hashForCheck {
		note := ""
		if h.readyAt[purpose]-now > rareHashPause {
			note = "hashing the state is slow, so the replicas' states are compared only minutes apart, and most restored snapshots " +
				"are not compared with their original state; `oarlock verify` compares the replicas now"
		}
		h.r.checks.reportNote("rare hashes", note)
	}
}

// pause returns the time between two hashes that keeps this group within its share of a budget.
func (h *stateHashes) pause(purpose hashPurpose) time.Duration {
	return time.Duration(hashPauseFactors[purpose] * float64(h.weight) * float64(h.r.shared.hashWeight.Load()))
}

// rareHashPause is the pause between the hashes of checks above which the status has a note.
const rareHashPause = 2 * time.Minute

func (h *stateHashes) noteExecuted(took time.Duration) { h.executedSince += took }

func (h *stateHashes) noteRestore() { h.lastTook = 0 }

func (h *stateHashes) addStatus(st *GroupStatus) { st.Checks.HashNanos = h.totalNanos }

// hashGraceMin is how long StateHash may run before the state machine counts as hung.
const hashGraceMin = 10 * time.Second

// isHashing reports whether the apply queue waits for a state hash that has not taken unusually long. This does not count
// as a hang: all replicas hash at the same entry, so a leadership transfer would not help.
func (h *stateHashes) isHashing(now time.Duration) bool {
	return len(h.running) > 0 && h.r.applier.Applied() == h.running[0].index && now-h.running[0].queuedAt < max(hashGraceMin, 4*h.cost)
}

// addObserveJob queues a job that observes the state, and optionally hashes it, after the entries already in the apply
// queue are executed.
func (h *stateHashes) addObserveJob(hash bool, purpose hashPurpose, finish func(now time.Duration, o apply.Observation)) {
	r := h.r
	applier := r.applier
	what := "check the state"
	if hash {
		what = "hash the state"
		h.running = append(h.running, runningHash{purpose: purpose, index: r.nextToApply - 1, queuedAt: r.now})
	}
	var o apply.Observation
	r.addJob(&funcJob{
		what: what, lane: LaneApply,
		run: func() error { o = applier.Observe(hash); return nil },
		then: func(now time.Duration, j *funcJob) {
			if hash {
				h.running = slices.Delete(h.running, 0, 1)
				h.charge(now, purpose, j.elapsed)
				r.checks.reportFailure("hash", "the state checks cannot compare this replica, because StateHash fails", o.HashErr)
			}
			finish(now, o)
		},
	})
}

// snapshotHashesRecord is the name of the local record with the state hashes of the latest snapshots. The hashes are
// not in the snapshot files, because earlier releases could not read such files.
const snapshotHashesRecord = "snapshot_hashes"

func (h *stateHashes) load(*raft.State) error {
	if err := h.r.readRecord(snapshotHashesRecord, &h.ofSnapshots); err != nil {
		h.ofSnapshots = nil
		h.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("the restored snapshot is not compared with its state hash: %w", err)})
	}
	return nil
}

// checksSnapshots reports whether the state machine has a hash, and automatic checks are turned on.
func (h *stateHashes) checksSnapshots() bool {
	return h.r.checks.hasHasher && h.r.group.CheckInterval >= 0
}

// hashCapturedState hashes the state that the following CaptureJob captures, if the time budget allows it.
func (h *stateHashes) hashCapturedState(now time.Duration) {
	h.captured = apply.Observation{}
	canStoreHash := h.r.shared.records() != nil
	if h.checksSnapshots() && canStoreHash && h.allows(now, hashForSnapshot) {
		h.addObserveJob(true, hashForSnapshot, func(_ time.Duration, o apply.Observation) { h.captured = o })
	}
}

// storeSnapshotHash records the state hash of a snapshot that was just written.
func (h *stateHashes) storeSnapshotHash(meta raft.SnapshotMeta) {
	if !h.captured.Hashed || h.captured.Index != meta.Index {
		return
	}
	// Keep the previous snapshot's hash too, because a restart restores that snapshot until the log points to the new one.
	h.ofSnapshots = append(h.ofSnapshots[max(0, len(h.ofSnapshots)-1):], wire.SnapshotHash{
		Index: meta.Index, Size: meta.Size, Checksum: meta.Checksum, Build: h.r.checks.build, Hash: h.captured.Hash,
	})
	h.r.addRecordJob(LaneSnapshot, snapshotHashesRecord, h.ofSnapshots, func(_ time.Duration, err error) {
		if err != nil {
			h.r.emitEvent(Event{Kind: EventProblem, Err: fmt.Errorf("cannot store the state hash of the snapshot at %d: %w", meta.Index, err)})
		}
	})
}

// compareRestoredSnapshot hashes the state that was restored at startup, and compares it with the hash that the same build
// recorded when it took the snapshot. Comparing replicas is not enough, because all of them may lose the same data at a restart.
func (h *stateHashes) compareRestoredSnapshot(j *RestoreJob) {
	r := h.r
	meta := j.stored.Snapshot
	k := slices.IndexFunc(h.ofSnapshots, func(one wire.SnapshotHash) bool {
		isSameFile := one.Index == meta.Index && one.Size == meta.Size && one.Checksum == meta.Checksum
		return isSameFile && one.Build == r.checks.build // Another build may hash the same state differently.
	})
	hasStoredHash := k >= 0
	isAtSnapshot := j.restoredIndex == meta.Index // The restore may have used an older snapshot, or the machine's own storage.
	if !hasStoredHash || !isAtSnapshot || !h.checksSnapshots() {
		return
	}
	want := h.ofSnapshots[k].Hash
	h.addObserveJob(true, hashOnRequest, func(_ time.Duration, o apply.Observation) {
		r.quarantine.changeFindings(func(f *compare.Findings) {
			switch {
			case !o.Hashed || o.Index != meta.Index:
			case o.Hash != want && f.Restore == 0:
				f.Restore = meta.Index
			case o.Hash == want && f.Restore == meta.Index: // only the same snapshot clears the finding: a later one would already lack the lost data
				f.Restore = 0
			}
		})
	})
}
