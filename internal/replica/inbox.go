package replica

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// proposal is a Proposal in an inbox, with the number of bytes that it counts towards the inbox's limit.
type proposal struct {
	Proposal
	done  Completion
	bytes int64

	keptAt       time.Duration // when the leader began to hold the proposal back, if it has
	drawnSession uint64        // the id for the session that the proposal opens; 0 selects the entry's index
}

// Query is a read that waits in an inbox.
type Query struct {
	Body        []byte
	Consistency raft.Consistency
	// LeaderOnly makes a server that is not the leader refuse the read.
	LeaderOnly bool
	// BarrierOnly means that the state machine is not queried. The call completes as soon as a query could run.
	// Barriers use this, and so do callers that run their query themselves.
	BarrierOnly bool
	// InProcess means that the caller runs in the server's process, and cannot move to another server as a client does.
	InProcess bool
	Done      Completion
	claimed   uint32 // 1 once the call is being completed; see claimAnswer
	running   uint32 // 1 while the state machine has the query; accessed atomically

	// These fields show whether anybody still waits for the answer. Both may be zero.
	Client wire.Caller
	Ctx    context.Context // of a caller in this process
}

// A message without blocks counts as messageOverhead bytes, and an inbox holds controlBytesMax of such messages. If the
// event loop is stalled and more arrive, they are dropped, as the network might drop them.
const (
	messageOverhead = 512
	controlBytesMax = 16 << 20
)

// Inbox collects the input of one group between turns. It has two inputs values that drain swaps, so that a turn reads
// one without a lock while the other one fills.
type Inbox struct {
	mu               sync.Mutex
	pending          *Inputs
	spare            *Inputs
	closed           error // the error for new requests; nil while the inbox is open
	controlBytes     int64 // the size of the queued messages without blocks
	droppedMessages  uint64
	groupLimits      *queueLimits
	serverLimits     *queueLimits
	spaceFreed       *sync.Cond
	blockedReceivers int // the number of goroutines that wait for spaceFreed

	// holdsProposals means that a new proposal does not wake the group, but waits for the next turn (see
	// Replica.Holds).
	holdsProposals bool
	proposalBytes  int64    // the size of the proposals in pending
	readHold       readHold // the reads that do not wake the group

	follower   bool         // the replica was not the leader after its last turn
	lag        readRefusals // the errors with which a lagging replica refuses reads, as of its last turn
	localReads []localRead  // stale reads that may still be queued in the apply queue, oldest first

	clock Clock // may be nil

	buffers [2]Inputs // what pending and spare point to
}

func newInbox(own, all *queueLimits) *Inbox {
	b := &Inbox{groupLimits: own, serverLimits: all}
	b.pending, b.spare = &b.buffers[0], &b.buffers[1]
	b.spaceFreed = sync.NewCond(&b.mu)
	return b
}

// requestKind selects the limits that apply to a request.
type requestKind uint8

const (
	requestProposal      requestKind = iota
	requestLeaderRead                // a read that only the leader serves
	requestRead                      // a client's read that any server serves
	requestInProcessRead             // a read of a caller in the server's process
)

func (q *Query) kind() requestKind {
	switch {
	case q.LeaderOnly:
		return requestLeaderRead
	case q.InProcess:
		return requestInProcessRead
	}
	return requestRead
}

// admit adds a request's bytes to the inbox limits, or refuses the request. The caller holds mu.
func (b *Inbox) admit(bytes int64, kind requestKind) error {
	if err := b.checkAdmission(bytes, kind); err != nil {
		return err
	}
	b.groupLimits.inbox.add(bytes)
	b.serverLimits.inbox.add(bytes)
	b.pending.bytes += bytes
	return nil
}

