package servertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// The polling intervals of methods that wait for the cluster. Shards are polled less often, because each check reads
// every replica.
const (
	pollInterval       = 2 * time.Millisecond
	shardsPollInterval = 50 * time.Millisecond
)

// poll calls ready until it returns nil or ctx is done. In the second case, the error includes the last error of ready.
func poll(ctx context.Context, interval time.Duration, ready func() error) error {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()
	var missing error
	for {
		now := ready()
		switch {
		case now == nil:
			return nil
		case missing == nil || ctx.Err() == nil: // keep the earlier error once ctx is done: ready may then report only the cancellation
			missing = now
		}
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w: %w", context.Cause(ctx), missing)
		}
	}
}

var errNoLeader = errors.New("servertest: no leader is confirmed by a majority")

// Leader waits until a majority follows a leader, and returns the leader's id. The leader may change at any time. The
// error matches ErrStopped if too many replicas have failed.
func (c *Cluster) Leader(ctx context.Context) (raft.ServerID, error) {
	var leader raft.ServerID
	err := c.withClusterContext(ctx, func(ctx context.Context) error {
		return poll(ctx, pollInterval, func() error {
			if leader = c.findLeader(ctx); leader == 0 {
				return errNoLeader
			}
			return nil
		})
	})
	return leader, err
}

// findLeader returns the server that currently leads a majority, or 0.
func (c *Cluster) findLeader(ctx context.Context) raft.ServerID {
	for _, m := range c.allMembers() {
		s := m.runningServer()
		if s == nil {
			continue
		}
		if st, ok := s.GroupStatus(raft.DefaultGroup); !ok || st.Role != raft.RoleLeader {
			continue
		}
		// The barrier succeeds only on a server that can reach a majority. It also succeeds on a server that has become
		// a follower meanwhile, so the role is checked again.
		short, cancel := context.WithTimeout(ctx, time.Second)
		err := s.Barrier(short, raft.DefaultGroup)
		cancel()
		if st, _ := s.GroupStatus(raft.DefaultGroup); err == nil && st.Role == raft.RoleLeader {
			return m.id
		}
	}
	return 0
}

// Settle waits until all running members have the same log and have executed all of it. It cannot succeed while the
// network is partitioned or commands are still being proposed. It fails immediately if a replica has stopped after a
// failure.
//
// In a cluster with shards, Settle waits for every shard in the same way, and also until all moves of shards and leaders
// have finished.
func (c *Cluster) Settle(ctx context.Context) error {
	var stopped error
	interval := pollInterval
	if c.options.Kinds != nil {
		interval = shardsPollInterval
	}
	err := poll(ctx, interval, func() error {
		leader := c.findLeader(ctx)
		for _, m := range c.allMembers() {
			if s := m.runningServer(); s != nil {
				if err := s.GroupErr(raft.DefaultGroup); err != nil && !errors.Is(err, server.ErrClosed) {
					stopped = &stoppedError{server: m.id, err: err}
					return nil
				}
				if stopped = m.stoppedShard(s); stopped != nil {
					return nil
				}
			}
		}
		if err := c.describeDivergence(raft.DefaultGroup, leader); err != nil || c.options.Kinds == nil {
			return err
		}
		return c.describeShards(leader)
	})
	return errors.Join(err, stopped)
}

// describeDivergence returns an error that names a running server that has not executed the leader's whole log, or nil.
func (c *Cluster) describeDivergence(group raft.GroupID, leader raft.ServerID) error {
	s := c.Server(leader)
	if s == nil {
		return errNoLeader
	}
	st, _ := s.GroupStatus(group)
	end := st.Next
	for _, m := range c.allMembers() {
		s := m.runningServer()
		if s == nil || !isMember(&st, m.id, s) {
			continue
		}
		if st, ok := s.GroupStatus(group); !ok || st.Next != end || st.Applied+1 != end {
			return fmt.Errorf("servertest: server %d has executed %d of %d entries", m.id, st.Applied, end-1)
		}
	}
	return nil
}

// isMember reports whether a server is in the leader's membership.
func isMember(leader *server.GroupStatus, id raft.ServerID, s *server.Server) bool {
	store := s.StatusFrom(0, 0).Identity.Store
	return slices.ContainsFunc(leader.Membership.Members(), func(m raft.Member) bool { return m.ID == id && m.Store == store })
}
