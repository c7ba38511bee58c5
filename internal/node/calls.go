package node

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Propose executes a command at most once, through whichever server is the leader. It retries until ctx is done.
func (n *Node) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return n.client.Propose(ctx, command)
}

// Query reads from this node's own state machine. It waits for an election, a repair, and the catch-up after a start.
// If the node cannot keep up with the leader, Query fails with an error that matches wire.ErrBehind.
//
// The query is never forwarded: callers may rely on the local state machine being up to date when Query returns.
func (n *Node) Query(ctx context.Context, query []byte, consistency ...raft.Consistency) (result []byte, err error) {
	var final error
	err = retry(ctx, func() (err error) {
		run := n.current.Load()
		result, err = run.Query(ctx, raft.DefaultGroup, query, consistency...)
		switch {
		case errors.Is(err, wire.ErrLagging) && run.isSick():
			final = err
			return nil
		case (errors.Is(err, wire.ErrClosed) || errors.Is(err, wire.ErrFenced)) && n.replacing(run):
			if stopped := n.Err(); stopped != nil && n.current.Load() == run {
				return stopped
			}
			return fmt.Errorf("%w: the server is replacing its damaged store", wire.ErrNotReady)
		}
		return err
	})
	return result, cmp.Or(final, err)
}

// isSick reports whether a lagging server is unlikely to catch up soon. Lag is normal until the server has caught up
// for the first time, because it must execute its log after every start.
func (r *serverRun) isSick() bool {
	status, _ := r.GroupStatus(raft.DefaultGroup)
	restoring := status.Applied < status.Snapshot
	return status.Full || r.caughtUp.Load() || status.ApplyHung > 0 && !restoring
}
