package server

import (
	"context"

	"github.com/oarlock/oarlock/raft"
)

// ProposeIndexed is like ProposeIn, but also returns the index at which the command was executed, as in a feed. For a
// retry, that is the index of the first execution. The index is 0 after an error, and for a retry if the server has kept
// the original result but not its index (see docs/build/feed.md).
func (s *Server) ProposeIndexed(ctx context.Context, p Proposal) (result []byte, index uint64, err error) {
	call := new(indexedCall)
	result, err = s.await(ctx, ErrUnknown, func(w *blockingCall) {
		call.blockingCall, p.Kind, p.Command = w, raft.KindCommand, w.copyIfCancellable(ctx, p.Command)
		if g := s.enqueueProposal(p, call); g != nil {
			g.runForBlockedCaller()
		}
	})
	if err != nil || call.inexact {
		return result, 0, err
	}
	return result, uint64(call.index), nil
}

// indexedCall is the Completion of ProposeIndexed.
type indexedCall struct {
	*blockingCall
	index   raft.Index
	inexact bool
}

// MarkIndexInexact notes that CompleteAt will receive the index of a retry, not that of the first execution.
func (c *indexedCall) MarkIndexInexact() { c.inexact = true }

// CompleteAt implements IndexCompletion.
func (c *indexedCall) CompleteAt(index raft.Index, result []byte, err error) {
	c.index = index
	c.Complete(result, err)
}
