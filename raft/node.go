package raft

import (
	"fmt"
	"slices"
	"time"
)

// Node is the consensus module of one replica: the rules of Raft, without I/O. The package comment describes how to use
// it. Use it from one goroutine at a time. It holds no bytes of commands.
type Node struct {
	config Config

	hardState    HardState
	role         Role
	leader       peer
	bootstrapped bool
	bootstrap    bootstrapState

	terms termIndex
	sizes sizeIndex
	// memberships has the membership at the start of the log, followed by all membership entries in the log.
	memberships []MembershipAt
	commit      Index
	applied     Index
	snapshot    SnapshotMeta
	saves       saveTracker
	cacheFirst  Index // cacheFirst is the first index that the server has cached in memory.
	// snapshotFirst is true if a member with an empty log gets the snapshot, although the log is complete.
	snapshotFirst bool
	// wantedSnapshot is the entry that a witness's next snapshot must cover, or zero if it needs none.
	wantedSnapshot Index

	clock      clock
	delays     measuredDelays
	election   electionState
	leadership leaderState
	install    Install
	// switchingTo is the index of the stream between BeginInstall and its end, or zero.
	switchingTo    Index
	acceptsStreams bool
	// pendingAck is the single response to all appends of this turn. It is sent when the turn ends.
	pendingAck *Message
	ackBuffer  Message
	refusal    Refused
	wasMember  bool // wasMember is true if any membership of this process run has included this server.
	// reportedRemoval identifies the committed membership that removed this server, as reported by a peer. It is zero
	// if no peer has reported one.
	reportedRemoval Mark
	forwarded       forwardedReads

	lineage        Lineage
	lineageChanges uint64

	transferBackoff transferBackoff
	decline         declinePeriod
	diskFull        bool // diskFull is true if this server's disk has no space left except the reserve.
	busy            bool // busy is true while other groups wait for the processor.
	execution       applyProgress
	quiet           quietState

	openSave       Save // openSave collects the changes that this turn must save.
	hardStateDirty bool
	bootstrapDirty bool
	// Turns alternate between two buffers, so that new inputs do not overwrite the Actions that the server is still
	// reading.
	actionBuffers [2]Actions
	currentBuffer int
	fault         error
}

// NewNode returns a Node that continues from s. It sends nothing and asks for nothing before its first Tick.
func NewNode(c Config, s State, now time.Duration) (*Node, error) {
	if err := c.Validate(); err != nil {
		return nil, err
	}
	c = c.withDefaults()
	n := &Node{
		config: c, hardState: s.Hard, terms: newTermIndex(s), snapshot: s.Snapshot,
		commit: max(s.Commit, s.Snapshot.Index), applied: s.Snapshot.Index,
	}
	if err := n.validateState(s); err != nil {
		return nil, err
	}
	n.bootstrap.record = s.Birth
	n.bootstrapped = s.Birth.Complete
	n.memberships = append(n.memberships, firstMembership(s))
	for _, at := range s.Memberships {
		// Skip entries that the snapshot covers. The log may start before the snapshot's index.
		if at.Index > n.memberships[0].Index {
			n.memberships = append(n.memberships, at)
		}
	}
	n.wasMember = slices.ContainsFunc(n.memberships, func(at MembershipAt) bool {
		_, ok := at.Membership.Find(c.ID, c.Store)
		return ok
	})
	n.saves.durableEnd = n.terms.next
	n.sizes.next = n.terms.next
	n.cacheFirst = n.terms.next
	n.clock.now, n.delays.validFrom = now, now
	n.clock.observeLastEntry(n.terms.lastTerm(), max(s.Time, s.Snapshot.Time))
	n.election.randomState = mix64(c.Seed ^ uint64(c.ID)*0x9e3779b97f4a7c15 ^ uint64(c.Group))
	n.restartElectionTimer(now)
	n.bootstrap.retryAt = now
	// Start the request numbers at the current time in nanoseconds. That exceeds every number that an earlier Node in this
	// process has used, because each request takes longer than a nanosecond.
	n.forwarded.requestNumber = uint64(max(now, 0))
	n.election.promiseMax = Never
	// Promises are not saved. Assume one, or this server could elect a leader while another still holds a lease.
	n.election.promised, n.election.promisedAt = s.Hard.Term > 0 && !n.hasAlwaysBeenAlone(), now
	if s.Hard.Lost {
		n.trace(Trace{Kind: TraceRefusedByPeer, Server: c.ID, Refusal: RefusalLostLog})
	}
	return n, nil
}

