package backup

import (
	"errors"
	"io"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// ShardSet describes a shard set at the time of a backup.
type ShardSet struct {
	ID       raft.GroupID   `msgpack:"id"` // distinguishes shard sets that have used the same name
	Name     string         `msgpack:"name"`
	Kind     string         `msgpack:"kind"`
	Replicas int            `msgpack:"replicas"`
	Groups   []raft.GroupID `msgpack:"groups"` // each shard's group; shards that were still being created are not backed up
}

// ShardSet returns the shard set with a name, or nil.
func (i Info) ShardSet(name string) *ShardSet {
	if at := slices.IndexFunc(i.Shards, func(s ShardSet) bool { return s.Name == name }); at >= 0 {
		return &i.Shards[at]
	}
	return nil
}

// BelongsToCatalog reports whether a group of the backup is the catalog or a shard.
func (i Info) BelongsToCatalog(group raft.GroupID) bool {
	return i.Catalog && group >= wire.CatalogGroup
}

// NewShardedSetWriter is like NewSetWriter, for a cluster that has a catalog of shards. The catalog must be the first
// part, and must have exactly the given sets.
func NewShardedSetWriter(to io.Writer, cluster raft.ClusterID, groups []raft.GroupID, shards []ShardSet) (*SetWriter, error) {
	return newSetWriter(to, cluster, groups, setHead{Catalog: true, Shards: shards})
}

// ShardsDeleted records that a shard set was deleted during the backup. Its remaining groups need not be written.
func (w *SetWriter) ShardsDeleted(name string) error {
	if slices.Contains(w.list.Deleted, name) {
		return nil
	}
	w.list.Deleted = append(w.list.Deleted, name)
	return w.ledger.deleteShards(name)
}

// HasCatalog reports whether the input is the backup of a cluster with a catalog. The catalog is then the first part.
func (s *SetReader) HasCatalog() bool { return s.ledger.catalog }

func (l *setLedger) deleteShards(name string) error {
	set := Info{Shards: l.shards}.ShardSet(name)
	if set == nil {
		return errors.New("a deleted shard set is not in the set's head")
	}
	for _, group := range set.Groups {
		l.deleted[group] = true
	}
	l.deletedSets = append(l.deletedSets, name)
	l.shards = slices.DeleteFunc(slices.Clone(l.shards), func(s ShardSet) bool { return s.Name == name })
	return nil
}

// successors maps each shard's group id in old to the same shard's group id in i, or to 0 if its shard set was deleted.
// Both backups must be of the same catalog.
func (i Info) successors(old Info) map[raft.GroupID]raft.GroupID {
	next := make(map[raft.GroupID]raft.GroupID)
	for _, oldSet := range old.Shards {
		set := i.ShardSet(oldSet.Name)
		for shard, group := range oldSet.Groups {
			if set != nil && set.ID == oldSet.ID && shard < len(set.Groups) {
				next[group] = set.Groups[shard]
			} else if i.Catalog {
				next[group] = 0
			}
		}
	}
	return next
}

// catalogSearch finds the record of a catalog in the default group's state and log. A nil search ignores its input.
type catalogSearch struct {
	head []byte           // the start of the state, which has the group's rules
	mark wire.CatalogMark // from the latest entry that has changed the rules
}

func (c *catalogSearch) addState(piece []byte) {
	if c != nil {
		c.head = append(c.head, piece[:min(len(piece), wire.AppliedBytesMax-len(c.head))]...)
	}
}

func (c *catalogSearch) addBlock(b raft.Block) {
	if c == nil || b.Kind() != raft.KindUpgrade {
		return
	}
	for body := range b.Entries() {
		if rules, _, err := wire.DecodeUpgrade(body); err == nil { // The server that executes an invalid entry reports it.
			c.mark = rules.Catalog
		}
	}
}

// found reports whether the cluster has a catalog. A cluster that was restored without one keeps the old cluster's mark.
func (c *catalogSearch) found(cluster raft.ClusterID) bool {
	mark := c.mark
	if mark.IsZero() {
		mark = wire.SnapshotRules(c.head).Catalog
	}
	return mark.Active && mark.Cluster == cluster
}
