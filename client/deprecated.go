package client

import (
	"context"
	"io"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

// Core implements the client's protocol logic without performing any I/O.
//
// Deprecated: Use clientcore.Core.
type Core = core

// CoreOptions are the settings of a Core.
//
// Deprecated: Use clientcore.CoreOptions.
type CoreOptions = coreOptions

// Actions lists the work that the caller must perform for a Core.
//
// Deprecated: Use clientcore.Actions.
type Actions = actions

// ConnID identifies a connection.
//
// Deprecated: Use clientcore.ConnID.
type ConnID = connID

// Dial is a request to connect.
//
// Deprecated: Use clientcore.Dial.
type Dial = dial

// Done is the result of a call.
//
// Deprecated: Use clientcore.Done.
type Done = done

// Never is returned by Core.Deadline when no call to Tick is needed.
//
// Deprecated: Use clientcore.Never.
const Never = never

// NewCore returns a Core that has no connections yet.
//
// Deprecated: Use clientcore.NewCore.
func NewCore(o CoreOptions) (*Core, error) { return newCore(o) }

// ErrSetBack is the former name of ErrRollback.
//
// Deprecated: Use ErrRollback.
var ErrSetBack = ErrRollback

// ErrChangeGivenUp is the former name of ErrChangeAborted.
//
// Deprecated: Use ErrChangeAborted.
var ErrChangeGivenUp = ErrChangeAborted

// SetBackOptions is the former name of RollbackOptions.
//
// Deprecated: Use RollbackOptions.
type SetBackOptions = RollbackOptions

// SetBack is the former name of Rollback.
//
// Deprecated: Use Rollback.
func (c *Client) SetBack(ctx context.Context, info backup.Info, state io.Reader, o SetBackOptions) (raft.Index, error) {
	return c.Rollback(ctx, info, state, o)
}
