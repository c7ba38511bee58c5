package client

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Status is the state of one server.
type Status struct {
	Server raft.ServerID
	// Cluster is the id of the server's cluster. It is zero for old versions of the server.
	Cluster raft.ClusterID
	// Store is the id of the store in the server's data directory. It is zero for old versions of the server.
	Store raft.StoreID
	// Groups has the server's replicas, one for each group.
	Groups []GroupStatus
	// Troubles are problems of the whole server that an operator must solve, such as a certificate that expires. Each text
	// says what to do.
	Troubles []string
	// Stopping is true if the server was told to close. It keeps serving until another server can lead.
	Stopping bool
	// Version is the version of oarlock in the server's program. It is empty for old versions.
	Version string
}

// GroupStatus is what one server knows about one group. On a server that is not the leader, it may be out of date.
type GroupStatus struct {
	Group raft.GroupID
	// Role is follower, pre-candidate, candidate or leader.
	Role string
	// Term is the server's current term.
	Term raft.Term
	// Leader is the leader of that term, or 0 if the server knows none.
	Leader raft.ServerID
	// LeaderAddress is the leader's client address if known, otherwise its peer address.
	// It is empty if neither is known.
	LeaderAddress string
	// First and Next are the bounds of the log: it holds the entries from First to Next - 1.
	First, Next raft.Index
	// Commit is the last entry that the server knows to be committed. Applied is the last one that its state machine has
	// executed.
	Commit, Applied raft.Index
	// Born is true when the group is bootstrapped on this server. Before that, the server cannot take part in elections.
	Born bool
	// Missing are the initial members that the server has not reached yet. The bootstrap waits for them.
	Missing []raft.ServerID
	// Fenced is the failure after which the replica stopped. It is empty if the replica runs.
	Fenced string
	// Refusal says why another server rejects this server's messages, and what to do. It is empty if none does.
	Refusal string
	// Membership is the newest membership that the server knows. It is committed if its index is at most Commit.
	// Client.Members returns the committed one.
	Membership raft.MembershipAt
	// Removed is true if the server was a member and has been removed.
	Removed bool
	// StorageHung is true if the server's disk has not completed an operation for an election timeout.
	StorageHung bool
	// Transferring is true while this leader transfers leadership. Successor is the new leader, or 0 until one is chosen.
	Transferring bool
	Successor    raft.ServerID
	// Priority is the server's priority in the configuration. Leadership moves to a server with a higher priority.
	Priority uint8
	// Progress has the state of the other members. Only a leader reports it.
	Progress []Progress
	// LostData is true if the server's store has lost data that the server had acknowledged. The server does not vote
	// until its store is replaced. Refusal says what to do.
	LostData bool
	// NoSnapshot says why the server cannot restore its state machine from its own disk. Such a server waits for the
	// leader's snapshot. NoSnapshot is empty otherwise.
	NoSnapshot string
	// LastTerm is the term of the last log entry. Elections compare logs by LastTerm, then by Next. It is 0 for old
	// versions of the server.
	LastTerm raft.Term
	// Election describes the server's election: which servers have answered its request for votes, or why it starts no
	// election. It is empty if there is a leader, and for old versions of the server.
	Election string
}

// Progress is what a leader knows about another member.
type Progress struct {
	ID    raft.ServerID
	Store raft.StoreID
	// State is how the leader sends the log: probe (it looks for the last common entry), stream (entries as they come) or
	// snapshot (the member fetches a snapshot first).
	State string
	// Match is the last entry that the member is known to have saved.
	Match raft.Index
	// Silent is the time since the member's last answer, or raft.Never if it has not answered this leader.
	Silent time.Duration
	// CaughtUp is true if a new member has received enough of the log to become a voter.
	CaughtUp bool
	// Left is true if the server has been removed, and the leader is still notifying it.
	Left bool
	// Applied is the last entry that the member's state machine has executed, or 0 if that is not known. Executing is
	// true if Applied is below the commit index of an election timeout ago, for example after a restart.
	Applied   raft.Index
	Executing bool
}

// Status returns the state of the server that the client is connected to: the leader, if there is one.
func (c *Client) Status(ctx context.Context) (Status, error) {
	raw, err := c.call(ctx, OpStatus, nil)
	if err != nil {
		return Status{}, err
	}
	var answer wire.ClientStatus
	if err := (&wire.ClientResponse{Result: raw}).ClientValue(&answer); err != nil {
		return Status{}, err
	}
	s := Status{Server: raft.ServerID(answer.Server), Troubles: answer.Troubles, Stopping: answer.Stopping, Version: answer.Version}
	copy(s.Cluster[:], answer.Cluster)
	copy(s.Store[:], answer.Store)
	for _, g := range answer.Groups {
		status, err := groupStatus(g)
		if err != nil {
			return Status{}, err
		}
		s.Groups = append(s.Groups, status)
	}
	return s, nil
}

func groupStatus(g wire.ClientGroup) (s GroupStatus, err error) {
	s = GroupStatus{
		Group: raft.GroupID(g.Group), Role: g.Role, Term: raft.Term(g.Term), Leader: raft.ServerID(g.Leader),
		LeaderAddress: g.LeaderAddress, First: raft.Index(g.First), Next: raft.Index(g.Next), Commit: raft.Index(g.Commit),
		Applied: raft.Index(g.Applied), Born: g.Born, Fenced: g.Fenced, Refusal: g.Refusal,
		NoSnapshot: g.NoSnapshot, Removed: g.Removed, LostData: g.LostData, StorageHung: g.StorageHung, Transferring: g.Transferring,
		Successor: raft.ServerID(g.Successor), Priority: uint8(min(g.Priority, math.MaxUint8)),
		LastTerm: raft.Term(g.LastTerm), Election: g.Election,
	}
	if s.Membership, err = g.Membership.MembershipAt(); err != nil {
		return s, err
	}
	for _, p := range g.Progress {
		one, err := progressOf(p)
		if err != nil {
			return s, err
		}
		s.Progress = append(s.Progress, one)
	}
	for _, id := range g.Missing {
		s.Missing = append(s.Missing, raft.ServerID(id))
	}
	return s, nil
}

func progressOf(p wire.ClientProgress) (Progress, error) {
	m := Progress{
		ID: raft.ServerID(p.ID), State: p.State, Match: raft.Index(p.Match), Silent: time.Duration(p.Silent), CaughtUp: p.CaughtUp, Left: p.Left,
		Applied: raft.Index(p.Applied), Executing: p.Executing,
	}
	if p.Silent < 0 {
		m.Silent = raft.Never
	}
	if len(p.Store) != len(m.Store) {
		return m, fmt.Errorf("%w: server %d has an invalid store id of %d bytes", wire.ErrMalformed, p.ID, len(p.Store))
	}
	copy(m.Store[:], p.Store)
	return m, nil
}
