/*
Package raft is the consensus algorithm of oarlock. It does no I/O, reads no clock and starts no goroutine: a [Node]
receives events as method calls, and returns what the server must do. The same events with the same seed always give the
same result. Applications use package oarlock or server instead.

# Events

Report each event with a method of Node. Each takes the current time now, which never decreases during a process run:

	Step           a message arrived from another server
	Tick           time has passed; call it at Deadline
	Propose        append commands, or entries of a session
	ReadIndex      begin a linearizable read; Lease answers at once if the leader has a lease
	ChangeMembership, TransferLeadership, StepDown, PlanMembership
	               requests of an administrator
	Saved          a save is durable
	Applied        the state machine has executed the log up to an index
	Filled         a read of old entries for a follower has ended
	Snapshotted    the file of a snapshot that this server has taken is durable
	Compacted      the first part of the log was removed
	Installed      the file of a snapshot from another server is durable
	InstallFailed  a snapshot could not be fetched
	Fetched        another member has fetched a part of a snapshot
	NeedSnapshot   the state machine cannot be restored from the local disk, or can again
	CacheFrom      the first index that the server has in memory
	Unreachable    messages to another server were lost

# Actions

After any number of events, which form a turn, call [Node.Actions] and do what it returns, in the order of its fields.
Report messages and completions first, then Tick if Deadline has come, then proposals and reads. With this order, a
burst of events needs only one save, and one message for each peer.

A Node does not keep the bytes of commands. Blocks of a received message are part of the save of the same turn. What a
leader sends is a range of indexes: the server adds the blocks, from memory or from its log.

# Rules for a server that uses a Node

 1. Use a Node on one goroutine at a time.
 2. Send messages without Wait at once, even before the save of the same turn. Send the others when the save that they
    name, and every earlier save, is durable. After a failed save, stop the replica and send nothing that waits for it.
 3. Save in order, and report Saved in order. Saved(n) also reports all saves before n.
 4. Apply the entries up to Commit in order. Answer a read after its index was applied.
 5. Send an AppendRequest only with its whole range. Otherwise drop it.
 6. Set FromStore and FromRun of a received message to what the connection has proved.

# Words

Code, messages and documents use these terms:

	server        a running process, or part of one, identified by a ServerID, which is never an address
	store         the data directory of a server, identified by a StoreID
	group         one replicated log with its state machine; a server may have many
	replica       one server's copy of one group
	entry         one place in the log: its index, term, kind and cluster time, and for a command its bytes
	block         consecutive entries of one term, encoded once, and saved and sent like that
	term          a number that increases with each election; a term has at most one leader
	leader        the server that appends entries; followers copy its log
	candidate     a server that asks for votes; a pre-candidate first asks whether it would get them
	voter         a member that counts for majorities; a learner receives the log, and does not count
	quorum        a majority of the voters; during a change of the membership, one of the old and one of the new voters
	bootstrap     the start of a group: all initial members save the first membership before there is a leader. In code,
	              this is the birth, and the initial members are the founders
	commit        an entry is committed when a quorum has saved it and the leader knows that; it is never lost or changed
	apply         let the state machine execute committed entries, in order
	save          one atomic change on disk, with a number; a message that depends on it waits until it is durable
	new member    a server that receives the log until it has caught up and may vote; in code, newcomer
	wanted        the voters and learners after a change of the membership that is in progress
	transfer      the leader lets another server, the successor, become leader
	promise       a voter does not vote for another server for some time; a leader with promises of a quorum has a lease
	hard state    the term that a server has seen, and its vote in it
	snapshot      a file with the state after an entry; it replaces the log up to there
	compact       remove the first part of the log, which is in a snapshot; truncate: remove the last part, which the
	              leader replaces
	trail         the terms of all entries in the log; a Node keeps nothing else of it
	tail          the server's cache of recent blocks
	progress      what a leader knows of another member: Probe (it looks for the last common entry), Stream or Snapshot
	round         heartbeats to all members, with a number; answers of a quorum prove that the leader was still leader
	              when it sent them
	cluster time  the time during which the group had a leader, in nanoseconds; the only clock of a state machine
	session       the numbered commands of a client, with their results, so that a repeated command is not executed again
	fence         stop a replica, or all replicas on a store, after a failure

# Sections of the dissertation

	3.3, 3.4  terms, elections, election timeouts      election.go, clock.go
	3.5, 3.6  replication, log matching, commitment    replicate.go, follow.go, trail.go
	3.6.2     only own-term entries commit by counting replicate.go
	3.8       persisted state before answering         saves.go
	3.10      leadership transfer                      transfer.go
	4         membership, joint consensus              membership.go, quorum.go, plan.go, change.go, change_lead.go,
	                                                   change_safe.go
	4.2.2     leaders and servers that were removed    election.go (mayLead), removed.go
	5         snapshots                                snapshot.go
	6.2, 6.4  leader without a quorum, ReadIndex       read.go, clock.go; at other servers ask.go
	6.4.1     leases                                   lease.go
	9.6       pre-vote                                 election.go
	10.2.1    leader writes beside replication         saves.go, replicate.go

docs/divergence.md lists the differences from the dissertation.
*/
package raft
