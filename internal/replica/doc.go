// Package replica is one server's copy of a Raft group: an event loop that starts no goroutine and reads no clock of
// its own. The caller passes the time and the [Inputs] to a turn, and gets [Work] back: messages to send, and jobs that
// do whatever may block. The same inputs always produce the same work.
//
// # Two callers
//
// The simulators create a [Shared] for each server and a [Replica] for each group, and call [Replica.Turn] on a single
// goroutine. Package server runs many goroutines, so it gets no Replica. It holds a [View], whose methods take the
// necessary locks, and queues input in the view's [Inbox].
//
// Export a name only if one of these two needs it, and prefer a method to a field.
//
// # Source files
//
// The name of each file begins with its topic:
//
//	replica, config              the Replica, the state that all replicas of a server share, and their settings
//	turn, actions, parts, stop   the steps of a turn, the parts that take part in it, and the last turn; start here
//	view, inbox, queue           what the runtime sees of a replica, its input between turns, and the limits on it
//	jobs, records, hang          the work outside a turn, and the watch over a job that hangs
//	calls, events                what a replica tells its callers
//	sends, notices               what it tells other replicas
//	quiet, beats, idle           groups without work
//	short, lazy, prefetch        what makes the turns of busy groups cheap
//	write                        a command's way from the proposal through the log to the state machine
//	read                         queries, barriers, waiting queries and the feed
//	snapshot                     taking, sending and restoring snapshots; compaction and disk space
//	backup                       backups, restores and rollbacks
//	member                       membership, identity, leadership and witnesses
//	shard                        the catalog and the shards
//	upgrade                      levels, versions and schemas
//	check                        comparisons of states and logs, and the quarantine
//	seal                         the right state, and what a replica may do before it is known
//	status                       the status, problems and measurements
package replica
