package archive

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	shards "github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// lacksState reports whether an error says that the archive of a group does not have the requested state.
func lacksState(err error) bool { return errors.Is(err, ErrUnreachable) || errors.Is(err, ErrEmpty) }

// selection lists the groups that an export of a cluster needs besides the default group.
type selection struct {
	groups  []raft.GroupID   // the groups to export, without the catalog of shards
	missing []backup.Missing // the groups that are known to lack the state
	former  bool             // the catalog is the last one with a deleted set, whose shards must end early

	state *shards.State // the catalog; nil if there is none, or if it is missing
	info  backup.Info   // describes the catalog's backup
	file  bytes.Buffer  // the catalog's backup
}

// selectGroups chooses the additional groups to export. If the archive has a catalog of shards, the catalog's state at
// the given point determines the shards, including those without stored objects.
func selectGroups(ctx context.Context, l *listing, at Point) (*selection, error) {
	stored := l.additionalGroups()
	s := &selection{groups: stored}
	first := len(l.groupsBelowCatalog())
	if first == len(stored) {
		return s, nil
	}
	e, err := prepareExport(ctx, l, shards.Group, at)
	if err != nil && !lacksState(err) {
		return nil, err
	}
	if !l.hasCatalogMarker() && (err != nil || e.info.Application != shards.Application) {
		return s, nil // Without a catalog, these ids are application groups, not shards.
	}
	s.groups = slices.Clone(stored[:first])
	if err != nil {
		return s, s.omit(at, shards.Group, fmt.Errorf("the catalog of shards, and with it every shard: %w", err))
	}
	if s.info, err = e.write(ctx, &s.file); err != nil {
		return nil, err
	}
	machine := shards.NewMachine(func() {})
	if _, err := apply.Replay(bytes.NewReader(s.file.Bytes()), s.info.Last, machine, io.Discard); err != nil {
		return nil, fmt.Errorf("archive: cannot read the catalog of shards in %s: %w", l.store, err)
	}
	s.state = machine.State()
	if at.Set != "" && at.Time.IsZero() {
		if !at.hasSetIn(s.state) {
			return s.selectDeleted(ctx, l, at, at.hasSetIn)
		}
		s.reportReplaced(ctx, l, at)
	}
	return s, s.selectShards(stored[first:], at)
}

// groupsBelowCatalog returns the additional groups whose ids cannot be those of shards, in ascending order.
func (l *listing) groupsBelowCatalog() []raft.GroupID {
	return slices.DeleteFunc(l.additionalGroups(), func(group raft.GroupID) bool { return group >= shards.Group })
}

func (l *listing) hasCatalogMarker() bool {
	return slices.ContainsFunc(l.groups[shards.Group], func(o Object) bool { return o.Name == catalogMarker })
}

// selectShards adds the catalog's active shards to the selection. When exporting the newest state, it also adds shards in
// phase Creating that have archived objects. Only active shards are archived, so the archived catalog must be out of date
// for those shards.
func (s *selection) selectShards(stored []raft.GroupID, at Point) error {
	if !at.Time.IsZero() {
		stored = nil
	}
	for _, r := range s.state.Groups {
		_, hasObjects := slices.BinarySearch(stored, r.ID)
		switch {
		case r.Phase == shards.Active, r.Phase == shards.Creating && hasObjects:
			s.groups = append(s.groups, r.ID)
		case r.Phase == shards.Recovering:
			if err := s.omit(at, r.ID, fmt.Errorf("%w: it was being recovered; choose another time", ErrUnreachable)); err != nil {
				return err
			}
		}
	}
	for _, group := range stored {
		if group > max(s.state.LastID, shards.Group) {
			err := fmt.Errorf("%w: group %d is a shard that the archived catalog does not have yet; choose a time", ErrUnreachable, group)
			if err := s.omit(at, group, err); err != nil {
				return err
			}
		}
	}
	return nil
}

// isUnwanted reports whether at.Omit leaves a group out.
func (s *selection) isUnwanted(at Point, group raft.GroupID) bool {
	if at.Omit == nil || s.state == nil {
		return false
	}
	if r := s.state.Record(group); r != nil {
		return at.Omit(r.Set, r.Shard)
	}
	return group < shards.Group && at.Omit("", 0)
}

// explain replaces the error for a group without objects, if the catalog shows that there was nothing to archive. s may be nil.
func (s *selection) explain(group raft.GroupID, err error) error {
	if s == nil || s.state == nil || !errors.Is(err, ErrEmpty) {
		return err
	}
	if r := s.state.Record(group); r != nil && r.IsMissing() {
		return fmt.Errorf("%w: group %d has no objects, because the archived cluster was still waiting for that shard's data: "+
			"keep the earlier backup or archive, and fill the set %q from it", ErrEmpty, group, r.Set)
	}
	return err
}

