package raft

import "time"

// Status is the state of a Node at one moment.
type Status struct {
	ID          ServerID
	Group       GroupID
	Role        Role
	Term        Term
	Leader      ServerID
	Commit      Index
	Applied     Index
	First, Next Index // the log holds the entries from First to Next - 1
	LastTerm    Term  // term of the last entry
	Durable     Index // this server's log is durable up to this entry
	Snapshot    Index
	Membership  Membership
	// MembershipIndex is the log entry of Membership. It is committed if it is not above Commit.
	MembershipIndex Index
	ClusterTime     int64

	Candidacy Candidacy    // whether this server starts elections
	Votes     []VoteStatus // Votes has the responses to this server's vote requests while it knows no leader.

	Priority     uint8
	Lease        bool     // this server leads, and held a valid lease at the time of the last event
	Transferring bool     // this leader is transferring leadership
	Successor    ServerID // the target of the transfer; zero if none is chosen yet
	// LeaseEnd is when the lease ends on this server's clock, unless it is extended. It is zero if there is no lease.
	LeaseEnd    time.Duration
	StorageHung bool // saves are under way, and none has completed for an election timeout

	Born             bool
	BirthMissing     []ServerID // initial members that have not answered yet
	Refused          Refused    // set if a peer ignores this server's messages
	LostLog          bool       // the log has lost acknowledged entries, so this server counts towards no majority
	UncommittedBytes int
	Progress         []ProgressStatus // Progress has one element for each other member. Only a leader sets it.

	Full bool // Full is true if this server's disk has no space left except the reserve.
	// ReadOnly is true if this leader accepts no commands because no majority has free space (Node.ReadOnly).
	ReadOnly bool
	// ApplyHung is how long the state machine has been stuck, and ApplyNext is the entry at which it is stuck.
	// ApplyHung is zero unless the state machine has work but has executed nothing for an election timeout.
	ApplyHung time.Duration
	ApplyNext Index

	// ElectionTimeoutMin and ElectionTimeoutMax are the bounds in force (Node.ElectionTimeouts).
	ElectionTimeoutMin, ElectionTimeoutMax time.Duration
	SyncTime                               time.Duration // SyncTime is the median time of this server's last three saves.
}

// ProgressStatus is a leader's view of one member.
type ProgressStatus struct {
	ID               ServerID
	Store            StoreID
	State            ProgressState
	Match, Next      Index
	InflightBytes    int
	InflightMessages int
	Silent           time.Duration // time since the member's last response, or Never if it has not responded
	Filling          bool          // Filling is true while old entries are being read from disk for the member.
	Snapshot         Index         // Snapshot is the index of the snapshot offered to the member.
	LostLog          bool          // LostLog is true if the member has lost acknowledged entries.
	Priority         uint8
	CaughtUp         bool  // CaughtUp is true if the member is a future voter and has caught up.
	SlowRounds       int   // consecutive rounds in which a future voter did not catch up
	Left             Index // Left is the entry that removed the server, or zero if it is a member.
	Full             bool  // Full is true if the member's disk has no space left except the reserve.
	// Applied is the last entry that the member's state machine has executed, or zero if the member does not report it.
	// Ready means that the state machine has executed everything that was committed an election timeout ago. So the member
	// could become leader and serve clients immediately.
	Applied Index
	Ready   bool
	// RoundTrip is the median time of the member's last three timed heartbeats, or zero if it is not known yet.
	RoundTrip time.Duration
	// Witness is true if the member has responded as a witness. Applied is then zero, and Ready is false.
	Witness bool
	// Stalled is true if the member lacks entries, and those that are sent to it keep getting lost.
	Stalled bool
	// Distant is true if the member was last measured to be slow, and much slower than a quorum. Declines is true while it
	// declines leadership (Node.Declined). In both cases, it should not be made leader for a mere preference.
	Distant, Declines bool
}

