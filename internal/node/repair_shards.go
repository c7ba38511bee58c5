package node

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/system/progress"
	"github.com/oarlock/oarlock/raft"
)

// A repair asks each shard for permission, as it does any other group. But it does not replace the store in the shards.
// Once the default group has the new store, the catalog replaces the store in its own group and in the shards.

// loadCatalog returns the cluster's catalog, or nil if there is none. It also returns nil, without sending a request,
// if groups contains neither the catalog's group nor a shard.
func loadCatalog(ctx context.Context, c *client.Client, groups []raft.GroupID) (*catalog.State, error) {
	if !slices.ContainsFunc(groups, func(id raft.GroupID) bool { return id >= catalog.Group }) {
		return nil, nil
	}
	ctx, cancel := progress.WithTimeout(ctx, repairRequestTimeout)
	defer cancel()
	if _, hasCatalog, err := c.ApplicationGroups(ctx); err != nil || !hasCatalog {
		return nil, err
	}
	state, err := catalog.Load(ctx, c.Group(catalog.Group))
	if err != nil {
		return nil, fmt.Errorf("reading the catalog of shards: %w", err)
	}
	return state, nil
}

// groupsThatNeed returns groups, with its shards replaced by the active shards that the catalog lists for the store.
// The store's own list may be out of date, because shards move. Without a catalog, groups is returned unchanged.
func groupsThatNeed(ctx context.Context, c *client.Client, groups []raft.GroupID, store catalog.Store) ([]raft.GroupID, error) {
	state, err := loadCatalog(ctx, c, groups)
	if state == nil {
		return groups, err
	}
	needed := slices.DeleteFunc(slices.Clone(groups), func(id raft.GroupID) bool { return id > catalog.Group })
	for _, r := range state.Groups {
		if r.Phase == catalog.Active && slices.Contains(r.Holders, store) {
			needed = append(needed, r.ID)
		}
	}
	return needed, nil
}

// releaseShards deletes the storage that the old store's shards kept outside the data directory. It returns the recorded
// groups other than the catalog and the shards; the caller must replace the store in those.
func (s *Server) releaseShards(ctx context.Context, c *client.Client, r raft.Repair) (own []raft.GroupID, hasCatalog bool, err error) {
	dir := s.spec.Self.Dir
	groups, err := dir.RecordedGroups()
	if err != nil {
		return nil, false, err
	}
	state, err := loadCatalog(ctx, c, groups)
	if state == nil {
		return groups, false, err
	}
	at, _ := slices.BinarySearch(groups, catalog.Group)
	limited, cancel := context.WithTimeout(ctx, repairRequestTimeout)
	defer cancel()
	members, err := c.Members(limited)
	if _, begun := members.Membership.Find(r.Server, r.New); err != nil || begun {
		return groups[:at], true, err // Delete nothing: an earlier run has cleaned up, and the new store may have shards.
	}
	old := catalog.Store{Server: r.Server, ID: r.Old}
	for _, record := range state.Groups {
		if slices.Contains(record.Holders, old) && record.Phase != catalog.Retired {
			err = errors.Join(err, s.shards.DropStorage(record.Info()))
		}
	}
	for _, id := range groups[at:] {
		if id != catalog.Group {
			err = errors.Join(err, dir.ForgetGroup(id))
		}
	}
	return groups[:at], true, err
}

// shardsReplaced returns nil once neither the catalog's group nor a shard has the old store as a member.
func shardsReplaced(ctx context.Context, c *client.Client, r raft.Repair) error {
	ctx, cancel := context.WithTimeout(ctx, repairRequestTimeout)
	defer cancel()
	at, err := c.Group(catalog.Group).Members(ctx)
	if err != nil {
		return err
	}
	if _, listed := at.Membership.Find(r.Server, r.Old); listed {
		return errors.New("the catalog's group still lists the old store")
	}
	state, err := catalog.Load(ctx, c.Group(catalog.Group))
	if err != nil {
		return err
	}
	left := 0
	for _, record := range state.Groups {
		if record.Phase == catalog.Active && slices.Contains(record.Members, catalog.Store{Server: r.Server, ID: r.Old}) {
			left++
		}
	}
	if left > 0 {
		return fmt.Errorf("%d shards still list the old store", left)
	}
	return nil
}
