package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// ConcernsPlacement reports whether an event of this kind may change what the placement of shards must do.
func ConcernsPlacement(k EventKind) bool {
	return k == EventRole || k == EventMembership || k == EventChangeEnded || k == EventChangeAborted || k == EventUpgrade || k == EventRemoved || k == EventFenced
}

// ConcernsPlacement reports whether a Server would call the callback set by placement.Watch after this turn.
func (w *Work) ConcernsPlacement() bool {
	return slices.ContainsFunc(w.Events, func(e Event) bool { return ConcernsPlacement(e.Kind) })
}

// Placed describes the replica for the placement of shards.
func (r *Replica) Placed() wire.PlacedReplica {
	status := r.Status()
	view := wire.PlacedReplica{Open: true, Stopped: status.Fenced != nil, Status: status.Status, Mark: r.applier.Rules().Catalog}
	view.Aborted, view.Level = r.changes.aborted, r.applier.Rules().Level
	view.Jumped = restore.HasJumped(status.Term)
	if !errors.Is(r.stopErr, wire.ErrClosed) {
		view.Failure = r.stopErr
	}
	view.CommitTerm, _ = r.node.TermAt(status.Commit)
	if status.Born && r.bootstrap != nil && len(r.bootstrap.Membership.Voters) > 0 {
		view.Founder = r.bootstrap.Membership.Voters[0].Store
	}
	return view
}

// ReadLabel returns what WriteLabel has stored, or nil.
func (s *Shared) ReadLabel(id raft.GroupID) ([]byte, error) {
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

// UseCatalog reserves the ids of the catalog and the shards, and puts the gate in force.
func (s *Shared) UseCatalog(now, electionTimeout time.Duration) {
	s.hasCatalog.Store(true)
	s.gate.enable(now, electionTimeout)
}

// WriteLabel replaces a group's label, unless the new one is nil.
func (s *Shared) WriteLabel(id raft.GroupID, label []byte) error {
	if records, ok := s.options.Snapshots.(persistentlog.Records); ok && label != nil {
		return records.WriteRecord(id, catalog.LabelRecord, label)
	}
	return nil
}

// isOutdated reports whether the membership entry at `entry` cannot be in force after the committed position `at`.
func isOutdated(entry, at wire.Position) bool { return entry.Index <= at.Index || entry.Term < at.Term }

// CheckAbsent returns an error if the replica may have become a member after a committed position.
func (r *Replica) CheckAbsent(at wire.Position) error {
	status := r.Status()
	entry := wire.Position{Index: status.MembershipIndex}
	term, known := r.node.TermAt(entry.Index)
	entry.Term = term
	if !known {
		entry.Term = status.LastTerm
	}
	_, member := status.Membership.Find(r.shared.identity.Server, r.shared.identity.Store)
	if status.Fenced == nil && member && !isOutdated(entry, at) {
		return ErrStillMember
	}
	return nil
}

// EraseAbsent erases a group that has no running replica, unless its log may have made this store a member after a
// committed position. A server becomes a voter only after it has saved the entry that adds it.
func (s *Shared) EraseAbsent(id raft.GroupID, at wire.Position, save func(persistentlog.Update) error) (err error) {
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

// DestroyStored deletes all data of a group that has no running replica. It deletes the log first, so that the group is
// not opened again after a crash.
func (s *Shared) DestroyStored(id raft.GroupID) (err error) {
	defer panics.Recover(func() string { return "destroy the group" }, &err)
	if err := s.options.Log.Destroy(id); err != nil {
		return &logFailure{fmt.Errorf("destroy: %w", err)}
	}
	return s.removeGroupFiles(id, appname.RecordName, restore.RecordName, catalog.LabelRecord, apply.InstallRecord)
}

// ActivateCatalog queues the request of placement.Activate.
func (in *Inputs) ActivateCatalog(mark wire.CatalogMark, done Completion) {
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
		return mark, fmt.Errorf("%w: only the default group starts a catalog", wire.ErrMalformed)
	case !rules.Finalized():
		return mark, fmt.Errorf("%w: shards need level 1 of oarlock's rules: %s", wire.ErrUpgrade, wire.AwaitLevel)
	case activate != nil:
		// The mark of a restored group belongs to the backed-up cluster, so it names no rival.
		wasReplaced := !restored && activate.Founder != mark.Founder
		if wasReplaced {
			return mark, fmt.Errorf("%w: another catalog has replaced this one", wire.ErrUpgrade)
		}
		return *activate, nil
	case restored && r.shared.storedCatalog.Load():
		return mark, fmt.Errorf("%w: the restored catalog has not started yet", wire.ErrBusy)
	case mark.Cluster != self.Cluster && r.hasWitness(r.membership):
		return mark, fmt.Errorf("%w: %s; start the application on the witness, or remove it", wire.ErrUpgrade, OneGroupReason)
	case mark.Cluster != self.Cluster, !mark.Active && founderLeft:
		return wire.CatalogMark{Cluster: self.Cluster, Founder: self.Store}, nil
	}
	return mark, nil
}

// ShardHost is the part of package shardhost that replicas, health checks and monitoring use. A turn may call Catalog,
// so it must not block.
type ShardHost interface {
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

// SetShardHost sets the source of the catalog's copy.
func (s *Shared) SetShardHost(h ShardHost) { s.shardHost.Store(&h) }

// ActiveShardHost returns the host of the shards, or nil if the server has no catalog.
func (s *Shared) ActiveShardHost() ShardHost {
	if h := s.shardHost.Load(); h != nil && s.hasCatalog.Load() {
		return *h
	}
	return nil
}

// CatalogCopy returns this server's copy of the catalog, or nil.
func (s *Shared) CatalogCopy() *catalog.State {
	if h := s.shardHost.Load(); h != nil {
		return (*h).Catalog()
	}
	return nil
}

// CatalogOwns reports whether a group is the catalog or a shard.
func (s *Shared) CatalogOwns(id raft.GroupID) bool {
	return id >= wire.CatalogGroup && s.hasCatalog.Load()
}

// wasErasedEarly reports whether a stored group without committed entries is an erased shard. The log of such a shard
// is not marked as erased, so the shard is recognized by its missing label.
func (s *Shared) wasErasedEarly(id raft.GroupID) bool {
	if id <= wire.CatalogGroup {
		return false
	}
	if label, err := s.ReadLabel(id); err != nil || label != nil {
		return false
	}
	label, err := s.ReadLabel(wire.CatalogGroup)
	return err == nil && label != nil
}
