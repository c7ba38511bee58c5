package node

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// This file lets a pod, or a member with a list, join its cluster in the background.

// joinAttemptTimeout limits one request to become a member, so that the reason for a delay appears in the status. The
// leader continues a change that it has begun, and the next attempt waits for the same change.
const joinAttemptTimeout = time.Minute

// nodeTasks tracks the background tasks of a node that joins by itself. Other nodes do not use it.
type nodeTasks struct {
	running sync.WaitGroup
	joined  chan struct{}         // closed when the join has ended; nil if the node had no join to finish
	outcome error                 // why the join has failed for good; set before joined is closed
	joinErr atomic.Pointer[error] // why the server is not a member yet
}

func (t *nodeTasks) endJoin(outcome error) {
	t.outcome = outcome
	close(t.joined)
}

// startTask runs a task whose context ends when the node closes or stops.
func (n *Node) startTask(task func(context.Context)) {
	ctx, cancel := context.WithCancel(n.closing)
	n.tasks.running.Go(func() {
		defer cancel()
		select {
		case <-n.done:
		case <-ctx.Done():
		}
	})
	n.tasks.running.Go(func() {
		defer cancel()
		task(ctx)
	})
}

// confirmedMembership returns the membership as the leader confirms it, or a *waitError. This server does not vote, so
// the answer shows that the others have a majority without it.
func (s *Spec) confirmedMembership(ctx context.Context) (raft.Membership, error) {
	c, err := s.clientOfOthers()
	if err != nil {
		return raft.Membership{}, err
	}
	defer c.Close() //nolint:errcheck // The client has no session to close.
	ctx, cancel := context.WithTimeout(ctx, repairRequestTimeout)
	defer cancel()
	at, err := c.Members(ctx)
	if err != nil {
		place := string(s.Self.Dir)
		if s.Pod != nil {
			place = string(s.Pod.Volume)
		}
		return raft.Membership{}, &waitError{cause: err, reason: fmt.Sprintf("%s holds no usable store, and cluster %s has no leader: "+
			"start its other servers, or, %s", place, s.Cluster, wire.LostMajorityAdvice)}
	}
	return at.Membership, nil
}

// beginJoin formats a store that can never bootstrap a cluster, and that asks to be added at every start until it is.
func (s *Spec) beginJoin() error {
	if err := RefuseFormerState(s); err != nil {
		return err
	}
	if err := s.Self.Dir.Create(); err != nil {
		return err
	}
	if err := s.Self.Dir.BeginJoin(); err != nil {
		return err
	}
	return FormatJoining(s)
}

// joinUntilMember asks the leader to add this server, or to replace its lost store. The leader refuses a replacement
// while the old store is reachable, and commits it only with a majority of the old members.
func (n *Node) joinUntilMember(ctx context.Context, replaceDisk bool) error {
	for {
		attempt, cancel := context.WithTimeout(ctx, joinAttemptTimeout)
		err := n.Join(attempt, n.spec.otherClientAddresses(), replaceDisk)
		cancel()
		if ctx.Err() != nil {
			return context.Cause(ctx)
		}
		if err == nil || errors.Is(err, ErrMemberExists) {
			n.Server().SetProblem("join", err)
			return err
		}
		err = fmt.Errorf("the server has not joined the cluster yet, and keeps trying: %w", err)
		n.tasks.joinErr.Store(&err)
		n.Server().SetProblem("join", err)
		if !clock.Sleep(ctx, repairRetryDelay) {
			return context.Cause(ctx)
		}
	}
}

// WaitJoined waits until a node that joins by itself is a member. For other nodes it returns at once.
func (n *Node) WaitJoined(ctx context.Context) error {
	if n.tasks.joined == nil {
		return nil
	}
	select {
	case <-n.tasks.joined:
	case <-n.done:
		return n.stopErr
	case <-ctx.Done():
	}
	select {
	case <-n.tasks.joined:
		return n.tasks.outcome
	case <-n.done:
		return n.stopErr
	default:
	}
	cause := context.Cause(ctx)
	if errors.Is(cause, context.DeadlineExceeded) {
		cause = health.ErrTimeout
	}
	if last := n.tasks.joinErr.Load(); last != nil {
		return fmt.Errorf("%w: %s", cause, (*last).Error())
	}
	return fmt.Errorf("%w: the server has not joined the cluster yet", cause)
}
