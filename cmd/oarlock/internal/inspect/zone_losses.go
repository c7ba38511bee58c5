package inspect

import (
	"maps"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/zones"
	"github.com/oarlock/oarlock/raft"
)

// ZoneLosses returns what the loss of each zone would stop. o must cover all groups. It does not use the servers' own
// results, which cover only each server's groups. It returns nil if the catalog could not be
// read, or the servers have diverged.
func (o Observation) ZoneLosses() []client.ZoneLoss {
	if len(o.Conflicts) > 0 || o.Shards != nil && o.Shards.Failure != nil {
		return nil
	}
	profiles, groups := make(map[raft.ServerID]client.Profile), make(map[raft.GroupID]raft.Membership)
	for _, a := range o.All {
		maps.Copy(profiles, a.Status.Profiles)
	}
	for _, a := range o.All {
		if a.Err == nil { // The others may still have the profile of this server's previous start.
			profiles[a.ID] = a.Status.Profiles[a.ID]
		}
	}
	for id, at := range newestMemberships(o.All) {
		groups[id] = at.Membership
	}
	var state *catalog.State
	if o.Shards != nil {
		state = o.Shards.state
	}
	return zones.Losses(profiles, groups, state)
}

// FollowsVoters reports whether the planner keeps the majority of each shard in one zone.
func (v *Shards) FollowsVoters() bool { return v.state.MainZone() != "" }
