package raft

import (
	"fmt"
	"time"
)

// MessageType is the type of a Message.
type MessageType uint8

const (
	// MessagePreVoteRequest asks whether a vote would be granted. It changes no server's term (dissertation 9.6).
	MessagePreVoteRequest MessageType = 1
	// MessagePreVoteResponse answers a MessagePreVoteRequest. A rejection carries the voter's term, so that a sender with
	// an older term can catch up.
	MessagePreVoteResponse MessageType = 2
	// MessageVoteRequest asks for the receiver's vote in an election (dissertation 3.4).
	MessageVoteRequest MessageType = 3
	// MessageVoteResponse grants or refuses a vote.
	MessageVoteResponse MessageType = 4
	// MessageAppendRequest carries blocks, or only a commit index (dissertation 3.5).
	MessageAppendRequest MessageType = 5
	// MessageAppendResponse reports up to which index the follower's log matches and is durable, or where to look for
	// the match.
	MessageAppendResponse MessageType = 6
	// MessageHeartbeatRequest prevents elections, starts a heartbeat round, and carries the commit index and the cluster time.
	MessageHeartbeatRequest MessageType = 7
	// MessageHeartbeatResponse confirms a round.
	MessageHeartbeatResponse MessageType = 8
	// MessageSnapshotOffer offers a snapshot to a follower that needs entries which are no longer in the log.
	MessageSnapshotOffer MessageType = 9
	// MessageBootstrapRequest proposes a group's bootstrap record to one of its voters.
	MessageBootstrapRequest MessageType = 10
	// MessageBootstrapResponse confirms that the sender has saved the bootstrap record.
	MessageBootstrapResponse MessageType = 11
	// MessageRefusal tells a sender why its messages have no effect (Refusal).
	MessageRefusal MessageType = 12
	// MessageTransferRequest tells the chosen successor to start an election at once (TimeoutNow in dissertation 3.10).
	MessageTransferRequest MessageType = 13
	// MessageReadIndexRequest asks the leader for the index that reads on another server must wait for (dissertation
	// 6.4).
	MessageReadIndexRequest MessageType = 14
	// MessageReadIndexResponse answers a MessageReadIndexRequest, once a quorum has confirmed a heartbeat round that began
	// after the request.
	MessageReadIndexResponse MessageType = 15
	// MessageNotice carries Message.Notice from one server to another. It is not part of Raft, and the Node ignores it.
	MessageNotice MessageType = 16
)

var messageNames = [...]string{
	MessagePreVoteRequest: "PreVoteRequest", MessagePreVoteResponse: "PreVoteResponse",
	MessageVoteRequest: "VoteRequest", MessageVoteResponse: "VoteResponse",
	MessageAppendRequest: "AppendRequest", MessageAppendResponse: "AppendResponse",
	MessageHeartbeatRequest: "HeartbeatRequest", MessageHeartbeatResponse: "HeartbeatResponse",
	MessageSnapshotOffer: "SnapshotOffer", MessageBootstrapRequest: "BirthRequest", MessageBootstrapResponse: "BirthResponse",
	MessageRefusal: "Refusal", MessageTransferRequest: "TransferRequest",
	MessageReadIndexRequest: "ReadIndexRequest", MessageReadIndexResponse: "ReadIndexResponse",
	MessageNotice: "Notice",
}

// String returns the type's name as traces and documents show it.
func (t MessageType) String() string {
	if int(t) < len(messageNames) && messageNames[t] != "" {
		return messageNames[t]
	}
	return fmt.Sprintf("message-%d", uint8(t))
}

// Refusal says why a message had no effect.
type Refusal uint8

const (
	// RefusalNone is no refusal.
	RefusalNone Refusal = 0
	// RefusalUnrecognizedStore: the sender's id belongs to another store. Its disk was lost or exchanged. Replace the
	// server with a membership change, and never put an old copy back.
	RefusalUnrecognizedStore Refusal = 1
	// RefusalAlreadyBootstrapped: the group is already bootstrapped, with another membership, other stores or other
	// limits.
	RefusalAlreadyBootstrapped Refusal = 2
	// RefusalNotBootstrapped: the receiver never took part in the group's bootstrap and has no log of the group.
	RefusalNotBootstrapped Refusal = 3
	// RefusalRemoved: the sender is not a member of the group.
	RefusalRemoved Refusal = 4
	// RefusalLostLog: the sender's log ends before entries that it acknowledged. A server that receives this refusal
	// stores it (HardState.Lost).
	RefusalLostLog Refusal = 5
	// RefusalInitialMembers: the initial members in the proposed bootstrap record differ from the receiver's
	// configuration.
	RefusalInitialMembers Refusal = 6
	// RefusalLostBootstrap: the sender asks to bootstrap the group, although its store has already confirmed the
	// bootstrap. Either the store has lost its bootstrap record, or the request was delayed.
	RefusalLostBootstrap Refusal = 7
	// RefusalIncompatible: the sender has a different bootstrap record (Message.History) or runs another application.
	// Servers send and handle this refusal themselves; the Node never sees it.
	RefusalIncompatible Refusal = 8
)

