package server

import (
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// inputs collects the messages, requests and finished jobs for the next call to replica.Turn.
type inputs struct {
	Messages      []raft.Message
	Finished      []job
	Unreachable   []raft.Member // unreachable peers, by ID and Store; a zero Store matches any store with that ID
	Fetched       []fetchProgress
	proposals     []proposal
	queries       []query
	snapshots     []Completion // calls of TakeSnapshot
	adminRequests []adminRequest
	stopErr       error                    // if not nil, the replica stops with this error
	space         *persistentlog.RoomState // a new measurement of the free disk space, or nil
	bytes         int64                    // the size of the proposals, queries and blocks

	sharedRead *sharedRead // the shared read among the queries, or nil

	mayHold          bool // the turn may keep all proposals for a larger batch
	maySplit         bool // the turn may leave proposals beyond turnBytesMax for the next one
	proposalsHandled int  // the number of proposals that the turn has handled
	queriesHandled   bool // the turn has handled the queries
	adminHandled     int  // the number of admin requests that the turn has handled

	firstProposalAt time.Duration // when the first proposal arrived; zero if unknown
}

// fetchProgress reports how much of a snapshot another server has fetched from this one.
type fetchProgress struct {
	By       raft.Member // ID and Store of the server that is fetching the snapshot
	Snapshot raft.SnapshotMeta
	Offset   int64 // the bytes before this offset were fetched
}

// failUnhandled fails the requests that a turn did not handle because it panicked.
func (in *inputs) failUnhandled(why error) {
	for ; in.proposalsHandled < len(in.proposals); in.proposalsHandled++ {
		apply.FailCall(in.proposals[in.proposalsHandled].done, why)
	}
	if !in.queriesHandled {
		in.queriesHandled = true
		for i := range in.queries {
			apply.FailCall(in.queries[i].done, why)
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

func (in *inputs) isEmpty() bool {
	return len(in.Messages) == 0 && len(in.Finished) == 0 && len(in.Unreachable) == 0 && len(in.Fetched) == 0 && len(in.proposals) == 0 &&
		len(in.queries) == 0 && len(in.snapshots) == 0 && len(in.adminRequests) == 0 && in.stopErr == nil && in.space == nil
}

// Propose queues a proposal. Only programs that drive a replica directly need this method.
func (in *inputs) Propose(p Proposal, done Completion) {
	in.proposals = append(in.proposals, proposal{Proposal: p, done: done})
}

// Query queues a query with consistency c, which must be valid. If the leader argument is true and this server is not
// the leader, the query fails with ErrNotLeader. Only programs that drive a replica directly need this method.
func (in *inputs) Query(q []byte, c Consistency, leader bool, done Completion) {
	in.queries = append(in.queries, query{query: q, consistency: c, leaderOnly: leader, done: done})
}

// Barrier queues a request that completes once the leader has executed all previously acknowledged writes. Only
// programs that drive a replica directly need this method.
func (in *inputs) Barrier(done Completion) {
	in.queries = append(in.queries, query{leaderOnly: true, barrierOnly: true, done: done})
}

// TakeSnapshot queues a snapshot request. Only programs that drive a replica directly need this method.
func (in *inputs) TakeSnapshot(done Completion) { in.snapshots = append(in.snapshots, done) }

// Room tells the replica how much disk space is available for the log. The value applies until the next call. Only
// programs that drive a replica directly need this method.
func (in *inputs) Room(s persistentlog.RoomState) { in.space = &s }

// Stop queues a request to stop the replica and fail all its pending calls. The error why gives the reason. Only
// programs that drive a replica directly need this method.
func (in *inputs) Stop(why error) { in.stopErr = why }

// Reset empties the inputs, and keeps their memory for reuse.
func (in *inputs) Reset() {
	clear(in.Messages)
	clear(in.Finished)
	clear(in.proposals)
	clear(in.queries)
	clear(in.snapshots)
	clear(in.adminRequests)
	clear(in.Fetched)
	*in = inputs{
		Messages: in.Messages[:0], Finished: in.Finished[:0], Unreachable: in.Unreachable[:0], Fetched: in.Fetched[:0],
		proposals: in.proposals[:0], queries: in.queries[:0], snapshots: in.snapshots[:0], adminRequests: in.adminRequests[:0],
	}
}
