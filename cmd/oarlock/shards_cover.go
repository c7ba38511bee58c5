package main

import (
	"context"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// chooseShard resolves `--group SET/NUMBER`.
func (g *adminCall) chooseShard() (err error) {
	if g.flags.group.shard == "" {
		return nil
	}
	if g.group, err = g.findShardGroup(g.flags.group.shard); err != nil {
		return err
	}
	c, err := newAdminClient(g.conf, g.group)
	if err != nil {
		return err
	}
	old := g.client
	g.flags.group.id, g.client = g.group, c
	return old.Close()
}

// hasCatalog reports whether the cluster has a catalog, as far as the servers that answer know.
func (g *adminCall) hasCatalog() bool {
	return slices.ContainsFunc(searchLeader(g.conf, raft.DefaultGroup).answers, func(a memberAnswer) bool {
		first, _ := a.group(raft.DefaultGroup)
		return first.Upgrade.Catalog
	})
}

// refuseShardChange fails if the user has chosen a group whose members the catalog decides.
func (g *adminCall) refuseShardChange() error {
	switch {
	case g.group < catalog.Group || !g.hasCatalog():
		return nil
	case g.group == catalog.Group:
		return fmt.Errorf("group %d is the catalog, which has the members of group 1; leave out --group", g.group)
	}
	return fmt.Errorf("group %d is a shard, and the catalog would undo the change; use `oarlock group move %s %d FROM TO`",
		g.group, g.conf.Path(), g.group)
}

// shardsByGroup has a cluster's shards. It is nil if the cluster has no catalog.
type shardsByGroup map[raft.GroupID]client.ShardInfo

// withShards corrects the groups that the servers have reported with the catalog's. The servers miss a shard whose
// replicas are all down, and may still have one that was deleted.
func (g *adminCall) withShards(ctx context.Context, reported []raft.GroupID) (groups []raft.GroupID, shards shardsByGroup, err error) {
	if !slices.Contains(reported, catalog.Group) || !g.hasCatalog() {
		return reported, nil, nil
	}
	sets, err := g.client.ListShards(ctx)
	if err != nil {
		return nil, nil, fmt.Errorf("cannot list the shards: %w", err)
	}
	groups, shards = slices.DeleteFunc(slices.Clone(reported), func(id raft.GroupID) bool { return id > catalog.Group }), shardsByGroup{}
	for _, set := range sets {
		for _, s := range set.Shards {
			if s.Group == 0 {
				return nil, nil, fmt.Errorf("the shard %s is in the state %s, and would be missed; try again later", s, s.State)
			}
			groups, shards[s.Group] = append(groups, s.Group), s
		}
	}
	slices.Sort(groups)
	return groups, shards, nil
}

// name returns how messages name a group.
func (s shardsByGroup) name(group raft.GroupID) string {
	if shard, ok := s[group]; ok {
		return fmt.Sprintf("group %d (%s)", group, shard)
	} else if s != nil && group == catalog.Group {
		return fmt.Sprintf("group %d (the catalog)", group)
	}
	return fmt.Sprintf("group %d", group)
}

// tally counts equal lines, and keeps the order in which they first appear.
type tally struct {
	lines  []string
	counts map[string]int
}

func (t *tally) add(line string) {
	if t.counts == nil {
		t.counts = make(map[string]int)
	}
	if t.counts[line]++; t.counts[line] == 1 {
		t.lines = append(t.lines, line)
	}
}

// printShards prints each line once, as a statement about a number of shards.
func (t *tally) printShards() {
	for _, line := range t.lines {
		fmt.Fprintf(stdout, "%d shards of %s\n", t.counts[line], line)
	}
}
