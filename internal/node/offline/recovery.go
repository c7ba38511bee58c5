package offline

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// RecoveryOptions configures OpenRecovery.
type RecoveryOptions struct {
	// Group limits the recovery to one group. 0 recovers all groups.
	Group raft.GroupID
	// Use names a server whose copy the operator accepts, even if writes are lost. With a single group, that copy is always
	// used. With several groups, it is only a fallback for groups without a usable copy, because the newest copies may be
	// on different servers.
	Use raft.ServerID
	// Partial leaves out the groups that have no usable copy.
	Partial bool
	// Cluster is the cluster's id according to the operator. It is used only if every identity file is damaged.
	Cluster raft.ClusterID
	Open    Opener
}

// Recovery writes one backup from the data directories of a cluster that has lost its majority.
type Recovery struct {
	Cluster raft.ClusterID
	// Stores are the directories that could be opened. There is at least one.
	Stores []*Stopped
	// Unreadable describes the directories that could not be opened, and Skipped those that do not have the group.
	Unreadable, Skipped []string
	// Choices has the source of each group, in ascending order of the groups. There is at least one.
	Choices []Choice
	// Catalog is the recovered catalog of shards, or nil if the recovery does not include a catalog.
	Catalog *catalog.State

	options      RecoveryOptions
	useOverrides bool // only the copy of the server in options.Use may be chosen
}

// OpenRecovery opens the directories and chooses the source of each group. The caller must close the result.
func OpenRecovery(dirs []string, o RecoveryOptions) (*Recovery, error) {
	r := &Recovery{options: o}
	err := r.openStores(dirs)
	if err == nil {
		err = r.chooseSources()
	}
	if err != nil {
		return nil, errors.Join(err, r.Close())
	}
	return r, nil
}

// Close closes the directories.
func (r *Recovery) Close() (err error) {
	for _, s := range r.Stores {
		err = errors.Join(err, s.Close())
	}
	return err
}

func (r *Recovery) openStores(dirs []string) error {
	for _, dir := range dirs {
		switch s, err := r.options.Open(dir, cmp.Or(r.options.Group, raft.DefaultGroup)); {
		case errors.Is(err, persistentlog.ErrInUse):
			return fmt.Errorf("%w; nothing was changed", err)
		case errors.Is(err, server.ErrNoGroup): // Skip a server that does not host the group: it has none of its writes.
			r.Skipped = append(r.Skipped, err.Error())
		case err != nil:
			r.Unreadable = append(r.Unreadable, err.Error())
		default:
			s.addForgottenGroups()
			r.Stores = append(r.Stores, s)
		}
	}
	if err := r.identify(); err != nil {
		return err
	}
	if len(r.Stores) == 0 {
		return fmt.Errorf("none of the directories can be read: %s", strings.Join(slices.Concat(r.Unreadable, r.Skipped), "; "))
	}
	r.Cluster = r.Stores[0].Cluster
	return cmp.Or(refuseSeveralClusters(r.Stores...), refuseSeveralHistories(r.Stores))
}

func refuseSeveralClusters(stores ...*Stopped) error {
	for _, s := range stores {
		if first := stores[0]; s.Cluster != first.Cluster {
			return fmt.Errorf("%s belongs to cluster %s, but %s belongs to cluster %s: all directories must belong to the same cluster",
				first.Dir, first.Cluster, s.Dir, s.Cluster)
		}
	}
	return nil
}

// refuseSeveralHistories fails if the stores were created or restored separately. The newest log would then not contain
// the acknowledged writes of the others.
func refuseSeveralHistories(copies []*Stopped) error {
	var first *Stopped
	for _, s := range copies {
		if s.History == "" {
			continue
		}
		if first = cmp.Or(first, s); s.History != first.History {
			return fmt.Errorf("%s and %s have different histories, because they were created or restored separately under the "+
				"same cluster id; nothing was written: recover each history from its own directories", first.Dir, s.Dir)
		}
	}
	return nil
}

// IsSet reports whether the recovery covers several groups, and therefore writes a backup set.
func (r *Recovery) IsSet() bool { return len(r.Choices) > 1 }

