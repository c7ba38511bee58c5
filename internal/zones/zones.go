// Package zones works out what the loss of a zone would stop (design/shards.md#zones). It does no I/O.
package zones

import (
	"maps"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Losses returns what the loss of each zone would stop if all other servers were up, sorted by zone. It returns nil if no
// member has a zone. groups must not include the catalog and its shards. state is nil in a cluster without a catalog.
func Losses(profiles map[raft.ServerID]wire.Profile, groups map[raft.GroupID]raft.Membership, state *catalog.State) (losses []wire.ZoneLoss) {
	servers := serversByZone(profiles, groups)
	for _, zone := range slices.Sorted(maps.Keys(servers)) {
		lost := servers[zone]
		loss := wire.ZoneLoss{Zone: zone, Servers: lost, StoppedGroups: []raft.GroupID{}, StoppedShards: stoppedShards(state, lost)}
		for id, m := range groups {
			if stops(m.Voters, lost, profiles) || stops(m.Outgoing, lost, profiles) {
				loss.StoppedGroups = append(loss.StoppedGroups, id)
			}
		}
		slices.Sort(loss.StoppedGroups)
		losses = append(losses, loss)
	}
	return losses
}

// serversByZone returns the sorted ids of the members in each zone.
func serversByZone(profiles map[raft.ServerID]wire.Profile, groups map[raft.GroupID]raft.Membership) map[string][]raft.ServerID {
	servers := make(map[string][]raft.ServerID)
	for _, membership := range groups {
		for _, m := range membership.Members() {
			zone := profiles[m.ID].Tags[wire.ZoneTag]
			if at, found := slices.BinarySearch(servers[zone], m.ID); zone != "" && !found {
				servers[zone] = slices.Insert(servers[zone], at, m.ID)
			}
		}
	}
	return servers
}

// stops reports whether the voters that remain are no majority, or are all witnesses.
func stops(voters []raft.Member, lost []raft.ServerID, profiles map[raft.ServerID]wire.Profile) bool {
	left, executes := 0, false
	for _, m := range voters {
		if !slices.Contains(lost, m.ID) {
			left++
			executes = executes || profiles[m.ID].Mark != wire.MarkWitness
		}
	}
	return len(voters) > 0 && (2*left <= len(voters) || !executes)
}

func stoppedShards(state *catalog.State, lost []raft.ServerID) (stopped int) {
	if state == nil {
		return 0
	}
	for _, r := range state.Groups {
		gone := 0
		for _, m := range r.Members {
			if slices.Contains(lost, m.Server) {
				gone++
			}
		}
		if r.Phase == catalog.Active && gone > 0 && 2*gone >= len(r.Members) {
			stopped++
		}
	}
	return stopped
}

// Untagged returns the only member of a group that has no zone, or 0. A group of one server has no such member.
func Untagged(profiles map[raft.ServerID]wire.Profile, group raft.Membership) (only raft.ServerID) {
	tagged := false
	for _, m := range group.Members() {
		switch {
		case profiles[m.ID].Tags[wire.ZoneTag] != "":
			tagged = true
		case only != 0 && only != m.ID:
			return 0
		default:
			only = m.ID
		}
	}
	if !tagged {
		return 0
	}
	return only
}

// Similar returns the first zone whose name differs from zone only in spaces or case, or "".
func Similar(profiles map[raft.ServerID]wire.Profile, zone string) string {
	withoutSpaces := func(name string) string { return strings.Join(strings.Fields(name), "") }
	for _, id := range slices.Sorted(maps.Keys(profiles)) {
		other := profiles[id].Tags[wire.ZoneTag]
		if other != zone && strings.EqualFold(withoutSpaces(other), withoutSpaces(zone)) {
			return other
		}
	}
	return ""
}
