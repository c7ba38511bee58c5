package inspect

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/node/shardhost"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// zone has the voters of the default group in one zone, and the learners there that could vote.
type zone struct {
	name             string // empty for a server without the tag, which is a zone of its own
	voters, learners []raft.ServerID
}

func byVoters(a, b *zone) int { return cmp.Compare(len(a.voters), len(b.voters)) }

// largestZone returns the zone with the most voters, and the number of all voters.
func largestZone(zones []*zone) (largest *zone, voters int) {
	for _, z := range zones {
		voters += len(z.voters)
	}
	return slices.MaxFunc(zones, byVoters), voters
}

// ZoneNote names a zone without which the default group has no majority, and the commands that change that. It is empty
// if there is no such zone, or no other zone.
func (c Cluster) ZoneNote(o Observation) string {
	zones := c.zonesOf(o)
	if len(zones) < 2 {
		return ""
	}
	largest, voters := largestZone(zones)
	if largest.name == "" || 2*len(largest.voters) < voters {
		return ""
	}
	note := fmt.Sprintf("the loss of one zone can stop the cluster: zone %q has %d of the %d voters", largest.name, len(largest.voters), voters)
	if len(zones) == 2 {
		return note + "; add a server in a third zone"
	}
	return note + "; to spread them, run:\n  " + strings.Join(spreadVoters(zones, c.Config.Path()), "\n  ")
}

// zonesOf returns the zones as the default group's leader knows them, or nil if it has not answered.
func (c Cluster) zonesOf(o Observation) (zones []*zone) {
	at := slices.IndexFunc(o.All, func(a Answer) bool { return a.isLeader(raft.DefaultGroup) })
	if at < 0 {
		return nil
	}
	leader := o.All[at].Status
	g, _ := FindGroup(leader, raft.DefaultGroup)
	zoneOf := func(id raft.ServerID) *zone {
		name := leader.Profiles[id].Tags[shardhost.ZoneTag]
		if i := slices.IndexFunc(zones, func(z *zone) bool { return z.name == name }); i >= 0 && name != "" {
			return zones[i]
		}
		zones = append(zones, &zone{name: name})
		return zones[len(zones)-1]
	}
	for _, m := range g.Membership.Membership.Voters {
		z := zoneOf(m.ID)
		z.voters = append(z.voters, m.ID)
	}
	for _, p := range g.Progress {
		learns := slices.ContainsFunc(g.Membership.Membership.Learners, func(m raft.Member) bool { return m.ID == p.ID && m.Store == p.Store })
		drains := o.Shards != nil && slices.ContainsFunc(o.Shards.Servers, func(s health.ServerShards) bool { return s.ID == p.ID && s.Draining })
		if learns && !drains && p.Silent < max(c.Config.Timing.ElectionTimeoutMax, g.RaisedTimeout) {
			z := zoneOf(p.ID)
			z.learners = append(z.learners, p.ID)
		}
	}
	return zones
}

// spreadVoters changes three or more zones until none has half of the voters, and returns the command for each change.
func spreadVoters(zones []*zone, file string) (commands []string) {
	_, before := largestZone(zones)
	for {
		largest, voters := largestZone(zones)
		if 2*len(largest.voters) < voters {
			return commands
		}
		slices.SortStableFunc(zones, byVoters)
		at := slices.IndexFunc(zones, func(z *zone) bool {
			return len(z.learners) > 0 && (len(z.voters) == 0 || voters <= before && len(z.voters) < len(largest.voters))
		})
		if at >= 0 {
			z := zones[at]
			commands = append(commands, fmt.Sprintf("oarlock member promote %s %d", shell.Word(file), z.learners[0]))
			z.voters, z.learners = slices.Insert(z.voters, 0, z.learners[0]), z.learners[1:]
		} else {
			last := len(largest.voters) - 1
			commands = append(commands, fmt.Sprintf("oarlock member demote %s %d", shell.Word(file), largest.voters[last]))
			largest.voters, largest.learners = largest.voters[:last], nil
		}
	}
}
