package fitness

import (
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Deviates reports whether the state checks list a server's present state as deviating. A difference of results is about
// the past, and does not count.
func Deviates(server raft.ServerID, differences []wire.Difference) bool {
	return slices.ContainsFunc(differences, func(d wire.Difference) bool {
		return d.Kind != wire.DifferenceResults && slices.Contains(d.Servers, server)
	})
}

// BetweenBuilds returns the servers of each build if the builds explain a difference of states, and otherwise nil. They
// explain nothing if replicas of one build differ from each other, or did so earlier: the rollout may then be the cure.
// builds has the build that each server runs now, if it is known.
func BetweenBuilds(differences []wire.Difference, builds map[raft.ServerID]uint64) (sides [][]raft.ServerID) {
	at := slices.IndexFunc(differences, func(d wire.Difference) bool { return d.Kind == wire.DifferenceState })
	if at < 0 || !differences[at].AcrossBuilds {
		return nil
	}
	d := differences[at]
	for _, id := range slices.Concat(d.Servers, d.Others) {
		k := slices.IndexFunc(sides, func(side []raft.ServerID) bool { return builds[side[0]] == builds[id] })
		switch {
		case builds[id] == 0:
		case k < 0:
			sides = append(sides, []raft.ServerID{id})
		case slices.Contains(d.Others, id) != slices.Contains(d.Others, sides[k][0]):
			return nil
		default:
			sides[k] = append(sides[k], id)
		}
	}
	// Without Others, every server differs from equally many. Builds can cause that only if they have equally many servers.
	uneven := slices.ContainsFunc(sides, func(side []raft.ServerID) bool { return len(side) != len(sides[0]) })
	if len(sides) < 2 || len(d.Others) == 0 && uneven {
		return nil
	}
	return sides
}

// AfterReplay returns a server whose unconfirmed replay explains a difference of states, or 0. That requires a difference
// within one build while another still runs. If the other build is involved too, the rollout may be the cure.
func AfterReplay(differences []wire.Difference, builds map[raft.ServerID]uint64, unconfirmed []raft.ServerID) raft.ServerID {
	at := slices.IndexFunc(differences, func(d wire.Difference) bool { return d.Kind == wire.DifferenceState })
	if at < 0 {
		return 0
	}
	involved := slices.Concat(differences[at].Servers, differences[at].Others)
	at = slices.IndexFunc(involved, func(id raft.ServerID) bool { return slices.Contains(unconfirmed, id) })
	if at < 0 {
		return 0
	}
	suspect := involved[at]
	if slices.ContainsFunc(involved, func(id raft.ServerID) bool { return builds[id] != builds[suspect] }) {
		return 0
	}
	for _, build := range builds {
		if build != 0 && build != builds[suspect] {
			return suspect
		}
	}
	return 0
}