// firstMembership returns the membership that applies before any membership entry in the log. It comes from the
// snapshot or, if there is none, from the bootstrap record.
func firstMembership(s State) MembershipAt {
	if !s.Snapshot.IsZero() {
		return MembershipAt{Index: s.Snapshot.MembershipIndex, Membership: s.Snapshot.Membership}
	}
	return MembershipAt{Membership: s.Birth.Membership}
}

// validateState returns an error for a State that no correct log implementation could have loaded.
func (n *Node) validateState(s State) error {
	t := &n.terms
	hasEntries := t.next > t.first
	termsBeginAtFirst := len(t.runs) > 0 && t.runs[0].First == t.first && t.runs[0].Term != 0
	// A server gets its first term and entry only after the bootstrap. A snapshot has a membership of its own.
	hasTermOrEntry := s.Hard.Term > 0 || t.next > 1
	hasFirstMembership := !s.Birth.IsZero() || !s.Snapshot.IsZero()
	switch {
	case t.first > t.next || t.first > s.Snapshot.Index+1:
		return fmt.Errorf("raft: the log has the entries %d to %d, but the snapshot ends at %d: entries are missing", t.first, t.last(), s.Snapshot.Index)
	case n.commit > max(t.last(), s.Snapshot.Index):
		return fmt.Errorf("raft: entry %d was committed, but the log ends at %d", n.commit, t.last())
	case t.next <= s.Snapshot.Index:
		return fmt.Errorf("raft: the log ends at %d, before the snapshot at %d", t.last(), s.Snapshot.Index)
	case hasEntries && !termsBeginAtFirst:
		return fmt.Errorf("raft: State.Trail does not begin at the first entry of the log (index %d)", t.first)
	case t.lastTerm() > s.Hard.Term:
		return fmt.Errorf("raft: the log ends in term %d, which is later than the saved term %d", t.lastTerm(), s.Hard.Term)
	case hasTermOrEntry && !hasFirstMembership:
		return fmt.Errorf("raft: the log has entries, but the bootstrap record is missing")
	}
	for k := 1; k < len(t.runs); k++ {
		followsPrevious := t.runs[k].First > t.runs[k-1].First && t.runs[k].Term > t.runs[k-1].Term
		if !followsPrevious || t.runs[k].First >= t.next {
			return fmt.Errorf("raft: State.Trail is out of order: the term that starts at index %d cannot follow the term that starts at index %d", t.runs[k].First, t.runs[k-1].First)
		}
	}
	return nil
}

// Actions ends a turn. It completes the work of the turn's inputs and returns what the server must do, exactly once.
// The result is valid until the next call of Actions.
func (n *Node) Actions() *Actions {
	out := &n.actionBuffers[n.currentBuffer]
	if n.fault == nil {
		n.finishTurn()
	}
	n.closeSave(out)
	n.checkInvariants()
	out.Commit, out.Role, out.Term, out.Leader = n.commit, n.role, n.hardState.Term, n.leader.id
	out.Fault = n.fault
	if n.fault != nil {
		// A replica with a broken invariant must not send or save anything, not even a message that depends on no save.
		*out = Actions{Commit: out.Commit, Fault: n.fault, Traces: out.Traces, Role: out.Role, Term: out.Term}
	}
	n.clock.expectedWakeAt = n.Deadline()
	n.currentBuffer = 1 - n.currentBuffer
	n.actionBuffers[n.currentBuffer].reset()
	return out
}

