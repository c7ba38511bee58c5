package catalog

import "slices"

// FollowVoters is the element of Register.Kinds by which a server asks for shards that follow the voters
// (design/shards.md#zones). Like a Hint, it cannot be the name of a kind.
const FollowVoters = "!shards_follow_voters"

// MainZone returns the zone in which each shard should have its majority, or "". That is the zone with a majority of the
// voters, if a majority of the voters have registered FollowVoters, and the servers that are not draining name two zones.
// Requiring a majority keeps one old settings file from switching the zone.
func (s *State) MainZone() string {
	votes, voters, following := make(map[string]int), 0, 0
	var named []string
	for i := range s.Servers {
		server := &s.Servers[i]
		if server.Zone != "" && !server.Draining && !slices.Contains(named, server.Zone) {
			named = append(named, server.Zone)
		}
		if server.Voter {
			voters++
			votes[server.Zone]++
		}
		if server.Voter && slices.Contains(server.Kinds, FollowVoters) {
			following++
		}
	}
	at := slices.IndexFunc(named, func(zone string) bool { return 2*votes[zone] > voters })
	if at < 0 || len(named) != 2 || 2*following <= voters {
		return ""
	}
	return named[at]
}