// omit records that a group lacks the requested state, if the point allows that. Otherwise it returns an error.
func (s *selection) omit(at Point, group raft.GroupID, why error) error {
	if s.state != nil && s.state.Record(group) != nil {
		why = fmt.Errorf("%s: %w", s.state.Record(group).Name(), why)
	}
	if !at.Partial && !s.isUnwanted(at, group) {
		return fmt.Errorf("%w: %w", backup.ErrMissing, why)
	}
	s.missing = append(s.missing, backup.Missing{Group: group, Reason: why.Error()})
	return nil
}

// begin starts a backup set for the given exports and the missing groups, and writes the catalog.
func (s *selection) begin(to io.Writer, exports []*export) (*backup.SetWriter, error) {
	var all []raft.GroupID
	for _, e := range exports {
		all = append(all, e.info.Snapshot.Group)
	}
	for _, m := range s.missing {
		all = append(all, m.Group)
	}
	if s.state == nil {
		return backup.NewSetWriter(to, exports[0].info.Cluster, all)
	}
	set, err := backup.NewShardedSetWriter(to, exports[0].info.Cluster, append(all, shards.Group), s.state.BackupSets())
	if err == nil {
		_, err = s.file.WriteTo(set)
	}
	if err != nil {
		return nil, err
	}
	return set, set.EndPart(s.info)
}

// exportSet writes a backup set of the default group and the additional groups.
func exportSet(ctx context.Context, l *listing, at Point, to io.Writer) (backup.Info, error) {
	if at.Index != 0 {
		return backup.Info{}, fmt.Errorf("%w: %s holds several groups, and each has its own indexes: choose the state by its time, "+
			"or name one group", ErrUnreachable, l.store)
	}
	first, err := prepareExport(ctx, l, 0, at)
	if err != nil {
		return backup.Info{}, err
	}
	known := l.groupsBelowCatalog()
	s, err := selectGroups(ctx, l, at)
	if err != nil {
		return backup.Info{}, err
	}
	exports, exported := []*export{first}, s.withFirstGroups(nil)
	for _, group := range s.groups {
		if s.isUnwanted(at, group) {
			s.missing = append(s.missing, backup.Missing{Group: group, Reason: "it was not requested"})
			continue
		}
		e, err := prepareExport(ctx, l, group, at)
		if err == nil {
			e.reader.decoder = nil // Release the decoder: there may be hundreds of shards.
			exports, exported = append(exports, e), append(exported, group)
		} else if lacksState(err) {
			err = s.omit(at, group, s.explain(group, err))
		}
		if err != nil {
			return backup.Info{}, err
		}
	}
	if !slices.Equal(known, l.groupsBelowCatalog()) {
		return exportSet(ctx, l, at, to) // The archiver noticed a new group while prepareExport waited.
	}
	if s.former {
		err = s.refuseLostEnds(ctx, l, at, exported)
	} else {
		err = refuseEarlyEnds(ctx, l, at, s.state, exported...)
	}
	if err != nil {
		return backup.Info{}, err
	}
	set, err := s.begin(to, exports)
	if err != nil {
		return backup.Info{}, err
	}
	for _, e := range exports {
		part, err := e.write(ctx, set)
		e.reader = nil
		if err == nil {
			err = set.EndPart(part)
		}
		if err != nil {
			return backup.Info{}, err
		}
	}
	for _, m := range s.missing {
		if err := set.Omit(m.Group, m.Reason); err != nil {
			return backup.Info{}, err
		}
	}
	return set.Close()
}

// describeGroups describes or checks the archive of each group in a store, and for each shard that should have one.
func describeGroups(ctx context.Context, from Store, check bool) (Info, error) {
	l, err := listAll(ctx, from)
	if err != nil {
		return Info{}, err
	}
	describeGroup := func(group raft.GroupID) (Info, error) {
		r, err := openReader(l, group)
		if err != nil {
			return Info{}, err
		}
		if check {
			return r.check(ctx)
		}
		return r.describe(ctx)
	}
	info, failure := describeGroup(0)
	if info.Objects == 0 {
		return info, failure
	}
	stored := l.additionalGroups()
	needed := stored
	s, err := selectGroups(ctx, l, Point{})
	if err == nil {
		needed = s.groups
	} else {
		failure = cmp.Or(failure, err)
	}
	for _, group := range slices.Compact(slices.Sorted(slices.Values(slices.Concat(stored, needed)))) {
		other, err := describeGroup(group)
		if group > shards.Group && lacksState(err) && !slices.Contains(needed, group) {
			if len(other.Ranges) == 0 {
				continue // The shard was deleted before its first full backup, or its objects are expiring.
			}
			err = nil // The cluster's newest state does not include a deleted shard.
		}
		other.Group = group
		info.Others, failure = append(info.Others, other), cmp.Or(failure, s.explain(group, err))
	}
	if check && failure == nil {
		info.Warning, failure = s.checkEnds(ctx, l)
	}
	return info, failure
}
