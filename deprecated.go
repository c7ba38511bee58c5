package oarlock

import "context"

// SetBackOptions configures Node.SetBack.
//
// Deprecated: Use RollbackOptions.
type SetBackOptions = RollbackOptions

// SetBack replaces the state of the running cluster with the state in a backup file.
//
// Deprecated: Use Rollback.
func (n *Node) SetBack(ctx context.Context, file string, o RollbackOptions) error {
	return n.Rollback(ctx, file, o)
}
