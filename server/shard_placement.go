package server

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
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

func concernsPlacement(k EventKind) bool {
	return k == EventRole || k == EventMembership || k == EventChangeEnded || k == EventChangeAborted || k == EventUpgrade || k == EventRemoved || k == EventFenced
}

// ConcernsPlacement reports whether a Server would call the callback set by placement.Watch after this turn.
func (w *work) ConcernsPlacement() bool {
	return slices.ContainsFunc(w.Events, func(e Event) bool { return concernsPlacement(e.Kind) })
}

// Replica describes this server's replica of a group.
func (p placement) Replica(id raft.GroupID) wire.PlacedReplica {
	g := p.s.group(id)
	if g == nil {
		return wire.PlacedReplica{Stored: p.s.unopened.has(id) && !p.s.unborn.has(id)}
	}
	return g.replica.placed()
}

// Placed describes the replica for the placement of shards.
func (r *replica) Placed() wire.PlacedReplica {
	status := r.Status()
	view := wire.PlacedReplica{Open: true, Stopped: status.Fenced != nil, Status: status.Status, Mark: r.applier.Rules().Catalog}
	view.Aborted, view.Level = r.changes.aborted, r.applier.Rules().Level
	view.Jumped = restore.HasJumped(status.Term)
	if !errors.Is(r.stopErr, ErrClosed) {
		view.Failure = r.stopErr
	}
	view.CommitTerm, _ = r.node.TermAt(status.Commit)
	if status.Born && r.bootstrap != nil && len(r.bootstrap.Membership.Voters) > 0 {
		view.Founder = r.bootstrap.Membership.Voters[0].Store
	}
	return view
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
func (p placement) Label(id raft.GroupID) ([]byte, error) { return p.s.shared.readLabel(id) }

func (s *shared) readLabel(id raft.GroupID) ([]byte, error) {
	records, ok := s.options.Snapshots.(persistentlog.Records)
	if !ok {
		return nil, nil
	}
	label, err := records.ReadRecord(id, catalog.LabelRecord)
	if errors.Is(err, persistentlog.ErrNoRecord) {
		return nil, nil
	}
	return label, err
}

// Open opens the catalog or a shard, and stores label with it unless label is nil. From then on, the server does not let
// the application open, close or erase the catalog or any shard.
func (p placement) Open(g GroupOptions, label []byte) error {
	if err := p.s.shared.WriteLabel(g.ID, label); err != nil {
		return err
	}
	p.s.shared.useCatalog(p.s.clock.Now(), g.withDefaults().ElectionTimeoutMax)
	return p.s.openGroup(g)
}

// useCatalog reserves the ids of the catalog and the shards, and puts the gate in force.
func (s *shared) useCatalog(now, electionTimeout time.Duration) {
	s.hasCatalog.Store(true)
	s.gate.enable(now, electionTimeout)
}

// WriteLabel replaces a group's label, unless the new one is nil.
func (s *shared) WriteLabel(id raft.GroupID, label []byte) error {
	if records, ok := s.options.Snapshots.(persistentlog.Records); ok && label != nil {
		return records.WriteRecord(id, catalog.LabelRecord, label)
	}
	return nil
}

// checkOwnID returns an error if id is reserved for the catalog and its shards.
func (s *Server) checkOwnID(id raft.GroupID) error {
	if s.shared.catalogOwns(id) {
		return fmt.Errorf("%w: the ids from %d on belong to the cluster's shards, which the catalog opens and moves", ErrMalformed, wire.CatalogGroup)
	}
	return nil
}

// checkCatalogActive refuses commands and queries for a catalog that is not active yet, and so can still be replaced.
// Otherwise the server that created it could be removed, keep running, and serve a catalog that is no longer in use.
func (s *Server) checkCatalogActive(group raft.GroupID, usesState bool) error {
	if group != wire.CatalogGroup || !s.shared.catalogOwns(wire.CatalogGroup) {
		return nil
	}
	if first := s.group(raft.DefaultGroup); usesState && first != nil {
		if mark := first.replica.applier.Rules().Catalog; !mark.IsZero() && !mark.Active {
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
			if err := g.replica.checkAbsent(absentAt); err != nil {
				return err
			}
			if _, err := s.closeGroup(ctx, g); err != nil {
				return err
			}
		}
		return s.noteErasure(id, s.shared.EraseAbsent(id, absentAt, s.writer.saveNow))
	})
}

// isOutdated reports whether the membership entry at `entry` cannot be in force after the committed position `at`.
func isOutdated(entry, at wire.Position) bool { return entry.Index <= at.Index || entry.Term < at.Term }

// CheckAbsent returns an error if the replica may have become a member after a committed position.
func (r *replica) CheckAbsent(at wire.Position) error {
	status := r.Status()
	entry := wire.Position{Index: status.MembershipIndex}
	term, known := r.node.TermAt(entry.Index)
	entry.Term = term
	if !known {
		entry.Term = status.LastTerm
	}
	_, member := status.Membership.Find(r.shared.identity.Server, r.shared.identity.Store)
	if status.Fenced == nil && member && !isOutdated(entry, at) {
		return errStillMember
	}
	return nil
}