// IsShard reports whether the recovery covers only one shard. Its backup cannot create a second cluster, so the old
// cluster may keep running. Call it after CheckLosses.
func (r *Recovery) IsShard() bool {
	return r.options.Group > catalog.Group && r.Choices[0].Source.hasCatalog()
}

// IsAbandoned reports whether the recovery covers only one directory, whose log contradicted its leader's. The cluster has
// continued without those writes, so it may keep running.
func (r *Recovery) IsAbandoned() bool {
	s := r.Stores[0]
	return len(r.Stores) == 1 && slices.ContainsFunc(s.Groups, func(group raft.GroupID) bool {
		return errors.Is(contradiction.Check(s.snapshots, group, s.Store), contradiction.ErrFound)
	})
}

// Members returns every server that any copy lists as a member, sorted by id. Only ID and Address are set, and a server
// appears once for each of its addresses.
func (r *Recovery) Members() (members []raft.Member) {
	for _, c := range r.Choices {
		copies := c.Copies
		if !r.IsSet() { // Include the stores without entries, which may list a server that the others do not.
			copies = r.Stores
		}
		if c.Source != nil { // Its own directory may lack the last change of members.
			copies = append(slices.Clip(copies), c.Source)
		}
		for _, s := range copies {
			for _, m := range s.Members {
				if m := (raft.Member{ID: m.ID, Address: m.Address}); !slices.Contains(members, m) {
					members = append(members, m)
				}
			}
		}
	}
	slices.SortStableFunc(members, func(a, b raft.Member) int { return cmp.Compare(a.ID, b.ID) })
	return members
}

// Absent returns the members whose directories the recovery does not have, in ascending order.
func (r *Recovery) Absent() (absent []raft.ServerID) {
	for _, m := range r.Members() {
		if ofServer(r.Stores, m.ID) == nil {
			absent = append(absent, m.ID)
		}
	}
	return slices.Compact(absent)
}

// Damage describes the damaged places that the recovery has found.
func (r *Recovery) Damage() (places []string) {
	for _, s := range r.Stores {
		places = append(places, s.damage...)
	}
	for _, c := range r.Choices {
		for _, s := range c.Copies {
			places = append(places, s.damage...)
		}
	}
	slices.Sort(places)
	return slices.Compact(places)
}

// CheckSources runs the checks that apply even to a dry run. With several groups, a group without a usable copy is not an
// error here, because Partial can leave it out.
func (r *Recovery) CheckSources() error {
	switch use, first := r.options.Use, r.Choices[0]; {
	case use != 0 && ofServer(r.Stores, use) == nil:
		return fmt.Errorf("none of the directories belongs to server %d", use)
	case r.IsSet():
	case use == 0 && !slices.ContainsFunc(r.Stores, func(s *Stopped) bool { return !s.Lost }):
		return errors.New("every store lacks data that its server had acknowledged; to use one anyway, give its server's id with --use" +
			describeNewest(first.Copies))
	case first.Source == nil && first.Best != nil && first.Best.NeedsSnapshot && len(first.Best.rescued()) == 0:
		return fmt.Errorf("nothing was written: server %d has no snapshot: %s", first.Best.Server, apply.SnapshotAdvice)
	}
	return nil
}

func describeNewest(copies []*Stopped) string {
	s := bestOf(copies)
	if s == nil {
		return ""
	}
	return fmt.Sprintf(" (--use %d takes the newest log, which ends with entry %d)", s.Server, s.Last)
}

// CheckLosses fails if the backup would lose data that the operator has not agreed to lose. If it succeeds, the first
// group has a source.
func (r *Recovery) CheckLosses() error {
	switch first, missing := r.Choices[0], r.Planned().Missing; {
	case len(r.Unreadable) > 0 && r.options.Use == 0:
		return r.unreadableError()
	case first.Source == nil:
		return r.noSourceError(first)
	case len(missing) > 0 && !r.options.Partial:
		return fmt.Errorf("%w: there is no usable copy of %s; nothing was written: pass more directories, "+
			"or accept a server's copy with --use ID", backup.ErrMissing, backup.DescribeMissing(missing))
	}
	for _, c := range r.Choices {
		if c.needsUse && c.Source != nil {
			return fmt.Errorf("nothing was written: group %d: %s; pass more directories, or accept that with --use %d",
				c.Group, c.Doubt, c.Source.Server)
		}
	}
	return nil
}

