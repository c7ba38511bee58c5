package raft

import "time"

// Actions is the work that a Node requests from its server at the end of a turn. Carry it out in the order of the
// fields. The Node owns the value and its slices, and reuses them at the next call of Node.Actions.
//
// Carry out each action exactly once. Only Sends may be left out, because a network can lose messages too.
type Actions struct {
	// Save must become durable atomically (PersistentLog.Save). On a leader it can contain blank blocks, which have no
	// bytes yet. Encode their entries first; proposals appear in the order of the Propose calls. Then pass the save to
	// the log writer without waiting, and call Node.Saved when it is durable. If Seq is 0, there is nothing to save.
	Save Save

	// Sends are the messages to send. Hold each one until the save in its Wait field is durable. If Wait is zero, send
	// it at once, in parallel with the disk write (dissertation 10.2.1). Attach the entries to an AppendRequest before
	// you send it.
	Sends []Send

	// Fills are requests to read entries for a follower from the log, because they are probably not cached. Read each
	// range in the background: as many whole blocks as fit in MaxBytes, and at least one. Then call Node.Filled.
	Fills []Fill

	// Commit is the commit index after this turn. Apply the entries up to it in order, each once. It never decreases.
	Commit Index

	// Reads are the results of ReadIndex calls. If Err is set, fail the read. Otherwise answer it once the state
	// machine has applied Index.
	Reads []Read

	// Install, if its Snapshot is not zero, requests a snapshot from a peer. Fetch it, make it durable, and call
	// Node.Installed or Node.InstallFailed. A new request replaces an unfinished one.
	Install Install

	// Restore, if it is not zero, is an installed snapshot. Restore the state machine from it after this turn's save is
	// durable, in order with the entries to apply. Commit is at least its index.
	Restore SnapshotMeta

	// Fault is the invariant that was broken, if any. Stop the replica: the Node requests nothing more.
	Fault error

	// Role, Term and Leader are the state after the turn, for redirects and events.
	Role   Role
	Term   Term
	Leader ServerID // Leader is zero if no leader is known.

	// Membership is set if the membership changed in this turn. Connect to its members.
	Membership *MembershipAt

	// GaveUp is set if this leader aborted a membership change in this turn. The abort is not final until ChangeEnded is set.
	GaveUp *GaveUp
	// ChangeEnded is set on a leader when a membership change is over: its final membership was committed in this turn,
	// or ChangeMembership found nothing to change. Use it to answer callers that are waiting for the change.
	ChangeEnded *ChangeEnded
	// TransferEnded is set if a leadership transfer ended in this turn. Proposals that failed with ErrTransferring can
	// be repeated.
	TransferEnded *TransferEnded

	// Traces describe what happened, for the server's log. The Node itself logs nothing.
	Traces []Trace
}

// Save is one atomic change of a group's durable state. The values behind its pointers are never changed or reused.
// Blocks belongs to the Actions: copy the slice if you keep it after the turn.
type Save struct {
	Seq SaveSeq
	// Hard is the term and vote to save, or nil if there is no change.
	Hard *HardState
	// Birth is the bootstrap record to save, or nil if there is no change.
	Birth *Birth
	// Blocks continue the log. If the first one begins at or below the last index of the log, it replaces everything
	// from its own index on, in the same atomic save.
	Blocks []Block
	// Snapshot, if not nil, becomes the pointer to the newest snapshot. If Installed is true, the snapshot came from
	// another server, and the whole log is dropped in the same atomic save: the entries before and after the snapshot's
	// index.
	Snapshot  *SnapshotMeta
	Installed bool
	// Commit is a commit index to start from after a restart. It may lag, because it is saved only with other changes.
	Commit Index
}

// Send is one message and the save that it must wait for.
type Send struct {
	Message Message
	// Wait is the save that must be durable before the message is sent, because the message reports a term, vote or
	// match index from that save. If Wait is zero, send the message at once.
	Wait SaveSeq
}

// GaveUp describes why a membership change was aborted, and which new member caused the abort.
type GaveUp struct {
	Member Member // Member is zero if the change was cancelled, or if no single new member was the cause.
	Reason string // why the change was aborted; always a string constant
}

// ChangeEnded is the outcome of a membership change. At is the resulting committed membership.
type ChangeEnded struct {
	At     MembershipAt
	GaveUp *GaveUp // GaveUp is why the change was aborted; nil on success, or if this leader saw no change.
}

// Fill asks the server to read entries from the log in the background, for an append request to a follower.
type Fill struct {
	To       ServerID
	ToStore  StoreID
	Seq      uint64 // Seq identifies the fill in the call to Node.Filled.
	First    Index
	Next     Index // Next is the exclusive end of the range to read.
	MaxBytes int
}

// FillResult is the outcome of the log read that a Fill requested.
type FillResult uint8

const (
	// FillRead means that entries were read.
	FillRead FillResult = 1
	// FillDropped means that the range could not be read now; the Node will ask again.
	FillDropped FillResult = 2
	// FillCompacted means that the range is no longer in the log: the follower needs a snapshot.
	FillCompacted FillResult = 3
)

