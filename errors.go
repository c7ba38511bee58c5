package oarlock

import (
	"errors"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
)

// Errors that callers can test for with errors.Is.
var (
	// ErrBusy reports that a queue is full. Nothing was executed; try again later.
	ErrBusy = wire.ErrBusy
	// ErrTooLarge reports a command or query larger than sizes.command_bytes_max (default 2 MiB). Nothing was executed.
	ErrTooLarge = wire.ErrTooLarge
	// ErrResultTooLarge reports a result larger than limits.result_bytes_max (default 2 MiB). A command was executed, and
	// stays executed even if its model is atomic; only its result is lost. A query can fail with it too.
	ErrResultTooLarge = wire.ErrResultTooLarge
	// ErrRejected reports that the state machine did not admit a command; the message gives its reason. Nothing was
	// executed, unless the error also matches ErrUnknown because of an earlier attempt.
	ErrRejected = wire.ErrRejected
	// ErrNotLeader reports that ProposeAsLeader was called on a node that is not the leader, or after the term of its
	// context. Nothing was executed.
	ErrNotLeader = wire.ErrNotLeader
	// ErrClosed reports a call on a node that was closed.
	ErrClosed = wire.ErrClosed
	// ErrStopped reports that this node stopped because its disk or its state machine failed; the message gives the
	// cause. The other servers keep running.
	ErrStopped = wire.ErrFenced
	// ErrNoStore reports that the data directory contains no store (the server's persistent Raft data): the directory
	// is new, or its disk is not mounted.
	ErrNoStore = persistentlog.ErrNotFormatted
	// ErrStoreExists reports that Create found an existing store. Use Start instead.
	ErrStoreExists = persistentlog.ErrFormatted
	// ErrStoreRefused reports that the other servers do not accept this server's store, for example because it was
	// replaced, or the server was removed. Waiting does not help.
	ErrStoreRefused = health.ErrRefused
	// ErrMemberExists reports that Run or Join found a member with this id but a different store. See Options.ReplaceDisk.
	ErrMemberExists = node.ErrMemberExists
	// ErrClusterExists reports that a call would begin a cluster again. After Create, Restore or WaitReady, this server has lost its
	// disk, or the disk is not mounted. See Options.ReplaceDisk.
	ErrClusterExists = node.ErrClusterExists
	// ErrRemoved reports that Join was called for a server that was removed from the cluster.
	ErrRemoved = node.ErrRemoved
	// ErrBehind reports that this node cannot answer a query, because its disk is full or its state machine is stuck.
	// A read whose context ends while the state machine is far behind also matches it.
	ErrBehind = wire.ErrBehind
	// ErrSeveralGroups reports that a call would have covered only the default group. See Options.DefaultGroupOnly.
	ErrSeveralGroups = client.ErrSeveralGroups
	// ErrNoShards reports that the cluster has no shard set with that name, or that the set was deleted.
	ErrNoShards = client.ErrNoShards
	// ErrShardsExist reports that a shard set with that name already exists with different options.
	ErrShardsExist = client.ErrShardsExist
	// ErrPlacement reports that the servers cannot hold the shards as requested; the message says why.
	ErrPlacement = client.ErrPlacement
)

// errNotProposed reports that a command could not be encoded, so it never left this process.
var errNotProposed = errors.New("oarlock: nothing was proposed")

// NotApplied reports whether err proves that the command was not executed and never will be. It is false for nil, for
// a *Refused, for unknown outcomes, and for errors that did not come from this module.
func NotApplied(err error) bool {
	if err == nil || errors.Is(err, wire.ErrUnknown) || errors.As(err, new(*Refused)) {
		return false
	}
	if errors.Is(err, errNotProposed) {
		return true
	}
	switch wire.ClassOf(err) {
	case wire.ClassRefused, wire.ClassUsage:
		return true
	}
	return false
}
