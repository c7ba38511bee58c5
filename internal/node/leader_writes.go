package node

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// termKey is the key of a boundTerm in the context of WhileLeader.
type termKey struct{}

// boundTerm names its cluster, because a process may have nodes of several, whose terms are unrelated.
type boundTerm struct {
	cluster raft.ClusterID
	term    raft.Term
}

const errForeignTerm = wire.UsageError("oarlock: the context is from WhileLeader of another cluster, whose term cannot " +
	"protect this command; pass the context from this node's WhileLeader")

// ProposeAsLeader executes a command only if this node appends it as the leader of one term: that of the WhileLeader from
// which ctx derives, or else the current one. It repeats a refused proposal while that term lasts.
// Relying on the cancellation of ctx would not be enough, because the node may be elected again before that arrives.
func (n *Node) ProposeAsLeader(ctx context.Context, command []byte) (result []byte, err error) {
	s := n.Server()
	term := internals.Of(s).LeaderTerm(raft.DefaultGroup)
	if bound, ok := ctx.Value(termKey{}).(boundTerm); ok {
		if bound.cluster != n.clientOptions.Cluster {
			return nil, errForeignTerm
		}
		term = bound.term
	}
	if term == 0 {
		return nil, n.notLeaderError(0)
	}
	for delays := clock.NewBackoff(retryDelayMin, retryDelayMax); ; {
		result, err = s.ProposeIn(ctx, server.Proposal{Group: raft.DefaultGroup, Term: term, Command: command})
		if err == nil || wire.ClassOf(err) != wire.ClassRefused {
			return result, err
		}
		again := isTemporary(err) && clock.Sleep(ctx, delays.Next())
		switch {
		case n.leaderTerm() != term:
			return nil, n.notLeaderError(term)
		case !isTemporary(err):
			return nil, err
		case !again:
			return nil, fmt.Errorf("%w: %w", err, context.Cause(ctx))
		}
	}
}

// notLeaderError says why the node does not lead in a term, or at all if the term is 0.
func (n *Node) notLeaderError(term raft.Term) error {
	switch stopped := n.Err(); {
	case errors.Is(stopped, wire.ErrClosed), errors.Is(stopped, wire.ErrFenced):
		return stopped
	case stopped != nil:
		return fmt.Errorf("%w: %w", wire.ErrFenced, stopped)
	case term == 0:
		return fmt.Errorf("%w: server %d does not forward this command; call the leader", wire.ErrNotLeader, n.id)
	}
	return fmt.Errorf("%w: server %d does not lead in term %d, to which the command is bound", wire.ErrNotLeader, n.id, term)
}
