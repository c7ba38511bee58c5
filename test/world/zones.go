//go:build linux

package world

import (
	"fmt"
	"slices"
)

// This file checks what `oarlock status` says about the loss of a zone, and that shards follow the voters.

func inZone(zone string, servers []*server) []*server {
	return slices.DeleteFunc(slices.Clone(servers), func(s *server) bool { return s.zone != zone })
}

// requireShardsFollowVoters requires that every shard has its majority in the zone that has the majority of the voters.
func (w *world) requireShardsFollowVoters() {
	holders, voters := w.shardServers(), w.voters()
	for _, zone := range []string{"a", "b"} {
		if 2*len(inZone(zone, voters)) <= len(voters) {
			continue
		}
		for shard, servers := range holders {
			if len(inZone(zone, servers)) < min(2, len(inZone(zone, w.cluster.servers))) {
				w.fail(rulePolicy, "a shard does not follow the voters",
					fmt.Sprintf("shard %d is on %v, and zone %s has %v", shard, servers, zone, inZone(zone, w.cluster.servers)))
			}
		}
	}
}

// zoneLoss is what the status says about one zone.
type zoneLoss struct {
	Zone          string
	StoppedGroups []int `json:"stopped_groups"`
	StoppedShards int   `json:"stopped_shards"`
}

// tryZoneLoss cuts the power in one zone. That must stop exactly what the status has said.
func (w *world) tryZoneLoss() {
	w.growTo(pick(w, 2, 4, 5, 5))
	w.checkHealth()
	w.returnVotes()
	if hasShards(w.shape) && w.followVoters {
		w.requireShardsFollowVoters()
	}
	w.settledLayout()
	zone := pick(w, w.cluster.servers...).zone
	var status struct{ Zones []zoneLoss }
	w.decode(w.must("status", w.cluster.file, "--json"), &status)
	at := slices.IndexFunc(status.Zones, func(z zoneLoss) bool { return z.Zone == zone })
	if at < 0 {
		w.fail(ruleTruth, "the status lacks a zone", fmt.Sprintf("%s: %+v", zone, status.Zones))
	}
	defer w.disturbArchive()()
	said, lost := status.Zones[at], inZone(zone, w.cluster.servers)
	w.awaitClientsKnowOthers(lost...)
	w.logf("  losing %v, of which the status says %+v", lost, said)
	w.cutPower(lost...)
	w.allow(learningTime)
	w.require(w.eventually(func() error {
		found := zoneLoss{Zone: zone}
		for i := range w.ledgers {
			switch {
			case w.service.writer.writeOnce(i, w.callMax()) == nil:
			case i < w.groups:
				found.StoppedGroups = append(found.StoppedGroups, i+1)
			default:
				found.StoppedShards++
			}
		}
		if !slices.Equal(found.StoppedGroups, said.StoppedGroups) || found.StoppedShards != said.StoppedShards {
			return fmt.Errorf("%+v, not %+v", found, said)
		}
		return nil
	}), ruleTruth, "the loss of a zone stops other groups than the status has said")
	w.start(lost...)
}