func (n *Node) finishTurn() {
	if n.role == RoleLeader && !n.quiet.on {
		n.finishLeaderTurn()
	}
	n.sendForwardedReads()
	n.flushAck()
}

// closeSave gives this turn's save its sequence number and moves it to out. It does nothing if the save is empty.
func (n *Node) closeSave(out *Actions) {
	s := &n.openSave
	hasChanges := n.hardStateDirty || n.bootstrapDirty || len(s.Blocks) > 0 || s.Snapshot != nil
	if n.fault != nil || !hasChanges {
		return
	}
	if n.saves.lastIssued == n.saves.lastCompleted {
		n.saves.progressedAt, n.saves.pauseGraceUsed = n.clock.now, false
	}
	n.saves.lastIssued++
	s.Seq = n.saves.lastIssued
	if n.hardStateDirty {
		hard := n.hardState
		s.Hard = &hard
	}
	if n.bootstrapDirty {
		birth := n.bootstrap.record
		s.Birth = &birth
	}
	s.Commit = min(n.commit, n.terms.last())
	blocks := out.Save.Blocks
	out.Save = *s
	// Reuse out's old block slice for the next save, to avoid an allocation in every turn.
	n.openSave = Save{Blocks: blocks[:0]}
	n.hardStateDirty, n.bootstrapDirty = false, false
}

func (a *Actions) reset() {
	clear(a.Sends)
	clear(a.Save.Blocks)
	*a = Actions{
		Save: Save{Blocks: a.Save.Blocks[:0]}, Sends: a.Sends[:0], Fills: a.Fills[:0],
		Reads: a.Reads[:0], Traces: a.Traces[:0],
	}
}

func (n *Node) pendingActions() *Actions { return &n.actionBuffers[n.currentBuffer] }

// Saved reports that every save up to seq is durable.
func (n *Node) Saved(now time.Duration, seq SaveSeq) {
	if !n.beginInput(now) {
		return
	}
	if seq > n.saves.lastIssued {
		return
	}
	if seq > n.saves.lastCompleted {
		n.recordSync(seq, n.clock.now-n.saves.progressedAt)
	}
	n.saves.recordCompletion(n.clock.now, seq)
	switch n.role {
	case RoleCandidate:
		n.countOwnVote(now)
	case RoleLeader:
		n.maybeCommit()
	}
	if !n.bootstrapped {
		n.continueBootstrap()
	}
}

// Applied tells the Node that the state machine has executed the log up to index. due is the cluster time of the next
// expiry in the replicated state; hasDue is false if there is none. At startup, a state machine with its own storage may
// be ahead of the saved commit index. The Node then treats the entries up to index as committed.
func (n *Node) Applied(now time.Duration, index Index, due int64, hasDue bool) {
	if !n.beginInput(now) {
		return
	}
	n.checkRestoreFinished(index)
	n.applied = max(n.applied, index)
	n.commit = max(n.commit, min(n.applied, n.terms.last()))
	n.clock.nextExpiry, n.clock.hasExpiry = due, hasDue
	if n.leadership.pendingClockEntry <= n.applied {
		n.leadership.pendingClockEntry = 0
	}
}

