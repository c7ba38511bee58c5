package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A witness stores the log and the snapshots, and has no state machine (design/members.md#witnesses). Its replica is
// never restored, so the parts that wait for a state stay idle. This file has the witness's own work, and
// member_witness_rules.go that of the others.

var (
	errWitnessRead = fmt.Errorf("%w: %w", wire.ErrBehind, wire.ErrWitness)
	// ErrWitnessSnapshot refuses a call for a snapshot on a witness.
	ErrWitnessSnapshot = fmt.Errorf("%w: %w", wire.ErrSnapshot, wire.ErrWitness)
	errWitnessLeads    = fmt.Errorf("%w: this server is a witness, and leads only until a voter that runs the application has "+
		"its log", wire.ErrNoLeader)
)

// witness is the part that keeps the log of a witness short, by fetching the leader's snapshots. It does nothing on other
// servers.
type witness struct {
	basePart
	on bool // this replica is a witness

	// baseBytes is the size of the log up to the snapshot, and wantedBytes up to the entry wanted. Both are measured like
	// logMark.bytes.
	baseBytes, wantedBytes int64
	wanted                 raft.Index // the entry that the requested snapshot must cover; 0 if none is requested

	needed     raft.Index    // an entry that the snapshot must cover, however short the log is
	unsearched raft.Index    // the last entry that may be a change, and that no search covers; see member_witness_changes.go
	searching  bool          // a search is running
	giveUpAt   time.Duration // when the calls for a snapshot fail, unless a download is running

	askLeaderAt time.Duration // when to ask the leader for its report again
}

// load refuses a store that cannot be a witness's.
func (w *witness) load(stored *raft.State) error {
	r := w.r
	if !w.on {
		return nil
	}
	w.unsearched = stored.Next - 1
	var why string
	switch founders := r.group.Founders; {
	case r.isOnlyVoter():
		why = "it is the only voter; start the application on it"
	case stored.Birth.IsZero() && len(founders) > 0 && founders[0].ID == r.shared.identity.Server:
		why = "it is the initial member with the lowest id, whose limits the group adopts; give the witness a higher id"
	case r.quarantine.refusal != nil:
		why = "it is quarantined, so its snapshots may be wrong; give it an empty data directory, and replace the member"
	default:
		return nil
	}
	return fmt.Errorf("server: server %d cannot be a witness: %s", r.shared.identity.Server, why)
}

// start takes the place of the initial restore. It measures the stored log, and repeats the last compaction, which a crash
// may have prevented, and which verifies the snapshot.
func (w *witness) start() {
	r := w.r
	r.retention.afterMeasuring(func(now time.Duration, _ *funcJob) {
		w.baseBytes = r.retention.sizes.bytesBefore(r.snapshots.newestIndex + 1)
		w.compact(now)
	})
}

// turn answers the requests that need no state, and asks for a snapshot if one is due.
func (w *witness) turn(now time.Duration) {
	if !w.on {
		return
	}
	r := w.r
	r.reads.answerCommitted()
	w.startSearch()
	w.serveSnapshotCalls(now)
	// The witness's snapshot may have come from the server whose state an operator has discarded.
	trustedFrom := r.quarantine.findings.ReplayFrom
	if uint64(trustedFrom) > r.quarantine.trustedFrom.Load() {
		r.quarantine.distrustSnapshotsBefore(trustedFrom)
	}
	required := r.snapshots.takeRequest()
	if required {
		w.compact(now) // On a full disk, the next snapshot needs this space.
	}
	// Wait until the log outgrows the snapshot too, so that a large state is not copied more often than it can change.
	isLong := r.retention.sizes.totalBytes-w.baseBytes > max(r.group.SnapshotLogBytes, r.snapshots.bytes)
	isDue := required || isLong || r.snapshots.newestIndex < max(trustedFrom, w.needed)
	if index := max(r.commit, trustedFrom); isDue && index > r.snapshots.newestIndex {
		w.requestSnapshot(index)
	}
}

// witnessSnapshotWait limits how long a call waits for the leader to offer a snapshot. A leader with a frozen pointer never does.
const witnessSnapshotWait = 10 * time.Minute

// serveSnapshotCalls answers an operator's calls once the witness has a snapshot of all entries that were committed before them.
func (w *witness) serveSnapshotCalls(now time.Duration) {
	r := w.r
	if r.snapshots.beginNextCalls() {
		w.needed, w.giveUpAt = max(w.needed, r.commit), now+witnessSnapshotWait
	}
	switch {
	case len(r.snapshots.currentCalls) == 0:
	case r.leader == 0 || r.role == raft.RoleLeader:
		r.snapshots.answerCalls(fmt.Errorf("%w: this server is a witness, and has no leader from which it could fetch a snapshot", wire.ErrSnapshot))
	case r.snapshots.newestIndex >= w.needed && w.wanted == 0:
		r.snapshots.answerCalls(nil)
	case r.fetcher.job != nil:
		w.giveUpAt = now + witnessSnapshotWait
	case now >= w.giveUpAt:
		r.snapshots.answerCalls(fmt.Errorf("%w: this server is a witness, and server %d has offered it no snapshot; see the status of that server",
			wire.ErrSnapshot, r.leader))
	}
}

// requestSnapshot asks the leader for a snapshot that covers an entry, unless a request is open.
func (w *witness) requestSnapshot(index raft.Index) {
	if w.wanted == 0 {
		w.wanted, w.wantedBytes = index, w.r.retention.sizes.totalBytes
		w.r.node.WantSnapshot(index)
	}
}

// finishInstall runs when the pointer to a fetched snapshot is durable.
func (w *witness) finishInstall(now time.Duration, index raft.Index) {
	r := w.r
	w.baseBytes = max(w.baseBytes, r.retention.sizes.bytesBefore(index+1))
	if w.wanted != 0 && w.wanted <= index {
		w.wanted, w.baseBytes = 0, max(w.baseBytes, w.wantedBytes)
		r.node.WantSnapshot(0)
	}
	r.setProblem(w.snapshotProblemName(), nil)
	w.compact(now)
}

// replaceSnapshot fetches another snapshot, because the given one is damaged or has no file.
func (w *witness) replaceSnapshot(unusable raft.SnapshotMeta) {
	if r := w.r; w.on && unusable.Same(r.snapshots.pointer) {
		r.setProblem(w.snapshotProblemName(), errors.New("this witness has no usable snapshot, and is fetching one from the leader; "+
			"until then it cannot help a server that is far behind"))
		w.requestSnapshot(unusable.Index)
	}
}

func (w *witness) snapshotProblemName() string {
	return fmt.Sprintf("witness snapshot %d", w.r.group.ID)
}

// compact verifies the witness's snapshot, and then deletes what that snapshot has made unnecessary.
func (w *witness) compact(now time.Duration) {
	if pointer := w.r.snapshots.pointer; !pointer.IsZero() {
		w.r.retention.compact(now, compactWitness, pointer.Index, jobPace{})
	}
}

// takeRequest reports whether another part has requested a snapshot, and forgets that. Only a witness calls it.
func (s *snapshotter) takeRequest() bool {
	wanted := s.wanted
	s.wanted, s.required = false, false
	return wanted
}

// beginNextCalls makes the queued calls the current ones, unless others still are, and reports whether it has. Only a
// witness calls it.
func (s *snapshotter) beginNextCalls() bool {
	if len(s.currentCalls) > 0 || len(s.nextCalls) == 0 {
		return false
	}
	s.currentCalls, s.nextCalls = s.nextCalls, nil
	return true
}

// readRefusal returns the error for a read that needs a state. A client is redirected, whatever its consistency, because
// it may know no other server.
func (w *witness) readRefusal(q *Query) error {
	if q.InProcess {
		return errWitnessRead
	}
	return w.r.notLeaderError()
}

// answerCommitted completes the confirmed reads of a witness, which are all barriers for the membership.
func (p *pendingReads) answerCommitted() {
	kept := p.confirmed[:0]
	for _, b := range p.confirmed {
		if b.index > p.r.commit {
			kept = append(kept, b)
			continue
		}
		p.r.addUnappliedBytes(-b.bytes)
		p.recycleQueries(p.answerBarriers(b.queries))
	}
	clear(p.confirmed[len(kept):])
	p.confirmed = kept
}

// noteMessage asks the leader regularly for its report, which names the application.
func (w *witness) noteMessage(now time.Duration, m *raft.Message) {
	if w.on && m.Type == raft.MessageHeartbeatRequest && now >= w.askLeaderAt {
		w.askLeaderAt = now + w.r.timeoutMax()
		w.r.sendNotice(SenderOf(m), topicProgramRequest, nil)
	}
}

// noteReport records the application of the leader.
func (w *witness) noteReport(m *raft.Message, report *programReport) {
	if w.on && report.Application != nil && m.From == w.r.leader {
		w.r.identity.followApplication(*report.Application)
	}
}

// addStatus must be the last of all parts, because it replaces what the others report about the state machine.
func (w *witness) addStatus(st *GroupStatus) {
	if w.on {
		st.Witness, st.Applied, st.Upgrade = true, w.r.commit, wire.UpgradeStatus{}
		st.Applications, st.ApplicationRecorded = nil, false
	}
}
