package client

import (
	"errors"

	"github.com/oarlock/oarlock/internal/wire"
)

// Errors returned by calls. Check errors.Is(err, ErrUnknown) first: if it is true, the command may have been executed
// or may still be executed later. Any other error, except ErrResultTooLarge, means that the command was not executed
// and never will be. Packages client and server share these error values.
var (
	// ErrUnknown means that the outcome is unknown: the request may have been executed or may still be executed later.
	ErrUnknown = wire.ErrUnknown
	// ErrNotSent means that the call was cancelled or timed out, and had no effect.
	ErrNotSent = wire.ErrNotSent
	// ErrNotLeader means that the server is not the leader. A server.NotLeaderError identifies the leader, if known.
	ErrNotLeader = wire.ErrNotLeader
	// ErrNoLeader means that no leader is known, because an election is in progress or no majority is reachable.
	ErrNoLeader = wire.ErrNoLeader
	// ErrBusy means that a queue or the session's cache of results is full, or that a membership change cannot start yet.
	// Try again later.
	ErrBusy = wire.ErrBusy
	// ErrTooManyWaiters means that a query would have to wait, but its connection or the server has reached its limit
	// on waiting queries. The message names the setting.
	ErrTooManyWaiters = wire.ErrTooManyWaiters
	// ErrDiskFull means that too few servers have the disk space to commit new commands. Reads still work.
	ErrDiskFull = wire.ErrDiskFull
	// ErrBehind means that the server is too far behind to answer the query. Try a different server.
	ErrBehind = wire.ErrBehind
	// ErrBackup means that the server cannot start or continue a backup. Try a different server.
	ErrBackup = wire.ErrBackup
	// ErrSnapshot means that taking a snapshot failed. The message gives the reason. The server keeps running.
	ErrSnapshot = wire.ErrSnapshot
	// ErrRejected means that the state machine did not admit the command (see statemachine.Admitter). The message
	// includes its reason.
	// ReplaceState also returns it for a replacement that it refuses.
	ErrRejected = wire.ErrRejected
	// ErrUpgrade means that the leader has refused to finalize or hold the group. The message gives the reason.
	ErrUpgrade = wire.ErrUpgrade
	// ErrRollback means that Rollback cannot replace the group's state with the given backup. The message gives the
	// reason.
	ErrRollback = wire.ErrRollback
	// ErrClosed means that the server or the client is closed.
	ErrClosed = wire.ErrClosed
	// ErrFenced means that the replica has stopped after a failure, which the message describes. If a write to the
	// server's log failed, all replicas on that server have stopped. A state machine failure stops only its own
	// replica.
	ErrFenced = wire.ErrFenced
	// ErrNotReady means that the server is still waiting for the other initial members, or waiting to be added to the
	// group. The message says which.
	ErrNotReady = wire.ErrNotReady
	// ErrNoGroup means that the server does not host the requested group.
	ErrNoGroup = wire.ErrNoGroup
	// ErrSessionExpired means that the session was idle for too long or was evicted by newer sessions.
	ErrSessionExpired = wire.ErrSessionExpired
	// ErrSequence means that the command's sequence number is outside the range that its session accepts. Below
	// level 4, it can also mean that the session has reached its limit on cached results.
	ErrSequence = wire.ErrSequence
	// ErrChangeOpen means that another membership change is in progress.
	ErrChangeOpen = wire.ErrChangeOpen
	// ErrChangeUnsafe means that the membership change could leave the group without a majority. Set
	// MembershipChange.Forced to skip this check.
	ErrChangeUnsafe = wire.ErrChangeUnsafe
	// ErrChangeAborted means that the membership change was cancelled, or was aborted because a new server did not
	// catch up. The group keeps its previous members.
	ErrChangeAborted = wire.ErrChangeAborted
	// ErrTransferOpen means that another leadership transfer is in progress.
	ErrTransferOpen = wire.ErrTransferOpen
	// ErrTransferFailed means that the target of a leadership transfer did not take over in time. The leader is
	// unchanged.
	ErrTransferFailed = wire.ErrTransferFailed
	// ErrTooLarge means that the command or query is larger than the setting sizes.command_bytes_max allows. A server
	// in C also returns it for a command that it has undone, because a value was too large for its key-value store.
	ErrTooLarge = wire.ErrTooLarge
	// ErrResultTooLarge means that the command was executed, but its result was discarded because it
	// exceeded limits.result_bytes_max or Options.ResponseBytesMax. The message says which.
	ErrResultTooLarge = wire.ErrResultTooLarge
	// ErrMalformed means that a request, response or argument is invalid.
	ErrMalformed = wire.ErrMalformed
	// ErrVersion means that the client and the server have no protocol version in common, or that the server
	// is too old for this client.
	ErrVersion = wire.ErrVersion
	// ErrCluster means that the server belongs to a different cluster.
	ErrCluster = wire.ErrCluster
	// ErrClusterExists means that Bootstrap has found a server that already has the cluster.
	ErrClusterExists = wire.ErrClusterExists
	// ErrHistoryLost means that the group no longer has entries that a client has seen, usually because its servers
	// were started from old copies of their disks. The client reports each loss once; later calls work again.
	ErrHistoryLost = wire.ErrHistoryLost
	// ErrDenied means that the client's certificate lacks a required access right, which the message names.
	ErrDenied = wire.ErrDenied
	// ErrQuery means that the state machine returned an error for the query, or panicked. The message gives the cause.
	ErrQuery = wire.ErrQuery

	// ErrChangeImpossible means that the membership change is not valid for the current membership.
	ErrChangeImpossible = wire.ErrChangeImpossible
	// ErrChangeMoved means that the current membership differs from the membership that the change request expected.
	ErrChangeMoved = wire.ErrChangeMoved
	// ErrTransferTarget means that the target of a leadership transfer cannot become leader. If no target was
	// specified, it means that no other server can become leader.
	ErrTransferTarget = wire.ErrTransferTarget
)

// ErrStuck means that Close timed out waiting for a connection to end. You may call Close again.
var ErrStuck = errors.New("client: close: timed out waiting for a connection to shut down")