// Propose appends count entries of one kind (any but a membership) as one block of the given length, and
// returns the index of the first. This turn's Save contains the block, still blank.
//
// If an error is returned, nothing was appended. ErrNotLeader: only a leader accepts proposals. ErrTransferring: keep
// the proposals until the leadership transfer has ended (dissertation 3.10). ErrUncommittedFull: too many bytes wait
// for a quorum (etcd pull request 10167).
func (n *Node) Propose(now time.Duration, kind Kind, count uint32, bytes int) (Index, error) {
	switch {
	case !n.beginInput(now):
		return 0, ErrFault
	case !n.acceptsRequests():
		return 0, ErrNotLeader
	case n.isTransferringLeadership():
		return 0, ErrTransferring
	case n.uncommittedBytes() > 0 && n.uncommittedBytes()+bytes > n.config.UncommittedBytesMax:
		// With nothing uncommitted, any size is accepted. A block above the limit could otherwise never be proposed.
		return 0, ErrUncommittedFull
	}
	if !kind.allowsCount(count) {
		n.failInvariant("the proposal is empty, or has several entries of a kind that must be proposed alone")
		return 0, ErrFault
	}
	first := n.terms.next
	n.appendAsLeader(kind, count, bytes)
	return first, nil
}

// CacheFrom tells the Node the first index that the server has cached in memory. To send earlier entries, the Node
// requests a Fill.
func (n *Node) CacheFrom(first Index) { n.cacheFirst = first }

// Restoring reports that the state machine is being restored, or will be, from the snapshot with which the Node
// started. That can take long, and a leader could not answer clients meanwhile. So the server votes and acknowledges
// entries, but starts no election until Applied reports the index of that snapshot. Actions.Restore has the same effect
// without this call.
func (n *Node) Restoring() { n.election.restoring = true }

// checkRestoreFinished ends the restoring state once the state machine has reached the snapshot's index.
func (n *Node) checkRestoreFinished(index Index) {
	if !n.election.restoring || index < n.snapshot.Index {
		return
	}
	n.election.restoring = false
	// The only member of a group that was written from a backup starts at once, like the first leader after a bootstrap.
	startsFromSnapshot := n.snapshot.Index > 0 && n.snapshot.MembershipIndex == 0 // No membership entry precedes it.
	hasVoted := n.hardState.Vote != 0
	if n.isOnlyMember() && startsFromSnapshot && !hasVoted {
		n.election.timeoutAt = n.clock.now
	}
	voters := n.membership().Voters
	if n.election.timeoutAt > n.clock.now || len(voters) <= 1 {
		return
	}
	// Other servers may finish restoring at the same moment, so wait a random time. Only the first leader of a new group
	// starts at once, as it would have at the end of the bootstrap.
	if n.hardState.Term > 0 || n.firstLeader(voters) != n.config.ID {
		n.restartElectionTimer(n.clock.now)
	}
}

// NeedSnapshot tells the Node whether the server needs another server's snapshot, because it cannot restore the state
// machine from its own data. While need is true, the server votes and acknowledges entries, but steps down, starts no
// election, and asks the leader for its snapshot. Call it again if an installed snapshot cannot be restored either.
func (n *Node) NeedSnapshot(now time.Duration, need bool) {
	if !n.beginInput(now) {
		return
	}
	n.election.installedIndex = 0 // Any installed snapshot has now been either restored or found unusable.
	if need != n.election.needSnapshot {
		n.election.needSnapshot = need
		n.restartElectionTimer(now)
		if need && n.role != RoleFollower {
			n.stepDown(now, "its state machine cannot be restored")
		}
	}
}

// beginInput must be called first for every input. It advances the clock, and returns false if the Node has stopped
// after a fault.
func (n *Node) beginInput(now time.Duration) bool {
	if n.fault != nil {
		return false
	}
	n.advanceClock(now)
	return true
}

// appendAsLeader appends a blank block of new entries in the leader's term.
func (n *Node) appendAsLeader(kind Kind, count uint32, bytes int) {
	n.wake()
	meta := BlockMeta{
		Group: n.config.Group, First: n.terms.next, Count: count, Term: n.hardState.Term, Kind: kind, Time: n.clock.takeTimestamp(),
	}
	n.appendBlock(Blank(meta), bytes)
}