// checkAdmission returns an error if a request of the given size must be refused, and counts the refusal at the limit
// that caused it. The caller holds mu.
func (b *Inbox) checkAdmission(bytes int64, kind requestKind) error {
	if b.closed != nil {
		return b.closed
	}
	if kind == requestRead && b.lag.err != nil {
		return b.lag.err
	}
	if kind == requestInProcessRead && b.lag.inProcessErr != nil {
		return b.lag.inProcessErr
	}
	needsLeader := kind == requestProposal || kind == requestLeaderRead
	for _, s := range [...]*queueLimits{b.groupLimits, b.serverLimits} {
		if b.blockedReceivers > 0 || s.inbox.isFull(bytes) {
			s.inbox.refused.Add(1)
			return wire.ErrBusy
		}
		if b.follower && needsLeader {
			// Skip the remaining limits, so that the next turn redirects the client to the leader. ErrBusy would make the
			// client retry on this server.
			continue
		}
		if kind == requestProposal && s.uncommitted.isFull(bytes) {
			s.uncommitted.refused.Add(1)
			return wire.ErrBusy
		}
		if s.applyBlocked.Load() || s.unapplied.isFull(bytes) {
			s.unapplied.refused.Add(1)
			if b.follower && s.applyBlocked.Load() {
				return errApplyQueueFull
			}
			return wire.ErrBusy
		}
	}
	return nil
}

// proposalSize returns the bytes that a proposal counts towards the queue limits.
func proposalSize(command int) int64 { return int64(command) + entryOverhead }

// CheckProposal returns an error if a command of the given size would be refused now.
func (b *Inbox) CheckProposal(command int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.checkAdmission(proposalSize(command), requestProposal)
}

// AddProposal queues a proposal. If wake is true, the caller must start a turn.
func (b *Inbox) AddProposal(p Proposal, done Completion) (wake bool, err error) {
	bytes := proposalSize(len(p.Command))
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.admit(bytes, requestProposal); err != nil {
		return false, err
	}
	if len(b.pending.proposals) == 0 && b.clock != nil {
		b.pending.firstProposalAt = b.clock.Now() // the clock is read once per turn, not for each proposal
	}
	b.pending.proposals = append(b.pending.proposals, proposal{Proposal: p, done: done, bytes: bytes})
	b.proposalBytes += bytes
	return !b.holdsProposals || b.proposalBytes >= heldProposalBytesMax, nil
}

// finishTurn releases the bytes of the inputs that a turn has handled, and puts unhandled proposals back at the front of
// the inbox. It sets b.holdsProposals to its first argument. If wake is true, queued proposals need another turn now.
func (b *Inbox) finishTurn(holds bool, in *Inputs) (wake bool) {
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
	in.Reset() // drop the references now, so that the released memory can be collected
	b.groupLimits.inbox.add(-done)
	b.serverLimits.inbox.add(-done)
	if b.blockedReceivers > 0 {
		b.spaceFreed.Broadcast()
	}
	mayKeepHolding := holds && b.proposalBytes < heldProposalBytesMax
	return len(b.pending.proposals) > 0 && !mayKeepHolding
}

// size returns the bytes that a query counts towards the queue limits, from its admission until its completion.
func (q *Query) size() int64 { return int64(len(q.Body)) + entryOverhead }

// AddQuery queues a read. If wake is true, the caller must start a turn.
func (b *Inbox) AddQuery(q Query) (wake bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.admit(q.size(), q.kind()); err != nil {
		return false, err
	}
	b.pending.queries = append(b.pending.queries, q)
	return !b.readHold.includes(&q), nil
}

// admitLocal admits a stale read, which goes to the apply queue without a turn.
func (b *Inbox) admitLocal(j *QueryJob) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	err := b.admit(j.bytes, j.queries[0].kind())
	if err == nil {
		b.pending.bytes -= j.bytes // the job releases these bytes, not finishTurn
		b.dropStartedReads()
		b.localReads = append(b.localReads, localRead{job: j, query: &j.queries[0]})
	}
	return err
}

// SetSpace queues a new measurement of the free disk space.
func (b *Inbox) SetSpace(s persistentlog.SpaceState) {
	b.mu.Lock()
	b.pending.Room(s)
	b.mu.Unlock()
}

// AddSnapshotRequest queues a request for a snapshot, unless the inbox is closed.
func (b *Inbox) AddSnapshotRequest(done Completion) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		return b.closed
	}
	b.pending.snapshots = append(b.pending.snapshots, done)
	return nil
}

