package node

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Propose executes a command at most once, through whichever server is the leader. It retries until ctx is done.
func (n *Node) Propose(ctx context.Context, command []byte) ([]byte, error) {
	return n.client.Propose(ctx, command)
}

// Query reads from this node's own state machine. If necessary, it waits for an election or a repair to finish, and for
// the state machine to catch up. If the replica cannot answer, the error matches wire.ErrBehind.
//
// The query is never forwarded: callers may rely on the local state machine being up to date when Query returns.
func (n *Node) Query(ctx context.Context, query []byte, consistency ...raft.Consistency) ([]byte, error) {
	// This loop does not use retry, because each call that is open while a goroutine waits slows down concurrent readers.
	for delays := clock.NewBackoff(retryDelayMin, retryDelayMax); ; {
		run := n.current.Load()
		var result []byte
		err := errWaiting
		if !run.waiting.Load() {
			result, err = run.Query(ctx, raft.DefaultGroup, query, consistency...)
		} else if stopped := n.Err(); stopped != nil {
			return nil, stopped
		}
		if err == nil {
			if len(consistency) == 0 || consistency[0].Level == raft.Linearizable {
				run.markCaughtUp()
			}
			return result, nil
		}
		if len(consistency) == 1 {
			consistency = []raft.Consistency{wire.ResumeAfter(consistency[0], err)}
		}
		if final := n.awaitQueryRetry(ctx, run, delays.Next(), err); final != nil {
			return result, final
		}
	}
}

// QueryOnce makes one attempt of a linearizable Query.
func (n *Node) QueryOnce(ctx context.Context, query []byte) error {
	run := n.current.Load()
	if run.waiting.Load() {
		return errWaiting
	}
	if _, err := run.Query(ctx, raft.DefaultGroup, query); err != nil {
		return err
	}
	run.markCaughtUp()
	return nil
}

// CountRead adds a linearizable read that shares another's query to the server's status.
func (n *Node) CountRead() { internals.Of(n.Server()).CountRead(raft.DefaultGroup) }

// awaitQueryRetry waits until a query that has failed with err may be repeated, or returns the caller's error.
func (n *Node) awaitQueryRetry(ctx context.Context, run *serverRun, delay time.Duration, err error) error {
	switch {
	case errors.Is(err, wire.ErrStalled), errors.Is(err, wire.ErrQuarantined), errors.Is(err, wire.ErrWitness): // waiting does not help
		return fmt.Errorf("%w; Node.Client().Query asks the leader", err)
	case (errors.Is(err, wire.ErrClosed) || errors.Is(err, wire.ErrFenced)) && n.replacing(run):
		if err = n.Err(); err == nil || n.current.Load() != run {
			err = fmt.Errorf("%w: the server is replacing its damaged store", wire.ErrNotReady)
		}
	}
	if !isTemporary(err) {
		return err
	}
	if !clock.Sleep(ctx, delay) {
		return fmt.Errorf("%w: %w", err, context.Cause(ctx))
	}
	return nil
}

func (r *serverRun) hasCaughtUp() bool { return chans.IsClosed(r.caughtUp) }

// awaitCatchUp waits until the server has caught up with the leader once. It uses a barrier, because the local commit
// index is stale while the server waits for a snapshot. The barrier runs in the background, so that it completes even if
// the caller's timeouts are shorter than a round trip.
func (r *serverRun) awaitCatchUp(ctx context.Context) error {
	if r.hasCaughtUp() {
		return nil
	}
	r.confirmOnce.Do(func() { go r.confirmCatchUp() })
	for {
		select {
		case <-time.After(joinCheckInterval): // A removed server can briefly follow a leader, but its barrier never ends.
			if err := r.lastingRefusal(raft.DefaultGroup); err != nil {
				return err
			}
		case <-r.caughtUp:
			return nil
		case <-r.Done():
			if err := r.Err(); !errors.Is(err, wire.ErrClosed) {
				return fmt.Errorf("%w: %w", wire.ErrFenced, err)
			}
			return wire.ErrClosed
		case <-ctx.Done():
			cause := context.Cause(ctx)
			if errors.Is(cause, context.DeadlineExceeded) {
				cause = health.ErrTimeout
			}
			return fmt.Errorf("%w: this server has not caught up with the leader yet", cause)
		}
	}
}

// confirmCatchUp repeats a barrier until it succeeds or the server stops.
func (r *serverRun) confirmCatchUp() {
	for delays := clock.NewBackoff(retryDelayMin, retryDelayMax); ; {
		// Treat a quarantined server as caught up, although it refuses barriers. Its application must keep running, because
		// the group needs its vote.
		if err := health.Barrier(context.Background(), r.Server, raft.DefaultGroup); err == nil || errors.Is(err, wire.ErrQuarantined) {
			break
		}
		select {
		case <-r.Done():
			return
		case <-time.After(delays.Next()):
		}
	}
	r.markCaughtUp()
}

// lastingRefusal returns health.ErrRefused if the default group has refused this server for health.RefusalGrace. It remembers the
// refusal across calls, because a caller that polls with short timeouts would never see the grace period end.
func (r *serverRun) lastingRefusal(group raft.GroupID) error {
	status, _ := r.GroupStatus(raft.DefaultGroup)
	if status.Refusal == "" || status.Fenced != nil {
		r.refusedSince.Store(nil)
		return nil
	}
	now := time.Now()
	r.refusedSince.CompareAndSwap(nil, &now)
	if since := r.refusedSince.Load(); group > raft.DefaultGroup || since == nil || now.Sub(*since) < health.RefusalGrace {
		return nil
	}
	return fmt.Errorf("%w: %s", health.ErrRefused, status.Refusal)
}
