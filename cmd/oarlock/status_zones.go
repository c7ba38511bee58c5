package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/wire"
)

// zonesJSONHelp is the help text for the fields of client.ZoneLoss.
const zonesJSONHelp = "\n\nIf servers have the tag \"zone\", the object also has the list \"zones\", unless --group is given:\n\n" +
	"  zone, servers   the zone's name, and the ids of its servers\n" +
	"  stopped_groups  the groups that its loss would stop, if all other servers were up; shards are not listed\n" +
	"  stopped_shards  the number of shards that its loss would stop"

// printZoneLosses prints a line for each zone, below the verdict of `oarlock status`.
func printZoneLosses(to io.Writer, o inspect.Observation, losses []client.ZoneLoss) {
	condition := ""
	if slices.ContainsFunc(o.All, func(a inspect.Answer) bool { return a.Err != nil }) {
		condition = ", if all other servers were up"
	}
	for _, loss := range losses {
		servers := "servers "
		if len(loss.Servers) == 1 {
			servers = "server "
		}
		fmt.Fprintf(to, "the loss of zone %q (%s) would stop %s%s\n", loss.Zone, servers+commaList(loss.Servers), describeZoneLoss(loss, o.Shards), condition)
		if len(losses) == 2 && len(loss.StoppedGroups) == 0 && loss.StoppedShards > 0 && !o.Shards.FollowsVoters() {
			fmt.Fprintln(to, "  to keep the shards' majorities with the voters, set cluster.shards_follow_voters = true on all servers")
		}
	}
}

func describeZoneLoss(loss client.ZoneLoss, shards *inspect.Shards) string {
	var stopped []string
	if groups := loss.StoppedGroups; len(groups) == 1 {
		stopped = append(stopped, fmt.Sprintf("group %d", groups[0]))
	} else if len(groups) > 1 {
		stopped = append(stopped, "groups "+wire.NameGroups(groups))
	}
	if loss.StoppedShards > 0 {
		all := 0
		for _, set := range shards.Sets {
			all += set.Shards
		}
		stopped = append(stopped, fmt.Sprintf("%d of %d shards", loss.StoppedShards, all))
	}
	return cmp.Or(strings.Join(stopped, " and "), "nothing")
}
