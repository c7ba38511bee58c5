package node

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// All groups of a server share its store, so a repair needs the permission of each, and replaces the store in each.

// recordStoredGroups returns all groups in the log, including those that the program does not open. It also records
// them in the data directory, so that a repair finds them even if the log is unreadable.
func (s *Spec) recordStoredGroups(log persistentlog.PersistentLog) ([]raft.GroupID, error) {
	groups, err := log.Groups()
	if err != nil {
		return nil, err
	}
	return groups, s.Self.Dir.RecordGroups(groups...)
}

// groupsToRepair returns the additional groups that may need the damaged store: those recorded in the data directory,
// and those in which other servers list the store. Asking the servers is not enough, because it misses a group that
// only this server hosts, or whose other servers are down.
func (s *Spec) groupsToRepair(ctx context.Context, stores []raft.StoreID) ([]raft.GroupID, error) {
	dir := s.Self.Dir
	groups, err := dir.RecordedGroups()
	if err != nil {
		return nil, err
	}
	if several, err := dir.HasSeveralGroups(); err != nil {
		return nil, err
	} else if _, listed := os.Stat(dir.Path(datadir.HostedName)); several && listed != nil {
		return nil, fmt.Errorf("the store in %s has several groups, but an earlier version has not listed them, and its log "+
			"does not name them; confirm that every group has a majority without this server, then "+replaceByHandAdvice, dir)
	}
	for _, status := range s.probeOthers(ctx) {
		for _, g := range status.Groups {
			m, ok := g.Membership.Membership.Member(s.Self.ID)
			if ok && g.Group != raft.DefaultGroup && slices.Contains(stores, m.Store) {
				groups = append(groups, g.Group)
			}
		}
	}
	slices.Sort(groups)
	return slices.Compact(groups), nil
}

// forEachGroup calls do with a client of each group, and returns the errors in the order of the groups.
func forEachGroup(c *client.Client, groups []raft.GroupID, do func(raft.GroupID, *client.Client) error) []error {
	failures := make([]error, len(groups))
	admin.ForEachGroup(groups, func(i int, group raft.GroupID) {
		own, err := c.ForGroup(group)
		if err == nil {
			err = errors.Join(do(group, own), own.Close())
		}
		failures[i] = err
	})
	return failures
}

// failedGroups returns the groups that have an error, and an error that describes them.
func failedGroups(groups []raft.GroupID, failures []error) (failed []raft.GroupID, err error) {
	for i, failure := range failures {
		if failure == nil {
			continue
		}
		failed = append(failed, groups[i])
		if err == nil {
			err = fmt.Errorf("group %d: %w", groups[i], failure)
		}
	}
	if len(failed) > 1 {
		err = fmt.Errorf("%w (and %d more groups, such as group %d)", err, len(failed)-1, failed[1])
	}
	return failed, err
}

// askGroupsPermission returns nil if each group has a majority without the store r.Old, or does not have it as a member.
func askGroupsPermission(ctx context.Context, c *client.Client, groups []raft.GroupID, r raft.Repair) error {
	groups, err := groupsThatNeed(ctx, c, groups, catalog.Store{Server: r.Server, ID: r.Old})
	if err != nil {
		return err
	}
	_, err = failedGroups(groups, forEachGroup(c, groups, func(_ raft.GroupID, c *client.Client) error {
		own := r
		if err := askRepairPermission(ctx, c, &own, []raft.StoreID{r.Old}); !errors.Is(err, ErrUnknownStore) {
			return err
		}
		return nil // The group's leader has confirmed a membership without this store.
	}))
	return err
}
