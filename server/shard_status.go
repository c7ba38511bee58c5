package server

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A server can have thousands of shards, which are added and removed while it runs. So no single shard determines whether
// the server is ready or has failed, and routine events of shards are not logged (design/shards.md#health).

// shardHost is the part of package shardhost that replicas, health checks and monitoring use. A turn may call Catalog,
// so it must not block.
type shardHost interface {
	// Catalog returns this server's copy of the catalog, which may be out of date, or nil.
	Catalog() *catalog.State
	// Starting returns why the stored shards have not yet caught up after startup. Once they have, it always returns "".
	Starting() string
}

// vacater is a further method of the shardHost, whose released interface must not grow.
type vacater interface {
	// Vacate makes the shards leave some servers. The request expires unless it is repeated. Vacate must not block.
	Vacate([]raft.ServerID)
}

// SetHost sets the shardHost that Host returns.
func (p placement) SetHost(h shardHost) { p.s.shared.setShardHost(h) }

// Host returns the host of the shards, or nil if the server has no catalog.
func (p placement) Host() shardHost { //nolint:revive // Other programs must not name the type.
	return p.s.shared.activeShardHost()
}

// setShardHost sets the source of the catalog's copy.
func (s *shared) setShardHost(h shardHost) { s.shardHost.Store(&h) }

// activeShardHost returns the host of the shards, or nil if the server has no catalog.
func (s *shared) activeShardHost() shardHost {
	if h := s.shardHost.Load(); h != nil && s.hasCatalog.Load() {
		return *h
	}
	return nil
}

// Events is like Server.Events, but leaves out the routine events of shards.
func (p placement) Events(size int) *Subscription {
	sub := NewSubscription(size)
	sub.skipsRoutineOf = p.s
	p.s.hub.add(sub)
	return sub
}

// catalogCopy returns this server's copy of the catalog, or nil.
func (s *shared) catalogCopy() *catalog.State {
	if h := s.shardHost.Load(); h != nil {
		return (*h).Catalog()
	}
	return nil
}

// catalogOwns reports whether a group is the catalog or a shard.
func (s *shared) catalogOwns(id raft.GroupID) bool {
	return id >= wire.CatalogGroup && s.hasCatalog.Load()
}

// isShardRoutine reports whether e is a shard's event that indicates no problem.
func (s *Server) isShardRoutine(e *Event) bool {
	if e.Group == wire.CatalogGroup || !s.shared.catalogOwns(e.Group) {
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
	if first == nil || first.stopCause() == nil || !s.shared.catalogOwns(wire.CatalogGroup) {
		return false
	}
	s.mu.Lock()
	allStop := s.closing || s.storeErr != nil
	s.mu.Unlock()
	if allStop {
		return false
	}
	for _, g := range s.sortedGroups() {
		if g.id < wire.CatalogGroup && g.stopCause() == nil {
			return false
		}
	}
	return true
}

// stoppedShardsProblem describes the replicas of shards and of the catalog that have failed, or returns "".
func (s *Server) stoppedShardsProblem() string {
	if !s.shared.catalogOwns(wire.CatalogGroup) || s.groups.running.Load() >= s.groups.open.Load() {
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

// wasErasedEarly reports whether a stored group without committed entries is an erased shard. The log of such a shard
// is not marked as erased, so the shard is recognized by its missing label.
func (s *shared) wasErasedEarly(id raft.GroupID) bool {
	if id <= wire.CatalogGroup {
		return false
	}
	if label, err := s.readLabel(id); err != nil || label != nil {
		return false
	}
	label, err := s.readLabel(wire.CatalogGroup)
	return err == nil && label != nil
}