func (r *Recovery) unreadableError() error {
	lack, accept := "the others lack", "and leave them out"
	if best := r.Choices[0].Best; best != nil && !r.IsSet() {
		lack, accept = fmt.Sprintf("server %d lacks", best.Server), fmt.Sprintf("with --use %d", best.Server)
	}
	return fmt.Errorf("nothing was written: %d of the directories cannot be read, and may contain acknowledged writes that "+
		"%s; make those directories readable, or accept losing those writes %s", len(r.Unreadable), lack, accept)
}

func (r *Recovery) noSourceError(first Choice) error {
	switch best := first.Best; {
	case r.IsSet():
		return errors.New("nothing was written: a new cluster needs group 1, which has no usable copy; accept a server's copy " +
			"with --use ID, or recover another group with --group N")
	case best != nil && best.Quarantined && r.options.Use == 0:
		return fmt.Errorf("nothing was written: server %d has the newest log, but its state differed from the majority's; "+
			"accept that state with --use %d, or give another server's id and lose the newer entries", best.Server, best.Server)
	}
	return fmt.Errorf("nothing was written: there is no usable copy (%s); pass more directories, or accept a server's copy "+
		"with --use ID", first.Note)
}

// CheckStopped fails if a server of the cluster answers, because that server may have newer writes.
func (r *Recovery) CheckStopped(ctx context.Context) error {
	var names []string
	for _, m := range runningMembers(ctx, r.Cluster, r.Members()) {
		names = append(names, fmt.Sprintf("server %d at %s", m.ID, m.Address))
	}
	if len(names) == 0 {
		return nil
	}
	return fmt.Errorf("servers of the cluster are still running: %s; nothing was written. If the cluster has a "+
		"leader, use `oarlock backup`. Otherwise stop these servers, and pass their data directories too", strings.Join(names, ", "))
}

// Planned describes what Backup will write: the missing groups, and the fields that backup.CheckReplace uses.
func (r *Recovery) Planned() (info backup.Info) {
	if r.Catalog != nil {
		info.Catalog, info.Shards = true, r.Catalog.BackupSets()
	}
	for _, c := range r.Choices {
		if c.Source == nil {
			info.Missing = append(info.Missing, backup.Missing{Group: c.Group, Reason: c.Note})
		} else {
			info.Parts = append(info.Parts, backup.Info{Cluster: r.Cluster, Snapshot: raft.SnapshotMeta{Group: c.Group}, Last: c.Source.Last})
		}
	}
	if !r.IsSet() && len(info.Parts) == 1 {
		return info.Parts[0]
	}
	return info
}

// Backup writes a backup from the chosen copy of each group. Call it after CheckLosses.
func (r *Recovery) Backup(to io.Writer) (_ backup.Info, err error) {
	if !r.IsSet() {
		return r.Choices[0].log.backup(to)
	}
	choices, groups := r.Choices, make([]raft.GroupID, len(r.Choices))
	for i, c := range choices {
		groups[i] = c.Group
	}
	var set *backup.SetWriter
	if at := slices.Index(groups, catalog.Group); r.Catalog != nil {
		choices = slices.Concat(choices[at:at+1], choices[:at], choices[at+1:]) // The format needs the catalog first.
		set, err = backup.NewShardedSetWriter(to, r.Cluster, groups, r.Catalog.BackupSets())
	} else {
		set, err = backup.NewSetWriter(to, r.Cluster, groups)
	}
	if err != nil {
		return backup.Info{}, err
	}
	for _, c := range choices {
		var part backup.Info
		if c.Source == nil {
			err = set.Omit(c.Group, c.Note)
		} else if part, err = c.log.backup(set); err == nil {
			err = set.EndPart(part)
		}
		if err != nil {
			return backup.Info{}, fmt.Errorf("group %d: %w", c.Group, err)
		}
	}
	return set.Close()
}