// AddMessage queues a message from a peer. Messages without blocks have a limit of their own and never wait.
//
// A message with blocks waits while the inbox is full, which blocks only the connection that carries entries. Such a
// message is always accepted if nothing else is queued for the next turn, and new requests are refused while it waits.
// Otherwise reads, which count until they are completed, could keep a follower's log from growing.
//
// If the message would have to wait and mayWait is false, AddMessage returns false without queueing it.
func (b *Inbox) AddMessage(m raft.Message, mayWait bool) bool {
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
	for b.closed == nil && b.pending.bytes > 0 && b.isFull(bytes) {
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

// isFull reports whether the inbox's limit for the group or for the server has no space for this many bytes.
func (b *Inbox) isFull(bytes int64) bool {
	return b.groupLimits.inbox.isFull(bytes) || b.serverLimits.inbox.isFull(bytes)
}

// AddFinishedJob queues a finished job. No limit applies, because the replica itself has created every job.
func (b *Inbox) AddFinishedJob(j Job) {
	b.mu.Lock()
	b.pending.Finished = append(b.pending.Finished, j)
	b.mu.Unlock()
}

// AddUnreachable records that messages to a peer may have been lost.
func (b *Inbox) AddUnreachable(peer raft.Member) {
	b.mu.Lock()
	n := len(b.pending.Unreachable)
	repeatsLast := n > 0 && b.pending.Unreachable[n-1] == peer
	if b.closed == nil && !repeatsLast && n < 1024 {
		b.pending.Unreachable = append(b.pending.Unreachable, peer)
	}
	b.mu.Unlock()
}

// AddFetchProgress records how much of a snapshot a peer has fetched. Only the latest value for each peer is kept, and
// no turn is started for it.
func (b *Inbox) AddFetchProgress(f Fetched) {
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

// Stop closes the inbox, and makes the replica stop in its next turn.
func (b *Inbox) Stop(why error) {
	b.mu.Lock()
	b.pending.stopErr = why
	b.closeLocked(apply.StoppedError(why))
	b.mu.Unlock()
}

// Close makes the inbox of a stopped replica refuse requests and messages.
func (b *Inbox) Close(why error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closeLocked(why)
}

// closeLocked makes the inbox refuse requests and messages. Finished jobs are still accepted. The caller holds mu.
func (b *Inbox) closeLocked(why error) {
	if b.closed == nil {
		b.closed = why
	}
	b.spaceFreed.Broadcast()
}

// drain returns the queued input, or nil if there is none. The result is valid until the next call. The input still
// counts towards the limits until finishTurn, because the turn may put some proposals back.
func (b *Inbox) drain() *Inputs {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.pending.isEmpty() {
		return nil
	}
	in := b.pending
	b.pending, b.spare = b.spare, in
	in.mayHold, in.maySplit = b.proposalBytes < heldProposalBytesMax, true
	b.proposalBytes, b.controlBytes = 0, 0
	b.keepReads(in)
	return in
}

// Inputs collects the messages, requests and finished jobs for the next call to Replica.Turn.
type Inputs struct {
	Messages      []raft.Message
	Finished      []Job
	Unreachable   []raft.Member // unreachable peers, by ID and Store; a zero Store matches any store with that ID
	Gone          []raft.Member // the peers whose process has probably ended, by ID and Store
	Fetched       []Fetched
	proposals     []proposal
	queries       []Query
	snapshots     []Completion // calls of TakeSnapshot
	adminRequests []adminRequest
	stopErr       error                     // if not nil, the replica stops with this error
	space         *persistentlog.SpaceState // a new measurement of the free disk space, or nil
	bytes         int64                     // the size of the proposals, queries and blocks

	sharedRead *SharedRead // the one query that concurrent linearizable readers share, or nil

	busy             bool // other groups wait for a turn
	mayHold          bool // the turn may keep all proposals for a larger batch
	maySplit         bool // the turn may leave proposals beyond turnBytesMax for the next one
	proposalsHandled int  // the number of proposals that the turn has handled
	queriesHandled   bool // the turn has handled the queries
	adminHandled     int  // the number of admin requests that the turn has handled

	firstProposalAt time.Duration // when the first proposal arrived; zero if unknown
	wall            int64         // the wall time after all inputs arrived, in nanoseconds since 1970; zero if unknown
}

// Fetched reports how much of a snapshot another server has fetched from this one.
type Fetched struct {
	By       raft.Member // ID and Store of the server that is fetching the snapshot
	Snapshot raft.SnapshotMeta
	Offset   int64 // the bytes before this offset were fetched
}

// failUnhandled fails the requests that a turn did not handle because it panicked.
func (in *Inputs) failUnhandled(why error) {
	for ; in.proposalsHandled < len(in.proposals); in.proposalsHandled++ {
		apply.FailCall(in.proposals[in.proposalsHandled].done, why)
	}
	if !in.queriesHandled {
		in.queriesHandled = true
		for i := range in.queries {
			apply.FailCall(in.queries[i].Done, why)
		}
	}
	for ; in.adminHandled < len(in.adminRequests); in.adminHandled++ {
		apply.FailCall(in.adminRequests[in.adminHandled].done, why)
	}
	for _, done := range in.snapshots {
		apply.FailCall(done, why)
	}
	in.snapshots = in.snapshots[:0]
}

// Callers returns the number of callers that wait for a proposal or a query.
func (in *Inputs) Callers() int {
	return len(in.proposals) + len(in.queries) + in.sharedRead.extraCallers()
}

func (in *Inputs) isEmpty() bool {
	return len(in.Messages)+len(in.Finished)+len(in.queries) == 0 && !in.hasOtherKinds()
}

// hasOtherKinds reports whether there is any input besides messages, finished jobs and queries.
func (in *Inputs) hasOtherKinds() bool {
	requests := len(in.proposals) + len(in.snapshots) + len(in.adminRequests)
	return len(in.Unreachable)+len(in.Gone)+len(in.Fetched)+requests > 0 || in.stopErr != nil || in.space != nil
}

// Propose queues a proposal. Only the simulators need it.
func (in *Inputs) Propose(p Proposal, done Completion) {
	in.proposals = append(in.proposals, proposal{Proposal: p, done: done})
}

// Query queues a query with consistency c, which must be valid. If the leader argument is true and this server is not
// the leader, the query fails with ErrNotLeader. Only the simulators need it.
func (in *Inputs) Query(q []byte, c raft.Consistency, leader bool, done Completion) {
	in.queries = append(in.queries, Query{Body: q, Consistency: c, LeaderOnly: leader, Done: done})
}

// Barrier queues a request that completes once the leader has executed all previously acknowledged writes. Only the
// simulators need it.
func (in *Inputs) Barrier(done Completion) {
	in.queries = append(in.queries, Query{LeaderOnly: true, BarrierOnly: true, Done: done})
}

// TakeSnapshot queues a snapshot request. Only the simulators need it.
func (in *Inputs) TakeSnapshot(done Completion) { in.snapshots = append(in.snapshots, done) }

// Busy tells the replica that other groups wait for a turn. Only the simulators need it.
func (in *Inputs) Busy() { in.busy = true }

// Room tells the replica how much disk space is available for the log. The value applies until the next call.
func (in *Inputs) Room(s persistentlog.SpaceState) { in.space = &s }

// Stop queues a request to stop the replica and fail all its pending calls. The argument gives the reason. Only the
// simulators need it.
func (in *Inputs) Stop(why error) { in.stopErr = why }

// Reset empties the inputs, and keeps their memory for reuse.
func (in *Inputs) Reset() {
	clear(in.Messages)
	clear(in.Finished)
	clear(in.proposals)
	clear(in.queries)
	clear(in.snapshots)
	clear(in.adminRequests)
	clear(in.Fetched)
	*in = Inputs{
		Messages: in.Messages[:0], Finished: in.Finished[:0], Unreachable: in.Unreachable[:0], Fetched: in.Fetched[:0],
		proposals: in.proposals[:0], queries: in.queries[:0], snapshots: in.snapshots[:0], adminRequests: in.adminRequests[:0],
	}
}

// AddGone records that a peer's process has probably ended.
func (b *Inbox) AddGone(peer raft.Member) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed == nil && !slices.Contains(b.pending.Gone, peer) {
		b.pending.Gone = append(b.pending.Gone, peer)
	}
}
