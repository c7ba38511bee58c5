package monitor

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// releaseView describes a release or a hold that is the same in some groups.
type releaseView struct {
	Of    string // such as "group 1" or "shard users/0 and 7 more"
	Lines []string
	New   []raft.ServerID // the servers that have the new program
	// OfOthers is true if the release concerns other groups than the default one. The page then names the groups.
	OfOthers bool

	groups int
}

// releasesMax limits the releases in a response. Shards on different servers wait for different ones.
const releasesMax = 5

// describeReleases returns what the leaders report about releases. shards is nil without a catalog.
func describeReleases(reports []wire.ReplicaReport, shards *health.ShardVerdict) (views []releaseView) {
	reports = slices.DeleteFunc(slices.Clone(reports), func(r wire.ReplicaReport) bool { return r.Release == nil })
	slices.SortStableFunc(reports, func(a, b wire.ReplicaReport) int { return cmp.Compare(a.Group, b.Group) })
	for _, r := range slices.CompactFunc(reports, func(a, b wire.ReplicaReport) bool { return a.Group == b.Group }) {
		of := fmt.Sprintf("group %d", r.Group)
		if shards != nil && r.Group >= catalog.Group {
			record := shards.Catalog.Record(r.Group)
			if record == nil || len(r.Release.New) == 0 { // A shard shares the hold of group 1.
				continue
			}
			of = "shard " + shardName(record)
		}
		lines := describeRelease(r.Release)
		if at := slices.IndexFunc(views, func(v releaseView) bool { return slices.Equal(v.Lines, lines) }); at >= 0 {
			views[at].groups++
			views[at].OfOthers = true
		} else if len(views) < releasesMax {
			views = append(views, releaseView{of, lines, r.Release.New, r.Group != raft.DefaultGroup, 1})
		}
	}
	for i, v := range views {
		if v.groups > 1 {
			views[i].Of += fmt.Sprintf(" and %d more", v.groups-1)
		}
	}
	return views
}

func describeRelease(r *wire.ReleaseReport) (lines []string) {
	add := func(format string, args ...any) { lines = append(lines, sentence(fmt.Sprintf(format, args...))) }
	switch {
	case len(r.New) > 0 && len(r.Old) > 0:
		add("the new program runs on %s; %s did not report it", nameServers(r.New), nameServers(r.Old))
	case len(r.New) > 0:
		add("the new program runs on every server")
	}
	for _, b := range r.Blockers {
		add("the activation waits for server %d: %s", b.Server, cmp.Or(b.Reason, "`oarlock upgrade status` says why"))
	}
	if len(r.LevelBlockers) > 0 {
		add("level %d waits for %s: `oarlock upgrade status` says why", r.NextLevel, nameServers(r.LevelBlockers))
	}
	switch isReady := len(r.New) > 0 && len(r.Old)+len(r.Blockers) == 0; {
	case r.Held && isReady:
		add("only the hold is left: `oarlock upgrade release` activates the release")
	case r.Held:
		add("upgrades are held until `oarlock upgrade release`")
	}
	for _, line := range r.Summary {
		add("the activation will %s", line)
	}
	return lines
}

func nameServers(ids []raft.ServerID) string {
	ids = slices.Compact(slices.Sorted(slices.Values(ids)))
	if len(ids) == 1 {
		return fmt.Sprintf("server %d", ids[0])
	}
	return "servers " + strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ", ")
}
