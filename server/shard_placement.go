package server

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// placement holds the calls that only oarlock's own packages make, through internals.Of. With most of them, package
// shardhost runs the catalog and the shards on a server (design/shards.md#catalog).
type placement struct{ s *Server }

// internalHandle gives the embedded handle an unexported name.
type internalHandle = internals.Handle[placement]

// Watch sets a function that is called when a replica's role, membership or rules change, or when it stops. The
// function must not block.
func (p placement) Watch(changed func(raft.GroupID)) { p.s.hub.watcher.Store(&changed) }

// Replica describes this server's replica of a group.
func (p placement) Replica(id raft.GroupID) wire.PlacedReplica {
	g := p.s.group(id)
	if g == nil {
		return wire.PlacedReplica{Stored: p.s.unopened.has(id) && !p.s.unborn.has(id)}
	}
	return g.replica.Placed()
}

// Stored returns the bootstrapped groups that are not open, and whose ids are in the range used for the catalog and shards.
func (p placement) Stored() (ids []raft.GroupID) {
	for _, id := range p.s.unopenedGroups() {
		if id >= wire.CatalogGroup && !p.s.unborn.has(id) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Label returns the label that Open stored with a group, or nil.
func (p placement) Label(id raft.GroupID) ([]byte, error) { return p.s.shared.ReadLabel(id) }

// Open opens the catalog or a shard, and stores label with it unless label is nil. From then on, the server does not let
// the application open, close or erase the catalog or any shard.
func (p placement) Open(g GroupOptions, label []byte) error {
	if err := p.s.shared.WriteLabel(g.ID, label); err != nil {
		return err
	}
	p.s.shared.UseCatalog(p.s.clock.Now(), g.replicaOptions().WithDefaults().ElectionTimeoutMax)
	return p.s.openGroup(g)
}

// checkOwnID returns an error if id is reserved for the catalog and its shards.
func (s *Server) checkOwnID(id raft.GroupID) error {
	if s.shared.CatalogOwns(id) {
		return fmt.Errorf("%w: the ids from %d on belong to the cluster's shards, which the catalog opens and moves", ErrMalformed, wire.CatalogGroup)
	}
	return nil
}

// checkCatalogActive refuses commands and queries for a catalog that is not active yet, and so can still be replaced.
// Otherwise the server that created it could be removed, keep running, and serve a catalog that is no longer in use.
func (s *Server) checkCatalogActive(group raft.GroupID, usesState bool) error {
	if group != wire.CatalogGroup || !s.shared.CatalogOwns(wire.CatalogGroup) {
		return nil
	}
	if first := s.group(raft.DefaultGroup); usesState && first != nil {
		if mark := first.replica.Applier.Rules().Catalog; !mark.IsZero() && !mark.Active {
			return fmt.Errorf("%w: the catalog of shards has not reached all voters", ErrNotReady)
		}
	}
	return nil
}

// Erase is like EraseGroup, but also works if this store has not learned of its removal. The caller guarantees that the
// store was not a member at the committed position absentAt.
func (p placement) Erase(ctx context.Context, id raft.GroupID, absentAt wire.Position) error {
	s := p.s
	if err := s.checkNoBackup(id); err != nil {
		return err
	}
	return s.withGroupReserved(ctx, id, func() error {
		if g := s.group(id); g != nil {
			if err := g.replica.CheckAbsent(absentAt); err != nil {
				return err
			}
			if _, err := s.closeGroup(ctx, g); err != nil {
				return err
			}
		}
		return s.noteErasure(id, s.shared.EraseAbsent(id, absentAt, s.writer.saveNow))
	})
}

// Destroy closes a group and deletes all its data, including its votes. Nobody may use the group's id again.
func (p placement) Destroy(ctx context.Context, id raft.GroupID) error {
	s := p.s
	if err := s.checkNoBackup(id); err != nil {
		return err
	}
	return s.withGroupReserved(ctx, id, func() error {
		if g := s.group(id); g != nil {
			g.noSuccessor.Store(true)
			if _, err := s.closeGroup(ctx, g); err != nil {
				return err
			}
		}
		return s.noteErasure(id, s.shared.DestroyStored(id))
	})
}

// Activate records mark, which identifies the cluster's catalog, in the default group. It must be called on that group's leader.
func (p placement) Activate(ctx context.Context, mark wire.CatalogMark) error {
	_, err := p.s.await(ctx, ErrUnknown, func(w *blockingCall) {
		p.s.submitAdmin(raft.DefaultGroup, w, func(in *replica.Inputs) { in.ActivateCatalog(mark, w) })
	})
	return err
}

// ElectionTimeout returns the longest election timeout in force in the default group and the catalog, or 0 if neither is
// open.
func (p placement) ElectionTimeout() (timeout time.Duration) {
	for _, id := range [...]raft.GroupID{raft.DefaultGroup, wire.CatalogGroup} {
		if g := p.s.group(id); g != nil {
			timeout = max(timeout, g.replica.ElectionTimeout())
		}
	}
	return timeout
}

// History returns GroupStatus.History of the default group. Unlike GroupStatus, it does not wait for a running turn.
func (p placement) History() string {
	if g := p.s.group(raft.DefaultGroup); g != nil && g.hasHistory() {
		return wire.HistoryText(g.replica.History())
	}
	return ""
}

func (g *group) hasHistory() bool { return g.replica.History() != 0 }

// announcedHistory returns wire.ClientHello.HistoryID. A server that is a member of other groups only must not report that
// it has no history, because clients would then wait for one.
func (s *Server) announcedHistory() *string {
	history := placement{s}.History()
	servesOtherGroup := func(g *group) bool { return g.id != raft.DefaultGroup && g.hasHistory() }
	servesOnlyOtherGroups := history == "" && slices.ContainsFunc(s.sortedGroups(), servesOtherGroup)
	if servesOnlyOtherGroups || s.hasPrivateDefaultGroup() {
		return nil
	}
	return &history
}

// hasPrivateDefaultGroup reports whether the default group has one voter, while a group of the application has several. Each
// of those may have a default group of its own, so that history does not identify the cluster.
func (s *Server) hasPrivateDefaultGroup() bool {
	isShared := func(g *group) bool { return g.replica.VoterCount() > 1 && !s.shared.CatalogOwns(g.id) }
	own := s.group(raft.DefaultGroup)
	return own != nil && own.replica.VoterCount() == 1 && slices.ContainsFunc(s.sortedGroups(), isShared)
}

// LeaderTerm returns the term in which this server led a group after its latest turn, or 0. Unlike GroupStatus, it does
// not wait for a running turn, so it is cheap enough for every proposal.
func (p placement) LeaderTerm(id raft.GroupID) raft.Term {
	if g := p.s.group(id); g != nil {
		return g.replica.LeaderTerm()
	}
	return 0
}
