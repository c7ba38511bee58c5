package raft

// HardState is what a server must never forget: its term, its vote in that term, and whether its store has lost
// acknowledged entries.
type HardState struct {
	Term Term
	Vote ServerID // Vote is zero if the server has not voted in this term.
	// VoteStore is the store of the server that received the vote. A vote is for an id and a store: a server that replaces
	// a lost one under the same id counts as a different candidate.
	VoteStore StoreID
	// Lost means that this store has lost entries that it had acknowledged. Either a leader reported the loss, or the
	// server detected it at startup. Such a server does not vote, start elections or acknowledge entries: it could help to
	// elect a leader without those entries. Lost is never reset.
	Lost bool
}

// TermRun is a range of log entries with the same Term. It starts at First and ends where the next TermRun starts.
type TermRun struct {
	First Index
	Term  Term
}

// State is what a Node starts from: the content of its log, with membership entries decoded. The zero value is a store
// without any data of the group.
type State struct {
	Birth Birth // Birth is zero if the group was never bootstrapped on this server.
	Hard  HardState
	// Commit is an index that is known to be committed. The latest commit index can be higher. The log contains every
	// entry up to Commit.
	Commit Index
	// First and Next are the bounds of the log: it holds the entries from First to Next - 1. They are equal if it is empty.
	First, Next Index
	// Trail gives the term of every entry from First to Next - 1, in order. Its first run begins at First.
	Trail []TermRun
	// Memberships are the membership entries in the log, in order.
	Memberships []MembershipAt
	// Snapshot is the newest snapshot, which the state machine starts from; zero when there is none.
	Snapshot SnapshotMeta
	// Time is the cluster time of the last entry.
	Time int64
}
