package server

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/internal/zones"
	"github.com/oarlock/oarlock/raft"
)

// ZoneLoss says what the loss of one zone would stop, if all other servers were up. A member's zone is the tag "zone" of its
// Profile. The fields are Zone, the name; Servers, the ids of its members; StoppedGroups, the ids of the groups that would
// stop, other than the catalog and shards; and StoppedShards, the number of shards that would stop.
type ZoneLoss = wire.ZoneLoss

// zoneLosses returns the effect of each zone's loss on the given groups, which are sorted by id, and on all shards.
func (s *Server) zoneLosses(groups []*group) []ZoneLoss {
	if !s.shared.profiles.Any() {
		return nil
	}
	profiles, memberships := make(map[raft.ServerID]Profile), make(map[raft.GroupID]raft.Membership)
	for _, g := range groups {
		if s.shared.catalogOwns(g.id) {
			break
		}
		if st := g.status(); !st.Removed {
			memberships[g.id] = st.Membership
			s.shared.profiles.Collect(st.Membership, profiles)
		}
	}
	return zones.Losses(profiles, memberships, s.shared.catalogCopy())
}

// zoneNotes returns a note if this server is the only member without a zone, or if its zone may be misspelled.
func (s *Server) zoneNotes() []string {
	g := s.group(raft.DefaultGroup)
	if g == nil || !s.shared.profiles.Any() {
		return nil
	}
	profiles, membership := make(map[raft.ServerID]Profile), g.status().Membership
	s.shared.profiles.Collect(membership, profiles)
	zone := s.options.Profile.Tags[wire.ZoneTag]
	if other := zones.Similar(profiles, zone); other != "" {
		return []string{fmt.Sprintf(`the zones %q and %q differ only in spaces or case, but count as two; `+
			`if they are one, correct the tag "zone", and restart that server`, min(zone, other), max(zone, other))}
	}
	if zone != "" || zones.Untagged(profiles, membership) != s.shared.Identity().Server {
		return nil
	}
	return []string{`this is the only server without a zone, so it counts as a zone of its own; give it the tag "zone", and restart it`}
}
