package zones

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// inZones returns the profiles of the servers 1, 2, 3 and so on. Each letter is a zone, and "-" is none.
func inZones(letters string) map[raft.ServerID]wire.Profile {
	profiles := make(map[raft.ServerID]wire.Profile)
	for i, zone := range letters {
		if zone != '-' {
			profiles[raft.ServerID(i+1)] = wire.Profile{Tags: map[string]string{wire.ZoneTag: string(zone)}}
		}
	}
	return profiles
}

func members(ids ...raft.ServerID) (list []raft.Member) {
	for _, id := range ids {
		list = append(list, raft.Member{ID: id})
	}
	return list
}

func TestZoneStopsTheGroupsThatNeedItsVotes(t *testing.T) {
	groups := map[raft.GroupID]raft.Membership{
		1: {Voters: members(1, 2, 3), Learners: members(4, 5)},
		2: {Voters: members(1, 3)},
		3: {Voters: members(1, 2, 3), Outgoing: members(1, 3, 4)},
		4: {Voters: members(1, 3, 5)},
		5: {},
	}
	require.Equal(t, []wire.ZoneLoss{
		{Zone: "a", Servers: []raft.ServerID{1, 2}, StoppedGroups: []raft.GroupID{1, 2, 3}},
		{Zone: "b", Servers: []raft.ServerID{3, 4}, StoppedGroups: []raft.GroupID{2, 3}},
	}, Losses(inZones("aabb-c"), groups, nil), "server 6 is not a member")
	require.Nil(t, Losses(inZones("-----"), groups, nil))
}

func TestZoneStopsAGroupIfOnlyWitnessesRemain(t *testing.T) {
	profiles := inZones("abc")
	for _, id := range []raft.ServerID{2, 3} {
		profiles[id] = wire.Profile{Tags: profiles[id].Tags, Mark: wire.MarkWitness}
	}
	losses := Losses(profiles, map[raft.GroupID]raft.Membership{1: {Voters: members(1, 2, 3)}}, nil)
	require.Equal(t, []raft.GroupID{1}, losses[0].StoppedGroups)
	require.Empty(t, losses[1].StoppedGroups)
}

func TestMemberIsUntaggedOnlyIfAllOthersHaveAZone(t *testing.T) {
	for letters, want := range map[string]raft.ServerID{"aab": 0, "a-b": 2, "aa-": 3, "a--": 0, "---": 0} {
		require.Equal(t, want, Untagged(inZones(letters), raft.Membership{Voters: members(1, 2), Learners: members(3)}), letters)
	}
	require.Zero(t, Untagged(inZones("-a"), raft.Membership{Voters: members(1)}))
}

func TestZonesAreSimilarIfOnlySpacesOrCaseDiffer(t *testing.T) {
	for zone, want := range map[string]string{"ü": "", "u": "", "": "", "Ü": "ü", "ü ": "ü", "\u00a0Ü": "ü"} {
		require.Equal(t, want, Similar(inZones("-aü"), zone), "%q", zone)
	}
}
