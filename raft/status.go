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
	Votes     []VoteStatus // the answers to its requests for votes, while it knows no leader

	Priority     uint8
	Lease        bool     // this server leads, and held a valid lease at the time of the last event
	Transferring bool     // this leader is transferring leadership
	Successor    ServerID // the target of the transfer; zero if none is chosen yet
	// LeaseEnd is when that lease ends by this server's clock, unless it is extended; zero: there is none.
	LeaseEnd    time.Duration
	StorageHung bool // saves are under way, and none has completed for an election timeout

	Born             bool
	BirthMissing     []ServerID // initial members that have not answered yet
	Refused          Refused    // set if a peer ignores this server's messages
	LostLog          bool       // the log has lost acknowledged entries, so this server counts towards no majority
	UncommittedBytes int
	Progress         []ProgressStatus // a leader's view of the others

	Full     bool // this server's store has no room beyond its reserve
	ReadOnly bool // this leader takes no new commands, because no majority has room (Node.ReadOnly)
	// ApplyHung is how long the state machine has been stuck, and ApplyNext is the entry at which it is stuck.
	// ApplyHung is zero unless the state machine has work but has executed nothing for an election timeout.
	ApplyHung time.Duration
	ApplyNext Index
}

// ProgressStatus is a leader's view of one member.
type ProgressStatus struct {
	ID               ServerID
	Store            StoreID
	State            ProgressState
	Match, Next      Index
	InflightBytes    int
	InflightMessages int
	Silent           time.Duration // time since its last answer; Never if it has not answered
	Filling          bool          // old entries are being read for it
	Snapshot         Index         // the snapshot that it was offered
	LostLog          bool          // its log lacks entries that it had acknowledged
	Priority         uint8
	CaughtUp         bool  // a future voter has caught up
	SlowRounds       int   // consecutive rounds in which a future voter did not catch up
	Left             Index // the entry that removed it; zero if it is a member
	Full             bool  // its disk has no space left except the reserve
	// Applied is the last entry that its state machine has executed, or zero if the member does not report it. Ready
	// means that the state machine has executed everything that was committed an election timeout ago. So the member
	// could lead and answer at once.
	Applied Index
	Ready   bool
}

// Status returns the state of the Node. It shares only the immutable lists of the membership with the Node.
func (n *Node) Status() Status {
	s := Status{
		ID: n.config.ID, Group: n.config.Group, Role: n.role, Term: n.hard.Term, Leader: n.leader.id, Commit: n.commit,
		Applied: n.applied, First: n.trail.first, Next: n.trail.next, Durable: n.saves.durable - 1,
		Snapshot: n.snapshot.Index, Membership: n.membership(), ClusterTime: n.clock.read(n.clock.now), Born: n.born,
		Refused: n.refused(), UncommittedBytes: n.uncommittedBytes(), MembershipIndex: n.memberships[len(n.memberships)-1].Index,
		Priority: n.config.Priority, StorageHung: n.storageHung(), LostLog: n.hard.Lost,
		Full: n.full, ReadOnly: n.ReadOnly(), LastTerm: n.trail.lastTerm(), Candidacy: n.candidacy(), Votes: n.voteStatus(),
	}
	if _, s.Lease = n.lease(); s.Lease {
		s.LeaseEnd = n.lead.leaseEnd
	}
	if h, hangs := n.Hung(); hangs {
		s.ApplyHung, s.ApplyNext = n.clock.now-h.Since, h.Next
	}
	if t := n.lead.transfer; t != nil {
		s.Transferring, s.Successor = true, t.to.id
	}
	if !n.born {
		s.BirthMissing = n.birthMissing()
	}
	for _, p := range n.lead.progress {
		silent := Never
		if p.heard {
			silent = n.clock.now - p.heardAt
		}
		s.Progress = append(s.Progress, ProgressStatus{
			ID: p.member.ID, Store: p.member.Store, State: p.state, Match: p.match, Next: p.next, InflightBytes: p.inflightBytes,
			InflightMessages: len(p.inflight), Silent: silent, Filling: p.fill != 0, Snapshot: p.offered.Index,
			LostLog: p.lost, Priority: p.priority, CaughtUp: p.caughtUp(n.clock.now, n.config.ElectionTimeoutMin), SlowRounds: p.slow, Left: p.left,
			Full:    p.noRoom,
			Applied: p.applied, Ready: p.heard && n.ready(p),
		})
	}
	return s
}

func (n *Node) birthMissing() []ServerID {
	voters, missing := n.config.Founders, []ServerID(nil)
	if !n.birth.value.IsZero() {
		voters = n.birth.value.Membership.Voters
	}
	for _, v := range voters {
		_, heard := n.birth.store(v.ID)
		if n.birth.value.IsZero() && (heard || v.ID == n.config.ID) || n.birth.hasAnswered(v.ID) {
			continue
		}
		missing = append(missing, v.ID)
	}
	return missing
}