// String returns the reason in words.
func (r Refusal) String() string {
	switch r {
	case RefusalNone:
		return "none"
	case RefusalUnrecognizedStore:
		return "the server's id belongs to another store"
	case RefusalAlreadyBootstrapped:
		return "the group is already bootstrapped"
	case RefusalNotBootstrapped:
		return "the receiver is not part of the group"
	case RefusalRemoved:
		return "not a member"
	case RefusalLostLog:
		return "the log ends before acknowledged entries"
	case RefusalInitialMembers:
		return "the initial members differ from the receiver's configuration"
	case RefusalLostBootstrap:
		return "the store has lost the bootstrap record of the group"
	case RefusalIncompatible:
		return "another history or another application"
	}
	return fmt.Sprintf("refusal-%d", uint8(r))
}

// Message is what the servers of a group send to each other. All types share this struct: the comment of a field names
// the types that use it. The Node sends messages through Actions and receives them through Step.
//
// In other types, Forced, HintIndex, Round, Time and Promise carry unrelated values, for which Message has methods. A
// transport must therefore deliver these fields in every type.
type Message struct {
	Type  MessageType
	Group GroupID
	From  ServerID
	To    ServerID

	// FromStore and FromRun identify the sender's store and process run. They are not transmitted in the message: the
	// receiving transport copies them from the connection's handshake.
	FromStore StoreID
	FromRun   RunID
	// ToStore, if it is not zero, is the only store that may receive the message. It is not transmitted: the sending
	// transport drops the message if the connection leads to another store.
	ToStore StoreID

	// Term is the sender's term. In a PreVoteRequest it is the term of the election that the sender would start. A
	// PreVoteResponse that grants the vote repeats that term.
	Term Term

	// LastIndex and LastTerm are the last entry of the sender's log in vote and pre-vote messages. In a TransferRequest
	// they are the last entry that the successor must have. In append and heartbeat responses they are the last entry of
	// the follower's log, durable or not; an append response omits LastTerm. In a Refusal that tells a server of its
	// removal they are the membership entry that removed it.
	LastIndex Index
	LastTerm  Term

	// Reject is true in a vote, pre-vote or append response that rejects the request.
	Reject bool
	// Forced marks a VoteRequest of a leadership transfer. Voters grant it even if they have a leader (dissertation
	// 3.10).
	Forced bool
	// FromWitness is true if the sender is a witness. It has no field on the wire: the receiving server derives it from
	// Application.
	FromWitness bool

	// PrevIndex and PrevTerm are the entry before the first one of an AppendRequest. In an AppendResponse that rejects,
	// PrevIndex is the index that did not match.
	PrevIndex Index
	PrevTerm  Term
	// First and Next are the half-open range of entries that an AppendRequest carries; First is PrevIndex+1, and
	// First == Next carries none. Blocks holds them, contiguous and in order.
	First, Next Index
	// Blocks are the entries. The Node leaves them empty in the messages that it sends, and its server fills them in. The
	// Node reads only the headers of received blocks. It does not retain them beyond the turn: the blocks to save are
	// returned in that turn's Actions.
	Blocks []Block
	// Memberships are the decoded membership entries in Blocks, by index. They are not transmitted: the receiving
	// server decodes them, because the Node parses nothing.
	Memberships []MembershipAt

	// Commit is the leader's commit index in an AppendRequest or HeartbeatRequest, and the index to wait for in a
	// ReadIndexResponse. In a heartbeat it is at most the last index that the receiver is known to have. PrevIndex and
	// PrevTerm then name the same entry, so that the receiver can verify it.
	Commit Index
	// Match, in an AppendResponse that does not reject, is the index up to which the follower's log is durable and
	// equal to the leader's. A HeartbeatResponse has it too if the follower's log ends in the leader's term, and zero
	// otherwise.
	//
	// In an AppendResponse that rejects, Match is zero, and HintIndex and HintTerm are where the leader should look:
	// the last entry of the follower's log at or below PrevIndex whose term is at most PrevTerm.
	Match     Index
	HintIndex Index
	HintTerm  Term

	// Round is the round that a heartbeat or append request opens or repeats, and that the response confirms.
	Round Round
	// Confirmed is the latest heartbeat round that a quorum has answered. While it keeps increasing, the follower knows
	// that the leader still has a quorum, and refuses to vote for other servers.
	Confirmed Round
	// Time is the leader's cluster time, in nanoseconds.
	Time int64

	// WantSnapshot, in a HeartbeatResponse, asks the leader for its snapshot even if the logs match, because the sender
	// cannot restore its own. In an AppendResponse that rejects an offer, it reports that the leader cannot deliver the
	// snapshot at PrevIndex and should take another one.
	WantSnapshot bool

	// Priority, in a HeartbeatResponse, is the sender's priority (Config.Priority), or zero if the sender cannot lead now.
	Priority uint8
	// Promise, in a HeartbeatResponse, is how long the sender will vote for no other server, by its own clock. Zero: no
	// promise. See Node.Lease.
	Promise time.Duration
	// Applied, in a HeartbeatRequest or HeartbeatResponse, is the last entry that the sender's state machine has
	// executed, and at least 1. Zero: the sender's version does not report it.
	Applied Index
	// Full, in a HeartbeatResponse, reports that the sender's disk has no space left except the reserve. The sender
	// still stores what the leader sends. A leader accepts nothing new from clients while no majority has space.
	Full bool
	// KindMax, in a HeartbeatResponse, is the highest kind of entry that the sender can execute. Zero: the sender's version
	// does not report it.
	KindMax Kind
	// Run, in a ReadIndexRequest, is Config.Run of the Node that asks. The response repeats it.
	Run RunID

	// Snapshot describes the snapshot in a SnapshotOffer.
	Snapshot SnapshotMeta
	// Birth is the proposed bootstrap record in a MessageBootstrapRequest, and the saved one in a MessageBootstrapResponse.
	Birth Birth
	// Refusal is the reason given in a MessageRefusal.
	Refusal Refusal
	// Notice is the content of a MessageNotice. Its bytes are never modified.
	Notice []byte

	// History identifies the sender's complete bootstrap record, and Application is an opaque description of its
	// application. The server sets and checks both in every message; the Node ignores them. Zero matches everything.
	History     uint64
	Application string
}

