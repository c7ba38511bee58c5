package catalog

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Recover gives a shard that has lost its majority a new group on one server, and retires its old group
// (design/shards.md#recovery). If Group is Recovering already, the earlier recovery is abandoned.
type Recover struct {
	Group  raft.GroupID  `msgpack:"group"`
	Server raft.ServerID `msgpack:"server"`
	Copy   bool          `msgpack:"copy"`
	Time   int64         `msgpack:"time"`
	// Again is true if the caller saw Group as Recovering. The command then fails if Group has become Active since, because
	// it may have accepted writes.
	Again bool `msgpack:"again,omitempty"`
	// Kept is the last entry of the old group that the new one gets, or nil if that is unknown. It needs level 2.
	Kept *wire.Position `msgpack:"kept,omitempty"`
	// Above is a number that the term and the index of an empty group must exceed, so that it accepts its backup. It needs level 2.
	Above raft.Index `msgpack:"above,omitempty"`
}

// Seed says how the only member of a Recovering group creates its replica.
type Seed struct {
	_msgpack struct{} `msgpack:",as_array"` //nolint:unused // The encoder reads the tag.

	From raft.GroupID // the shard's retired group
	Copy bool         // the server copies its replica of From; otherwise the group begins empty
	Time int64        // the cluster time at which an empty group begins
}

// IsCurrent reports whether the group is still its shard's group: it is neither deleted nor retired.
func (r *Record) IsCurrent() bool { return r.Phase != Deleted && r.Phase != Retired }

// IsMissing reports whether the shard waits for its data from a backup. Its group has never run in this cluster.
func (r *Record) IsMissing() bool { return r.Phase == Active && len(r.Members) == 0 }

// Kept returns the last entry of a retired group that its successor has received, if the recovery has recorded that.
func (r *Record) Kept() (_ wire.Position, known bool) {
	return r.At, r.Phase == Retired && r.Seed != nil
}

// HasEnded reports whether a group was deleted or replaced, so that it must never run again. Its record may be gone. An old
// copy of the catalog is enough to prove that, because ids are never used again.
func (s *State) HasEnded(id raft.GroupID) bool {
	r := s.Record(id)
	return id > Group && id <= s.LastID && (r == nil || !r.IsCurrent())
}

// RecoveryOf returns the Recovering record that replaces a group, or nil. The state may be nil.
func (s *State) RecoveryOf(group raft.GroupID) *Record {
	for i := 0; s != nil && i < len(s.Groups); i++ {
		if r := s.Groups[i]; r.Phase == Recovering && r.Seed.From == group {
			return r
		}
	}
	return nil
}

// replaceGroup adds a Creating group, which takes the place of another in its set.
func (e *edit) replaceGroup(old *Record) *Record {
	at, _ := e.findSet(old.Set)
	set := *e.Sets[at]
	set.Groups, e.Sets[at] = slices.Clone(set.Groups), &set
	return e.addRecord(&set, old.Shard)
}

func (e *edit) recover(c Recover) error {
	old, server := e.Record(c.Group), e.Server(c.Server)
	switch {
	case old != nil && old.Phase == Retired:
		return nil
	case old == nil || old.Phase != Active && old.Phase != Recovering:
		return fmt.Errorf("%w: group %d is not an active shard", ErrPlacement, c.Group)
	case c.Again && old.Phase == Active:
		return fmt.Errorf("%w: another recovery has ended meanwhile, and group %d serves the shard", ErrPlacement, c.Group)
	case server == nil || !slices.Contains(server.Kinds, old.Kind):
		return fmt.Errorf("%w: server %d must be a member that has registered the kind %q", ErrPlacement, c.Server, old.Kind)
	}
	seed := &Seed{From: old.ID, Copy: c.Copy, Time: c.Time}
	if old.Phase == Recovering {
		seed.From = old.Seed.From
	}
	if from := e.Record(seed.From); c.Copy && (from == nil || !slices.Contains(from.Holders, server.Store)) {
		return fmt.Errorf("%w: server %d has no replica of group %d", ErrPlacement, c.Server, seed.From)
	}
	if old.Phase == Recovering {
		e.deleteGroup(old.ID)
	} else {
		r := e.editRecord(old.ID)
		r.Phase, r.Wanted, r.Leader, r.Members = Retired, nil, 0, nil
	}
	if from := e.Record(seed.From); from != nil && c.Kept != nil {
		r := e.editRecord(from.ID)
		r.Seed, r.At = seed, *c.Kept
	} else if from != nil && from.Seed != nil { // An abandoned recovery has recorded its position.
		e.editRecord(from.ID).Seed = nil
	}
	r := e.replaceGroup(old)
	r.Phase, r.Seed = Recovering, seed
	r.placeOn(server.Store)
	r.At.Index = c.Above
	return nil
}

// placeOn makes s the group's only member and holder, and its preferred leader. It resets the recorded log position.
func (r *Record) placeOn(s Store) {
	r.Wanted, r.Leader, r.Members, r.Holders = []raft.ServerID{s.Server}, s.Server, []Store{s}, []Store{s}
	r.MembersIndex, r.At.Term, r.At.Index = 0, 0, 0
}