// EraseAbsent erases a group that has no running replica, unless its log may have made this store a member after a
// committed position. A server becomes a voter only after it has saved the entry that adds it.
func (s *shared) EraseAbsent(id raft.GroupID, at wire.Position, save func(persistentlog.Update) error) (err error) {
	defer panics.Recover(func() string { return "erase the group" }, &err)
	stored, err := s.options.Log.Load(id)
	if err != nil {
		return err
	}
	outdated := false
	if state, err := nodeState(stored); err == nil && !stored.Birth.IsZero() {
		entry := wire.Position{Index: membershipAt(state, state.Next-1).Index, Term: stored.Snapshot.Term}
		if entry.Index > max(at.Index, stored.Snapshot.Index) {
			blocks, err := s.options.Log.Blocks(id, entry.Index, entry.Index+1, 1)
			if err != nil {
				return fmt.Errorf("read entry %d: %w", entry.Index, err)
			}
			entry.Term = blocks[0].Term()
		}
		outdated = isOutdated(entry, at)
	}
	if err := s.EraseStored(id, outdated, save); err != nil {
		return err
	}
	if records, ok := s.options.Snapshots.(persistentlog.Records); ok {
		return records.DeleteRecord(id, catalog.LabelRecord) // See wasErasedEarly.
	}
	return nil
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

// DestroyStored deletes all data of a group that has no running replica. It deletes the log first, so that the group is
// not opened again after a crash.
func (s *shared) DestroyStored(id raft.GroupID) (err error) {
	defer panics.Recover(func() string { return "destroy the group" }, &err)
	if err := s.options.Log.Destroy(id); err != nil {
		return &logFailure{fmt.Errorf("destroy: %w", err)}
	}
	return s.removeGroupFiles(id, appname.RecordName, restore.RecordName, catalog.LabelRecord, apply.InstallRecord)
}

// Activate records mark, which identifies the cluster's catalog, in the default group. It must be called on that group's leader.
func (p placement) Activate(ctx context.Context, mark wire.CatalogMark) error {
	_, err := p.s.await(ctx, ErrUnknown, func(w *blockingCall) {
		p.s.submitAdmin(raft.DefaultGroup, w, func(in *inputs) { in.ActivateCatalog(mark, w) })
	})
	return err
}

// ActivateCatalog queues the request of placement.Activate. Only programs that drive a replica directly need this method.
func (in *inputs) ActivateCatalog(mark wire.CatalogMark, done Completion) {
	in.adminRequests = append(in.adminRequests, adminRequest{kind: adminUpgrade, action: wire.UpgradeStartCatalog, mark: &mark, done: done})
}

// planMark handles the oldest request to start or activate the catalog. It schedules an entry with the new
// wire.CatalogMark, or answers at once if the request is refused or changes nothing. A deposed leader may answer with an
// old mark, which only makes the caller ask again.
func (u *upgrades) planMark(rules wire.Rules) {
	l := &u.leader
	mark, err := u.nextMark(rules, l.requests[0].mark)
	if err != nil || mark == rules.Catalog {
		u.answerRequest(err)
		return
	}
	rules.Catalog = mark
	l.due, l.dueAction = &rules, true
}

// nextMark returns the CatalogMark that the default group should record. If activate is nil, the request is to start a
// catalog; otherwise it is to activate the given one.
func (u *upgrades) nextMark(rules wire.Rules, activate *wire.CatalogMark) (wire.CatalogMark, error) {
	r := u.r
	mark, self := rules.Catalog, r.shared.identity
	restored := mark.Cluster != self.Cluster && mark.Active
	founderLeft := !slices.ContainsFunc(r.node.Status().Membership.Members(), func(m raft.Member) bool { return m.Store == mark.Founder })
	switch {
	case r.group.ID != raft.DefaultGroup:
		return mark, fmt.Errorf("%w: only the default group starts a catalog", ErrMalformed)
	case !rules.Finalized():
		return mark, fmt.Errorf("%w: shards need level 1 of oarlock's rules: %s", ErrUpgrade, wire.AwaitLevel)
	case activate != nil:
		// The mark of a restored group belongs to the backed-up cluster, so it names no rival.
		wasReplaced := !restored && activate.Founder != mark.Founder
		if wasReplaced {
			return mark, fmt.Errorf("%w: another catalog has replaced this one", ErrUpgrade)
		}
		return *activate, nil
	case restored && r.shared.storedCatalog.Load():
		return mark, fmt.Errorf("%w: the restored catalog has not started yet", ErrBusy)
	case mark.Cluster != self.Cluster && r.hasWitness(r.membership):
		return mark, fmt.Errorf("%w: %s; start the application on the witness, or remove it", ErrUpgrade, oneGroupReason)
	case mark.Cluster != self.Cluster, !mark.Active && founderLeft:
		return wire.CatalogMark{Cluster: self.Cluster, Founder: self.Store}, nil
	}
	return mark, nil
}

// ElectionTimeout returns the longest election timeout in force in the default group and the catalog, or 0 if neither is
// open.
func (p placement) ElectionTimeout() (timeout time.Duration) {
	for _, id := range [...]raft.GroupID{raft.DefaultGroup, wire.CatalogGroup} {
		if g := p.s.group(id); g != nil {
			timeout = max(timeout, g.replica.electionTimeout())
		}
	}
	return timeout
}