// AcceptsStreams reports whether the sender of an append or heartbeat response accepts a stream (Node.AcceptStreams).
func (m *Message) AcceptsStreams() bool { return m.Forced }

// SetAcceptsStreams sets the result of AcceptsStreams.
func (m *Message) SetAcceptsStreams(accepts bool) { m.Forced = accepts }

// ComparesLogs reports whether the leader that has sent an append, a heartbeat, an offer or a read index compares logs
// on request. The server sets it, and the Node ignores it.
func (m *Message) ComparesLogs() bool { return m.Forced }

// SetComparesLogs sets the result of ComparesLogs.
func (m *Message) SetComparesLogs(compares bool) { m.Forced = compares }

// WitnessNeeds returns the index of Node.WantSnapshot from the HeartbeatResponse of a witness, or zero.
func (m *Message) WitnessNeeds() Index         { return m.HintIndex }
func (m *Message) setWitnessNeeds(index Index) { m.HintIndex = index }

// readNumber returns the number of a ReadIndexRequest. The response repeats it.
func (m *Message) readNumber() uint64          { return uint64(m.Round) }
func (m *Message) setReadNumber(number uint64) { m.Round = Round(number) }

// askedAt returns when a PreVoteRequest was sent, by the candidate's clock. The response repeats it.
func (m *Message) askedAt() time.Duration      { return time.Duration(m.Round) }
func (m *Message) setAskedAt(at time.Duration) { m.Round = Round(at) }

// lastLeader returns, for a vote or pre-vote message, the Origin.Leader of LastTerm, or a constant such as leaderUnknown.
func (m *Message) lastLeader() uint64          { return uint64(m.HintIndex) }
func (m *Message) setLastLeader(leader uint64) { m.HintIndex = Index(leader) }

// doubtsCandidate reports whether the sender of a granted vote or pre-vote takes the candidate for an old copy.
func (m *Message) doubtsCandidate() bool          { return m.Forced }
func (m *Message) setDoubtsCandidate(doubts bool) { m.Forced = doubts }

// syncTime returns how long saves take on the sender of a HeartbeatResponse or of a granted pre-vote.
func (m *Message) syncTime() time.Duration     { return time.Duration(m.Time) }
func (m *Message) setSyncTime(d time.Duration) { m.Time = int64(d) }

// neededTimeout returns the ElectionTimeoutMin that the receiver of a heartbeat, vote or transfer request should use, or
// zero if the configured one is long enough. No lease depends on it.
func (m *Message) neededTimeout() time.Duration     { return m.Promise }
func (m *Message) setNeededTimeout(d time.Duration) { m.Promise = d }

// peer identifies another server by the id and the store that it presented in the handshake.
type peer struct {
	id    ServerID
	store StoreID
}

func (m *Message) sender() peer { return peer{m.From, m.FromStore} }

// SnapshotMeta describes one snapshot of a group's state: everything but its bytes.
type SnapshotMeta struct {
	Group           GroupID
	Index           Index      // the last entry that the snapshot covers
	Term            Term       // the term of the entry at Index
	Time            int64      // cluster time after the entry at Index, in nanoseconds
	Chain           uint64     // chain hash after the entry at Index
	Membership      Membership // the membership in force at Index
	MembershipIndex Index      // the index of Membership's log entry
	Limits          GroupLimits
	Size            int64  // size of the snapshot's data in bytes
	Checksum        uint32 // CRC32C of the snapshot's data
}

// IsZero reports whether m describes no snapshot.
func (m SnapshotMeta) IsZero() bool { return m.Index == 0 }

// Same reports whether m and o describe the same bytes, so that a transfer of one can be resumed as the other.
func (m SnapshotMeta) Same(o SnapshotMeta) bool {
	return m.Group == o.Group && m.Index == o.Index && m.Term == o.Term && m.Size == o.Size && m.Checksum == o.Checksum
}
