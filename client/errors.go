package client

import (
	"errors"

	"github.com/oarlock/oarlock/internal/wire"
)

// Errors of calls. Check errors.Is(err, ErrUnknown) first: if it is true, the command may have been executed, or may be
// later. Otherwise it was not executed and never will be, except after ErrResultTooLarge. Packages client and server
// have the same errors.
var (
	ErrUnknown        = wire.ErrUnknown        // it may have been executed, or may be later
	ErrNotSent        = wire.ErrNotSent        // the call ended before anything was sent
	ErrNotLeader      = wire.ErrNotLeader      // another server is leader; a NotLeaderError names it, if it is known
	ErrNoLeader       = wire.ErrNoLeader       // no leader is known: there is an election, or no majority
	ErrBusy           = wire.ErrBusy           // a queue is full, or a membership change cannot begin yet: try again later
	ErrDiskFull       = wire.ErrDiskFull       // no majority has disk space for new commands; reads still work
	ErrBehind         = wire.ErrBehind         // the server is too far behind to answer the query; try another one
	ErrBackup         = wire.ErrBackup         // the server cannot make or continue a backup; try another one
	ErrSnapshot       = wire.ErrSnapshot       // the snapshot failed, and the text says why; the server keeps running
	ErrSetBack        = wire.ErrSetBack        // the group cannot be set back to this backup; the text says why
	ErrClosed         = wire.ErrClosed         // the server or the client is closed
	ErrFenced         = wire.ErrFenced         // the replica has stopped after a failure, which the text names; the others continue
	ErrNotReady       = wire.ErrNotReady       // the server waits for initial members, or to be added; the text says which
	ErrNoGroup        = wire.ErrNoGroup        // the server does not have that group
	ErrSessionExpired = wire.ErrSessionExpired // the session was idle for too long, or there were too many newer ones
	ErrSequence       = wire.ErrSequence       // the number is outside of the session's window, or the session keeps too many results
	ErrChangeOpen     = wire.ErrChangeOpen     // another membership change is in progress
	ErrChangeUnsafe   = wire.ErrChangeUnsafe   // the change could cost the group its majority; Forced skips this check
	ErrChangeGivenUp  = wire.ErrChangeGivenUp  // a new server did not catch up, or the change was cancelled; the group has its old members
	ErrTransferOpen   = wire.ErrTransferOpen   // another leadership transfer is in progress
	ErrTransferFailed = wire.ErrTransferFailed // the other server did not take over in time; the old leader stays leader
	ErrTooLarge       = wire.ErrTooLarge       // the command or query exceeds sizes.command_bytes_max
	ErrResultTooLarge = wire.ErrResultTooLarge // executed, but the result exceeds limits.result_bytes_max and is lost
	ErrMalformed      = wire.ErrMalformed      // invalid data
	ErrVersion        = wire.ErrVersion        // the two sides have no common version of the protocol
	ErrCluster        = wire.ErrCluster        // the server belongs to a different cluster
	ErrDenied         = wire.ErrDenied         // the client's certificate lacks a right, which the text names
	ErrQuery          = wire.ErrQuery          // an error of the state machine, which the text contains

	ErrChangeImpossible = wire.ErrChangeImpossible // the change does not fit the current membership
	ErrChangeMoved      = wire.ErrChangeMoved      // the membership is not the expected one
	ErrTransferTarget   = wire.ErrTransferTarget   // the chosen server cannot become leader, or no other one can
)

// ErrStuck means that Close timed out waiting for a connection to end. You may call Close again.
var ErrStuck = errors.New("client: close: a connection did not end in time")
