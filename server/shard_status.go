package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A server can have thousands of shards, which are added and removed while it runs. So no single shard determines whether
// the server is ready or has failed, and routine events of shards are not logged (design/shards.md#health).

// SetHost sets the shardHost that Host returns.
func (p placement) SetHost(h replica.ShardHost) { p.s.shared.SetShardHost(h) }

// Host returns the host of the shards, or nil if the server has no catalog.
func (p placement) Host() replica.ShardHost { //nolint:revive // Other programs must not name the type.
	return p.s.shared.ActiveShardHost()
}

// Events is like Server.Events, but leaves out the routine events of shards.
func (p placement) Events(size int) *Subscription {
	sub := NewSubscription(size)
	sub.skipsRoutineOf = p.s
	p.s.hub.add(sub)
	return sub
}

// isShardRoutine reports whether e is a shard's event that indicates no problem.
func (s *Server) isShardRoutine(e *Event) bool {
	if e.Group == wire.CatalogGroup || !s.shared.CatalogOwns(e.Group) {
		return false
	}
	switch e.Kind {
	case EventProblem, EventDropped, EventSlowApply, EventDifference, EventQuarantine:
		return false
	case EventFenced:
		return errors.Is(e.Err, ErrClosed)
	default:
		return true
	}
}

// runsOnlyShards reports whether the default group and all the application's own groups have stopped, while shards may still run.
// Such a server can no longer track the cluster's membership, so it must report the failure to the application.
func (s *Server) runsOnlyShards() bool {
	first := s.group(raft.DefaultGroup)
	if first == nil || first.stopCause() == nil || !s.shared.CatalogOwns(wire.CatalogGroup) {
		return false
	}
	s.mu.Lock()
	allStop := s.closing || s.storeErr != nil
	s.mu.Unlock()
	if allStop {
		return false
	}
	isOwnAndRunning := func(g *group) bool { return g.id < wire.CatalogGroup && g.stopCause() == nil }
	return !slices.ContainsFunc(s.sortedGroups(), isOwnAndRunning)
}

// stoppedShardsProblem describes the replicas of shards and of the catalog that have failed, or returns "".
func (s *Server) stoppedShardsProblem() string {
	if !s.shared.CatalogOwns(wire.CatalogGroup) || s.groups.running.Load() >= s.groups.open.Load() {
		return ""
	}
	s.mu.Lock()
	storeFailed := s.storeErr != nil
	s.mu.Unlock()
	var ids []raft.GroupID
	var first error
	for _, g := range s.groupsFrom(wire.CatalogGroup) {
		if err := g.stopCause(); err != nil && !errors.Is(err, ErrClosed) && !g.leaving.Load() {
			ids = append(ids, g.id)
			if first == nil {
				first = err
			}
		}
	}
	if first == nil || storeFailed {
		return ""
	}
	return fmt.Sprintf("the replicas of groups %s have stopped after a failure, and the other shards keep running; fix the cause and "+
		"restart this server, or move them to another server with `oarlock group move`; group %d: %v", wire.NameGroups(ids), ids[0], first)
}

// tendGate starts a read of the catalog if the gate is closed, and reports a long wait. The beat loop calls it.
func (s *Server) tendGate(now time.Duration) {
	epoch, problem := s.shared.CheckGate(now, func() bool { return len(s.groupsFrom(wire.CatalogGroup+1)) > 0 })
	if epoch != 0 {
		s.pool.run(func() { s.readCatalog(epoch) })
	}
	if problem != nil {
		s.hub.publish([]Event{{Kind: EventProblem, Err: problem}})
		s.wakeShards() // Quiet leaders must step down too, so that other servers take over.
	}
}

// readCatalog tries to open the gate. After a failure, the next beat tries again.
func (s *Server) readCatalog(epoch int64) {
	// The copy is nil for a moment after the group has opened.
	succeeded := s.Barrier(context.Background(), wire.CatalogGroup) == nil && s.shared.CatalogCopy() != nil
	s.shared.EndCatalogRead(epoch, succeeded)
	if succeeded {
		s.wakeShards()
	}
}

// forceGate opens the gate on an operator's request, until the next start or pause.
func (s *Server) forceGate(group raft.GroupID) error {
	if group != wire.CatalogGroup || !s.shared.CatalogOwns(group) {
		return fmt.Errorf("%w: group %d is not a catalog of shards", ErrMalformed, group)
	}
	if s.shared.ForceGate(s.clock.Now()) {
		s.hub.publish([]Event{{Kind: EventProblem, Err: errors.New("an operator has allowed this server to lead shards without the catalog")}})
		s.wakeShards()
	}
	return nil
}

func (s *Server) wakeShards() {
	for _, g := range s.groupsFrom(wire.CatalogGroup + 1) {
		g.requestTurn()
	}
}