// Read is the result of a call to Node.ReadIndex.
type Read struct {
	ID ReadID
	// Index is the index that the state machine must have applied before the read is answered. It is zero if Err is
	// set.
	Index Index
	// Err is ErrNotLeader when leadership was lost before the read was confirmed.
	Err error
}

// Install identifies a snapshot to fetch and the server to fetch it from.
type Install struct {
	From      ServerID
	FromStore StoreID
	Snapshot  SnapshotMeta
}

// Role is the part that a server plays in its term.
type Role uint8

const (
	// RoleFollower follows a leader or waits for one.
	RoleFollower Role = 0
	// RolePreCandidate asks whether an election could be won.
	RolePreCandidate Role = 1
	// RoleCandidate asks for votes.
	RoleCandidate Role = 2
	// RoleLeader leads.
	RoleLeader Role = 3
)

// String returns the role's name.
func (r Role) String() string {
	return [...]string{"follower", "pre-candidate", "candidate", "leader"}[r&3]
}

// ProgressState is the way in which a leader sends the log to one follower.
type ProgressState uint8

const (
	// ProgressProbe sends one message at a time until the leader knows where the logs match.
	ProgressProbe ProgressState = 0
	// ProgressStream sends further messages before earlier ones are answered, within the in-flight limits.
	ProgressStream ProgressState = 1
	// ProgressSnapshot waits for the follower to install a snapshot.
	ProgressSnapshot ProgressState = 2
)

// String returns the state's name.
func (s ProgressState) String() string { return [...]string{"probe", "stream", "snapshot", ""}[s&3] }

// TraceKind is the kind of event that a Trace describes.
type TraceKind uint8

// These are the kinds of traces. Each comment names the fields of Trace that are set besides Term.
const (
	TraceBecameFollower     TraceKind = iota + 1 // Server is the leader, if one is known.
	TraceBecamePreCandidate                      // No other field is set.
	TraceBecameCandidate                         // No other field is set.
	TraceBecameLeader                            // Index is the new leader's no-op entry.
	TraceSteppedDown                             // Reason gives the cause.
	TraceVoteGranted                             // Server is the candidate.
	TraceVoteRejected                            // Server is the candidate, and Reason gives the cause.
	TraceTruncated                               // Index is the first entry that was dropped.
	TraceAppendRejected                          // Server is the follower, and Index is the last index that may match.
	TraceProgress                                // Server is the follower, Index its next entry, Reason its new state.
	TraceSnapshotOffered                         // Server is the follower, and Index is the snapshot's index.
	TraceInstalled                               // Index is the snapshot's index.
	TraceBootstrap                               // Reason is "proposed", "saved", "joined" or "complete".
	TraceRefused                                 // Server is the sender, and Refusal is the response to it.
	TraceRefusedByPeer                           // Server is the peer that refused, and Refusal is its reason.
	TraceMembership                              // Index is the membership's log entry.
	TraceTimeJump                                // Elapsed is how late the server woke up.
	TraceDropped                                 // Server is the sender, and Reason says why its message was ignored.
	TraceLostLog                                 // Server is the follower, and Index is the end of its log.
	TraceGaveUp                                  // Server is the new member, and Reason gives the cause.
	TraceTransfer                                // Server is the successor, if one was chosen. Reason gives the cause.
	TraceTransferEnded                           // Server is the successor, and Reason gives the cause.
	TraceDelayed                                 // Index is the last applied entry. Other servers may campaign first.
)

// Trace is one thing that happened in a turn.
type Trace struct {
	Kind    TraceKind
	Term    Term
	Index   Index
	Server  ServerID
	Refusal Refusal
	Reason  string // a string constant whose meaning depends on Kind, or empty
	Elapsed time.Duration
}

var traceNames = [...]string{
	TraceBecameFollower: "became follower", TraceBecamePreCandidate: "became pre-candidate",
	TraceBecameCandidate: "became candidate", TraceBecameLeader: "became leader", TraceSteppedDown: "stepped down",
	TraceVoteGranted: "granted vote", TraceVoteRejected: "rejected vote", TraceTruncated: "truncated",
	TraceAppendRejected: "append rejected", TraceProgress: "progress", TraceSnapshotOffered: "snapshot offered",
	TraceInstalled: "installed", TraceBootstrap: "bootstrapped", TraceRefused: "refused", TraceRefusedByPeer: "refused by peer",
	TraceMembership: "membership", TraceTimeJump: "time jump", TraceDropped: "dropped message", TraceLostLog: "follower lost log entries",
	TraceGaveUp: "membership change given up", TraceTransfer: "leadership transfer begun", TraceTransferEnded: "leadership transfer ended",
	TraceDelayed: "election delayed",
}

// String returns what happened, in words.
func (k TraceKind) String() string {
	if int(k) < len(traceNames) && traceNames[k] != "" {
		return traceNames[k]
	}
	return "trace"
}
