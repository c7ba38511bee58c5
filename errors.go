package oarlock

import (
	"errors"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
)

// Errors that callers can test for with errors.Is.
var (
	// ErrBusy reports that a queue is full. Nothing was executed; try again later.
	ErrBusy = wire.ErrBusy
	// ErrTooLarge reports a command or query larger than sizes.command_bytes_max (default 2 MiB). Nothing was executed.
	ErrTooLarge = wire.ErrTooLarge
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
	// ErrMemberExists reports that Join found a member with this id but a different store. See Options.ReplaceDisk.
	ErrMemberExists = errors.New("oarlock: the id belongs to a member with a different store")
)

// errNotProposed: a command could not even be encoded.
var errNotProposed = errors.New("oarlock: nothing was proposed")

// NotApplied reports whether err proves that the command was not executed and never will be. It is false for nil, for
// unknown outcomes, and for errors that did not come from this module.
func NotApplied(err error) bool {
	if err == nil || errors.Is(err, wire.ErrUnknown) {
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
