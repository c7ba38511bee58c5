package server

import (
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// proposal is a Proposal that waits in an inbox, with its cost there.
type proposal struct {
	Proposal
	done  Completion
	bytes int64
}

// query is a read that waits in an inbox.
type query struct {
	query       []byte
	consistency Consistency
	// leaderOnly asks for the leader's answer: another server refuses.
	leaderOnly bool
	// barrierOnly asks for no query, only for the moment from which one is linearizable: a barrier, or a query that its
	// caller will run itself.
	barrierOnly bool
	done        Completion
	claimed     uint32 // 1: it has its answer, or is about to have it (replica.abandon)
}

// messageOverhead is what a message without blocks is counted as; the reserve holds 16 MiB of them. What a peer sends
// beyond that, while the loop is not running, is lost as the network might have lost it.
const (
	messageOverhead = 512
	controlBytesMax = 16 << 20
)

// inbox collects what arrives for one group between turns. The two inputs change places at every drain, so that a turn
// reads one without a lock while the other fills.
type inbox struct {
	mu               sync.Mutex
	pending          *inputs
	spare            *inputs
	closed           error // why nothing is taken any more
	controlBytes     int64 // bytes of messages without blocks
	droppedMessages  uint64
	groupLimits      *queueLimits // the group's
	serverLimits     *queueLimits // the server's
	spaceFreed       *sync.Cond
	blockedReceivers int // goroutines in space.Wait, guarded by mu

	// holdsProposals: proposals wait for a turn that something else brings about (replica.Holds).
	holdsProposals bool
	proposalBytes  int64 // bytes of proposals among in
	// holdsReads: so do linearizable reads (replica.confirming).
	holdsReads bool

	follower   bool        // the replica was not the leader after its last turn
	lag        error       // why the replica refuses reads; nil while it serves them
	localReads []localRead // stale reads that may still be queued in the apply lane, oldest first

	now func() time.Duration // the clock of the turns; nil: there is none
}

func newInbox(own, all *queueLimits) *inbox {
	b := &inbox{pending: new(inputs), spare: new(inputs), groupLimits: own, serverLimits: all}
	b.spaceFreed = sync.NewCond(&b.mu)
	return b
}

// requestKind selects the limits that apply to a request.
type requestKind uint8

const (
	requestProposal   requestKind = iota
	requestLeaderRead             // a read that only the leader serves
	requestRead                   // a read that any server serves
)

// admit accounts for bytes at the door, or refuses them. The caller holds mu.
func (b *inbox) admit(bytes int64, kind requestKind) error {
	if err := b.checkAdmission(bytes, kind); err != nil {
		return err
	}
	b.groupLimits.inbox.add(bytes)
	b.serverLimits.inbox.add(bytes)
	b.pending.bytes += bytes
	return nil
}

// checkAdmission says why bytes more find no room, after counting it at the bound that is full. The caller holds mu.
func (b *inbox) checkAdmission(bytes int64, kind requestKind) error {
	if b.closed != nil {
		return b.closed
	}
	if kind == requestRead && b.lag != nil {
		return b.lag
	}
	for _, s := range [...]*queueLimits{b.groupLimits, b.serverLimits} {
		if b.blockedReceivers > 0 || s.inbox.isFull(bytes) {
			s.inbox.refused.Add(1)
			return ErrBusy
		}
		if b.follower && kind != requestRead {
			// The next turn refuses the request and names the leader. ErrBusy would make the client retry here.
			continue
		}
		if kind == requestProposal && s.uncommitted.isFull(bytes) {
			s.uncommitted.refused.Add(1)
			return ErrBusy
		}
		if s.applyBlocked.Load() || s.unapplied.isFull(bytes) {
			s.unapplied.refused.Add(1)
			if b.follower && s.applyBlocked.Load() {
				return errApplyQueueFull
			}
			return ErrBusy
		}
	}
	return nil
}

// proposalSize is what a proposal counts as.
func proposalSize(command int) int64 { return int64(command) + entryOverhead }

// checkProposal says why a command of so many bytes would be refused now.
func (b *inbox) checkProposal(command int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.checkAdmission(proposalSize(command), requestProposal)
}

// addProposal takes a proposal; wake says whether a turn should follow for its sake.
func (b *inbox) addProposal(p Proposal, done Completion) (wake bool, err error) {
	bytes := proposalSize(len(p.Command))
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.admit(bytes, requestProposal); err != nil {
		return false, err
	}
	if len(b.pending.proposals) == 0 && b.now != nil {
		b.pending.firstProposalAt = b.now() // once for a turn, not for each
	}
	b.pending.proposals = append(b.pending.proposals, proposal{Proposal: p, done: done, bytes: bytes})
	b.proposalBytes += bytes
	return !b.holdsProposals || b.proposalBytes >= heldProposalBytesMax, nil
}

// finishTurn says whether proposals wait from now on, and puts those back in front that the turn left for a later one. wake
// says whether some are there that should not wait.
func (b *inbox) finishTurn(holds bool, in *inputs) (wake bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holdsProposals = holds
	done := in.bytes
	if rest := in.proposals[in.proposalsHandled:]; len(rest) > 0 {
		var bytes int64
		for i := range rest {
			bytes += rest[i].bytes
		}
		done -= bytes
		b.pending.bytes += bytes
		b.proposalBytes += bytes
		b.pending.proposals = slices.Insert(b.pending.proposals, 0, rest...)
		b.pending.firstProposalAt = in.firstProposalAt
	}
	in.Reset() // what no longer counts must not be held on to until the next turn
	b.groupLimits.inbox.add(-done)
	b.serverLimits.inbox.add(-done)
	if b.blockedReceivers > 0 {
		b.spaceFreed.Broadcast()
	}
	return len(b.pending.proposals) > 0 && (!holds || b.proposalBytes >= heldProposalBytesMax)
}

// size is what a query counts as, from the door until it is answered.
func (q *query) size() int64 { return int64(len(q.query)) + entryOverhead }

// addQuery takes a read; wake says whether a turn should follow for its sake.
func (b *inbox) addQuery(q query) (wake bool, err error) {
	kind := requestRead
	if q.leaderOnly {
		kind = requestLeaderRead
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.admit(q.size(), kind); err != nil {
		return false, err
	}
	b.pending.queries = append(b.pending.queries, q)
	return !b.holdsReads || q.consistency.Level != raft.Linearizable, nil
}

// setHoldsReads sets whether linearizable reads wait for a turn that something else brings about. wake says whether some
// have arrived during this turn and must not wait.
func (b *inbox) setHoldsReads(confirming bool) (wake bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holdsReads = confirming
	return !confirming && len(b.pending.queries) > 0
}

// admitLocal accounts for a read that goes to the apply lane without a turn, and is given back by its job.
func (b *inbox) admitLocal(j *queryJob) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	err := b.admit(j.bytes, requestRead)
	if err == nil {
		b.pending.bytes -= j.bytes // no turn takes it out
		b.dropStartedReads()
		b.localReads = append(b.localReads, localRead{job: j, query: &j.queries[0]})
	}
	return err
}

// setSpace takes news of the log's room.
func (b *inbox) setSpace(s persistentlog.RoomState) {
	b.mu.Lock()
	b.pending.Room(s)
	b.mu.Unlock()
}

func (b *inbox) addSnapshotRequest(done Completion) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		return b.closed
	}
	b.pending.snapshots = append(b.pending.snapshots, done)
	return nil
}