// appendBlock adds a block to the end of the log and to this turn's save.
func (n *Node) appendBlock(b Block, bytes int) {
	n.saves.recordAppend(b.First(), b.Next())
	n.sizes.add(b.First(), b.Next(), bytes)
	n.terms.append(b.Next(), b.Term())
	n.clock.observeLastEntry(b.Term(), b.Time())
	n.openSave.Blocks = append(n.openSave.Blocks, b)
}

// truncate removes the entries at and after the given index, both from the log and from this turn's save.
func (n *Node) truncate(from Index) {
	if from <= n.commit {
		n.failInvariant("the log would be truncated at or below its commit index")
		return
	}
	n.trace(Trace{Kind: TraceTruncated, Index: from})
	n.terms.truncate(from)
	n.sizes.truncate(from)
	n.saves.recordTruncation(from)
	kept := n.openSave.Blocks[:0]
	for _, b := range n.openSave.Blocks {
		if b = b.Clip(b.First(), from); b.Meta().Count > 0 {
			kept = append(kept, b)
		}
	}
	n.openSave.Blocks = kept
	// A membership is in force only while its entry is in the log (dissertation 4.1).
	for len(n.memberships) > 1 && n.memberships[len(n.memberships)-1].Index >= from {
		n.memberships = n.memberships[:len(n.memberships)-1]
		n.reportMembershipChange()
	}
}

// Memberships returns the memberships in the log, oldest first, beginning with the one that was in force at the log's
// start. The last one is in force now. Those at or below the commit index are committed. The caller owns the slice, but
// must not modify the member lists in it.
func (n *Node) Memberships() []MembershipAt { return slices.Clone(n.memberships) }

// membership returns the current membership, which is the latest one in the log, whether or not it is committed.
func (n *Node) membership() Membership { return n.memberships[len(n.memberships)-1].Membership }

func (n *Node) reportMembershipChange() {
	at := n.memberships[len(n.memberships)-1]
	n.pendingActions().Membership = &at
	n.clearRemovalIfMember(at)
	n.trace(Trace{Kind: TraceMembership, Index: at.Index})
}

// isSelf reports whether m has both this server's id and its store.
func (n *Node) isSelf(m Member) bool { return m.hasIdentity(n.config.ID, n.config.Store) }

func (n *Node) votedForItself() bool {
	return n.hardState.Vote == n.config.ID && n.hardState.VoteStore == n.config.Store
}

func (n *Node) quorum() quorum { return quorumOf(n.membership()) }

// setHardState changes the term and the vote. Messages that depend on them are held until this turn's save is durable.
// The Lost flag is never cleared.
func (n *Node) setHardState(h HardState) {
	h.Lost = h.Lost || n.hardState.Lost
	if h == n.hardState {
		return
	}
	n.hardState, n.hardStateDirty = h, true
	n.saves.hardStateSeq = n.saves.openSeq()
}

// sendAfterHardState queues a message that is held until both the current hard state and the save with the given number
// are durable.
func (n *Node) sendAfterHardState(m Message, wait SaveSeq) {
	n.queueMessage(m, max(wait, n.saves.pendingSeq(n.saves.hardStateSeq)))
}

// queueMessage queues a message that is held only until the save with the given number is durable. If wait is zero, the
// message is not held.
func (n *Node) queueMessage(m Message, wait SaveSeq) {
	m.Group, m.From = n.config.Group, n.config.ID
	if m.Type == MessageAppendResponse || m.Type == MessageHeartbeatResponse {
		m.SetAcceptsStreams(n.acceptsStreams)
	}
	if member, ok := n.membership().Member(m.To); ok && m.ToStore.IsZero() && m.Type != MessageRefusal {
		m.ToStore = member.Store
	}
	a := n.pendingActions()
	a.Sends = append(a.Sends, Send{Message: m, Wait: wait})
}

func (n *Node) trace(t Trace) {
	t.Term = n.hardState.Term
	a := n.pendingActions()
	a.Traces = append(a.Traces, t)
}