// TermAt returns the term of an entry. ok is false if the entry is not in the log, unless it is the last one compacted.
func (n *Node) TermAt(i Index) (term Term, ok bool) { return n.terms.termAt(i) }

// Term returns the current term. It may differ from the term in the last Actions.
func (n *Node) Term() Term { return n.hardState.Term }

// Role returns the current role. It may differ from the role in the last Actions.
func (n *Node) Role() Role { return n.role }

// Status returns the state of the Node. It shares only the immutable lists of the membership with the Node.
func (n *Node) Status() Status {
	s := Status{
		ID: n.config.ID, Group: n.config.Group, Role: n.role, Term: n.hardState.Term, Leader: n.leader.id, Commit: n.commit,
		Applied: n.applied, First: n.terms.first, Next: n.terms.next, Durable: n.saves.durableEnd - 1,
		Snapshot: n.snapshot.Index, Membership: n.membership(), ClusterTime: n.clock.clusterTimeAt(n.clock.now), Born: n.bootstrapped,
		Refused: n.refusalStatus(), UncommittedBytes: n.uncommittedBytes(), MembershipIndex: n.memberships[len(n.memberships)-1].Index,
		Priority: n.config.Priority, StorageHung: n.isStorageHung(), LostLog: n.hardState.Lost,
		Full: n.diskFull, ReadOnly: n.ReadOnly(), LastTerm: n.terms.lastTerm(), Candidacy: n.candidacy(), Votes: n.voteStatus(),
	}
	s.ElectionTimeoutMin, s.ElectionTimeoutMax = n.ElectionTimeouts()
	s.SyncTime = n.delays.sync.median()
	if _, s.Lease = n.currentLease(); s.Lease {
		s.LeaseEnd = n.leadership.leaseEnd
	}
	if h, hangs := n.Hung(); hangs {
		s.ApplyHung, s.ApplyNext = n.clock.now-h.Since, h.Next
	}
	if t := n.leadership.transfer; t != nil {
		s.Transferring, s.Successor = true, t.target.id
	}
	if !n.bootstrapped {
		s.BirthMissing = n.missingInitialMembers()
	}
	for _, p := range n.leadership.progress {
		silent := Never
		if p.responded {
			silent = n.clock.now - p.respondedAt
		}
		applied := p.applied
		if p.witness {
			applied = 0
		}
		s.Progress = append(s.Progress, ProgressStatus{
			ID: p.member.ID, Store: p.member.Store, State: p.reportedState(), Match: p.match, Next: p.next, InflightBytes: p.inflightBytes,
			InflightMessages: len(p.inflight), Silent: silent, Filling: p.fillSeq != 0, Snapshot: p.offeredSnapshot.Index,
			LostLog: p.lostLog, Priority: p.priority, CaughtUp: p.isCaughtUp(n.clock.now, n.memberTimeoutMin(p)), SlowRounds: p.slowRounds, Left: p.removalIndex,
			Full:    p.diskFull,
			Applied: applied, Ready: p.responded && !p.witness && n.isReadyToLead(p), RoundTrip: p.roundTrip.median(), Witness: p.witness,
			Stalled: n.isStalled(p), Distant: n.isDistant(p), Declines: n.declines(p),
		})
	}
	return s
}

func (n *Node) missingInitialMembers() []ServerID {
	voters, missing := n.config.Founders, []ServerID(nil)
	if !n.bootstrap.record.IsZero() {
		voters = n.bootstrap.record.Membership.Voters
	}
	for _, v := range voters {
		_, heard := n.bootstrap.storeOf(v.ID)
		isStoreKnown := heard || v.ID == n.config.ID
		// Until there is a record to confirm, the bootstrap only waits for the members' stores.
		hasAnswered := n.bootstrap.record.IsZero() && isStoreKnown
		if hasAnswered || n.bootstrap.hasConfirmed(v.ID) {
			continue
		}
		missing = append(missing, v.ID)
	}
	return missing
}