// addMessage takes a message of a peer. One that carries blocks waits until there is room, which holds up its lane alone;
// the others have room of their own. It finds room where nothing else waits for the next turn, and nothing is let in before it: reads
// that count until they are answered must not keep a follower's log from growing. It returns false, with the message not taken, where
// it would have to wait and may not.
func (b *inbox) addMessage(m raft.Message, mayWait bool) bool {
	var bytes int64
	for i := range m.Blocks {
		bytes += int64(m.Blocks[i].Size())
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if bytes == 0 {
		if b.closed != nil || b.controlBytes+messageOverhead > controlBytesMax {
			b.droppedMessages++
			return true
		}
		b.controlBytes += messageOverhead
		b.pending.Messages = append(b.pending.Messages, m)
		return true
	}
	for b.closed == nil && b.pending.bytes > 0 && (b.groupLimits.inbox.isFull(bytes) || b.serverLimits.inbox.isFull(bytes)) {
		if !mayWait {
			return false
		}
		b.blockedReceivers++
		b.spaceFreed.Wait()
		b.blockedReceivers--
	}
	if b.closed != nil {
		return true
	}
	b.groupLimits.inbox.add(bytes)
	b.serverLimits.inbox.add(bytes)
	b.pending.bytes += bytes
	b.pending.Messages = append(b.pending.Messages, m)
	return true
}

// addFinishedJob takes a completion. It has room always: each stands for a job that the replica itself has asked for.
func (b *inbox) addFinishedJob(j job) {
	b.mu.Lock()
	b.pending.Finished = append(b.pending.Finished, j)
	b.mu.Unlock()
}

func (b *inbox) addUnreachable(peer raft.Member) {
	b.mu.Lock()
	if n := len(b.pending.Unreachable); b.closed == nil && (n == 0 || b.pending.Unreachable[n-1] != peer) && n < 1024 {
		b.pending.Unreachable = append(b.pending.Unreachable, peer)
	}
	b.mu.Unlock()
}

// addFetchProgress takes how much a server was given of a snapshot. No turn follows for its sake, and of one server only the last stands.
func (b *inbox) addFetchProgress(f fetchProgress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for k := range b.pending.Fetched {
		if b.pending.Fetched[k].By == f.By {
			b.pending.Fetched[k] = f
			return
		}
	}
	if b.closed == nil && len(b.pending.Fetched) < 1024 {
		b.pending.Fetched = append(b.pending.Fetched, f)
	}
}

// stop lets nothing more in and tells the replica to end.
func (b *inbox) stop(why error) {
	b.mu.Lock()
	b.pending.stopErr = why
	b.closeLocked(apply.StoppedError(why))
	b.mu.Unlock()
}

// closeLocked lets nothing more in; completions still come. The caller holds mu.
func (b *inbox) closeLocked(why error) {
	if b.closed == nil {
		b.closed = why
	}
	b.spaceFreed.Broadcast()
}

// drain takes everything that has arrived; it goes on counting as queued until hold ends the turn, because part of it may
// come back. The result is good until the next drain. A nil result means that there was nothing.
func (b *inbox) drain() *inputs {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending.isEmpty() {
		return nil
	}
	in := b.pending
	b.spare.Reset()
	b.pending, b.spare = b.spare, in
	in.mayHold, in.maySplit = b.proposalBytes < heldProposalBytesMax, true
	b.proposalBytes, b.controlBytes = 0, 0
	return in
}