func (e *edit) publish(id raft.GroupID) error {
	switch old := e.Record(id); {
	case old == nil || old.Phase != Recovering && old.Phase != Active:
		return fmt.Errorf("%w: the recovery into group %d was given up, or its set was deleted", ErrPlacement, id)
	case old.Phase == Recovering:
		r := e.editRecord(id)
		r.Phase, r.Seed = Active, nil
	}
	return nil
}

func (e *edit) discard(id raft.GroupID) error {
	switch old := e.Record(id); {
	case e.RecoveryOf(id) != nil:
		return fmt.Errorf("%w: the recovery of group %d has not ended; repeat it first", ErrPlacement, id)
	case old == nil && id > Group && id <= e.LastID, old != nil && old.Phase == Deleted:
	case old == nil || old.Phase != Retired:
		return fmt.Errorf("%w: group %d is not one that a recovery has replaced", ErrPlacement, id)
	default:
		e.deleteGroup(id)
	}
	return nil
}

// BackupSets describes the sets for a backup.
func (s *State) BackupSets() []backup.ShardSet {
	sets := make([]backup.ShardSet, len(s.Sets))
	for i, set := range s.Sets {
		sets[i] = backup.ShardSet{ID: set.ID, Name: set.Name, Kind: set.Kind, Replicas: set.Replicas, Groups: set.Groups}
	}
	return sets
}

// PartFor returns the group id that r's shard has in a backup. It differs from r.ID if the shard was recovered, or its
// set was created again, after the backup.
func (s *State) PartFor(info backup.Info, r *Record) (raft.GroupID, error) {
	if len(info.Parts) == 0 {
		if held := s.Record(info.Snapshot.Group); held == nil || held.Set != r.Set || held.Shard != r.Shard || held.Phase == Deleted {
			return 0, fmt.Errorf("the backup holds group %d, which is not %s", info.Snapshot.Group, r.Name())
		}
		return info.Snapshot.Group, nil
	}
	set := info.ShardSet(r.Set)
	switch {
	case set == nil:
		return 0, fmt.Errorf("the backup has no shard set %q", r.Set)
	case set.Kind != r.Kind || len(set.Groups) != r.Count:
		return 0, fmt.Errorf("the set %q has %d shards of the kind %q in the backup, but %d of the kind %q in the cluster",
			r.Set, len(set.Groups), set.Kind, r.Count, r.Kind)
	}
	return set.Groups[r.Shard], nil
}

// RecoveryAdvice returns instructions for the operator if the shard is being recovered, or was missing from a restored
// backup. Otherwise it returns "".
func (r *Record) RecoveryAdvice() string {
	switch {
	case r.Phase == Recovering:
		return fmt.Sprintf("it is being recovered; if that was interrupted, repeat `oarlock recover --group %d` or the rollback", r.Seed.From)
	case r.IsMissing():
		return fmt.Sprintf("its data has not been restored; run `oarlock recover --group %d` with --from-backup or --empty, "+
			"or replace the whole set with `oarlock rollback FILE --shards %s`", r.ID, shell.Word(r.Set))
	}
	return ""
}

// Name returns the shard's name for use in messages.
func (r *Record) Name() string { return fmt.Sprintf("shard %d of %q", r.Shard, r.Set) }

// Restored returns the catalog for a new cluster that is restored from a backup onto the single store self. has(id)
// reports whether the store has received a group. served(id) reports whether a group may have accepted writes; such a
// group becomes Active even if s lists it as Creating. An active group that the store lacks stays lost until it is
// recovered. The sets named in deleted are removed.
func (s *State) Restored(self Store, has, served func(raft.GroupID) bool, deleted []string) *State {
	next := &State{Revision: s.Revision + 1, LastID: s.LastID, Paused: s.Paused}
	next.Sets = slices.DeleteFunc(slices.Clone(s.Sets), func(set *Set) bool { return slices.Contains(deleted, set.Name) })
	for _, old := range s.Groups {
		r := *old
		r.Revision, r.Seed, r.Wanted, r.Leader, r.Members, r.Holders = next.Revision, nil, nil, 0, nil, nil
		switch gone := !old.IsCurrent() || slices.Contains(deleted, r.Set); {
		case gone && !has(r.ID):
			continue
		case gone:
			r.Phase, r.Holders = Deleted, []Store{self}
		case has(r.ID):
			r.Phase = Active
			r.placeOn(self)
		case r.Phase != Creating || served(r.ID):
			r.Phase = Active
		}
		next.Groups = append(next.Groups, &r)
	}
	return next
}

// HasDeletedSet reports whether a group belongs to a set that was deleted. The group's record may be gone.
func (s *State) HasDeletedSet(id raft.GroupID, name string) bool {
	set := s.Set(name)
	return s.HasEnded(id) && (set == nil || set.ID > id)
}
