package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"sync"
	"text/tabwriter"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// setsLoader returns the shard sets of an archive.
type setsLoader func() ([]backup.ShardSet, error)

// timedSetsLoader returns the shard sets that an archive has for a time.
type timedSetsLoader func(time.Time) ([]backup.ShardSet, error)

// openArchive returns an archive, and the point that the flags select. A shard's name stands for the group that it had
// at the time of --until, so that the shards of a deleted set have names too.
func (f *backupFlags) openArchive(ctx context.Context, location string) (store archive.Store, at archive.Point, load setsLoader, err error) {
	until, err := parseUntil(f.until)
	if err == nil {
		store, at, err = openPoint(location, until)
	}
	if err != nil {
		return nil, at, nil, err
	}
	load = sync.OnceValues(func() ([]backup.ShardSet, error) {
		sets, err := readArchivedSets(ctx, store, until.UntilTime)
		nameShardsOf(sets)
		return sets, err
	})
	nameShardsBy(func() []backup.ShardSet {
		limit := probeTimeout
		if deadline, ok := ctx.Deadline(); ok {
			limit = min(limit, time.Until(deadline))
		}
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), limit) // The command's error is printed after ctx ends.
		defer cancel()
		sets, _ := readArchivedSets(ctx, store, until.UntilTime) // Without a catalog, messages keep the ids.
		return sets
	})
	if f.group.shard != "" {
		sets, err := load()
		if err != nil {
			return nil, at, nil, fmt.Errorf("find the shard %s: %w; pass the id of its group instead", f.group.shard, err)
		}
		if err := f.group.findIn(sets); err != nil {
			return nil, at, nil, fmt.Errorf("%w; for a deleted set, pass --until with a time at which it existed", err)
		}
	}
	at.Group, at.Partial = f.group.id, f.partial
	return store, at, load, nil
}

func readArchivedSets(ctx context.Context, store archive.Store, at time.Time) ([]backup.ShardSet, error) {
	var file bytes.Buffer
	machine := catalog.NewMachine(func() {})
	info, err := archive.Export(ctx, store, archive.Point{Group: catalog.Group, Time: at, Partial: true}, &file)
	if err == nil {
		_, err = apply.Replay(bytes.NewReader(file.Bytes()), info.Last, machine, io.Discard)
	}
	if err != nil {
		return nil, fmt.Errorf("read the archive's catalog: %w", err)
	}
	return machine.State().BackupSets(), nil
}

// showArchive prints what each group of an archive can restore. It sums up the shards.
func (f *backupFlags) showArchive(info archive.Info, load setsLoader, loadAt timedSetsLoader, verified bool) (err error) {
	groups := append([]archive.Info{info}, info.Others...)
	for i := range groups {
		groups[i].Cluster = info.Cluster // the cluster id is unset for a group that has no archived objects
		groups[i].Warning = info.Warning
	}
	var sets []backup.ShardSet
	isCatalog := func(g archive.Info) bool { return g.Group == catalog.Group && g.Application == catalog.Application }
	at := slices.IndexFunc(groups, isCatalog)
	if at >= 0 {
		if sets, err = load(); err != nil {
			fmt.Fprintf(stderr, "warning: the names of the shards are unknown: %v\n", err)
		}
	}
	if f.group.isSet() {
		chosen := slices.IndexFunc(groups, func(g archive.Info) bool { return g.Group == f.group.id })
		if chosen < 0 {
			return fmt.Errorf("the archive does not hold group %d", f.group.id)
		}
		groups = groups[chosen : chosen+1]
	}
	switch {
	case f.json:
		return printJSON(archiveObject(groups, sets, verified))
	case at > 0 && !f.group.isSet():
		return errors.Join(printArchives(groups[:at], verified), printArchivedSets(groups[0], groups[at:], sets, loadAt))
	}
	return printArchives(groups, verified)
}

func printArchives(groups []archive.Info, verified bool) (err error) {
	for i, g := range groups {
		if i > 0 {
			fmt.Fprintln(stdout)
		}
		err = errors.Join(err, printArchive(g, verified))
	}
	return err
}

func printArchive(info archive.Info, verified bool) error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "cluster\t%s\n", info.Cluster)
	if info.Group != raft.DefaultGroup || len(info.Others) > 0 {
		fmt.Fprintf(w, "group\t%d\n", info.Group)
	}
	if info.Group > catalog.Group {
		for _, name := range namesIn(fmt.Sprintf("group %d", info.Group)) {
			fmt.Fprintf(w, "shard\t%s\n", name)
		}
	}
	if info.Application != "" {
		fmt.Fprintf(w, "application\t%s\n", describeApplication(info.Application, info.Version))
	}
	var previous archive.Range
	for i, r := range info.Ranges {
		if i > 0 {
			fmt.Fprintf(w, "gap\tnothing can be restored between entry %d%s and entry %d%s\n",
				previous.Last, timeInParentheses(previous.To), r.First, timeInParentheses(r.From))
		}
		fmt.Fprintf(w, "entries\t%d to %d: the state at any of them can be restored\n", r.First, r.Last)
		for _, p := range periodsOf(info, r) {
			fmt.Fprintf(w, "times\t%s to %s\n", formatExactTime(p.From), formatExactTime(p.To))
		}
		previous = r
	}
	if previous.Last < info.Last {
		fmt.Fprintf(w, "gap\tthe entries after %d%s cannot be restored: no full backup leads to them\n",
			previous.Last, timeInParentheses(previous.To))
	}
	if n := len(info.Fulls); n > 0 {
		newest := info.Fulls[n-1]
		fmt.Fprintf(w, "full backups\t%d, the newest at entry %d%s\n", n, newest.Index, timeInParentheses(newest.Taken))
	}
	fmt.Fprintf(w, "stored\t%s in %d objects\n", units.FormatRoundedSize(info.Bytes), info.Objects)
	for _, err := range info.Unreadable {
		fmt.Fprintf(w, "unreadable\t%v\n", err)
	}
	if info.Warning != "" {
		fmt.Fprintln(w, "warning\tthe archive may be incomplete")
	}
	if verified {
		fmt.Fprintln(w, "verified\tall checksums match")
	}
	return w.Flush()
}

// periodsOf returns the times at which the given ranges of a group can be restored.
func periodsOf(info archive.Info, ranges ...archive.Range) (periods []backup.Period) {
	for _, r := range ranges {
		for _, hole := range info.Untimed {
			if !hole.From.Before(r.From) && !hole.To.After(r.To) {
				periods, r.From = append(periods, backup.Period{From: r.From, To: hole.From}), hole.To
			}
		}
		if !r.To.IsZero() {
			periods = append(periods, backup.Period{From: r.From, To: r.To})
		}
	}
	return periods
}

// commonPeriods returns the times at which all of the groups can be restored. There must be at least one group.
func commonPeriods(groups []archive.Info) []backup.Period {
	common := periodsOf(groups[0], groups[0].Ranges...)
	for _, g := range groups[1:] {
		var both []backup.Period
		for _, a := range periodsOf(g, g.Ranges...) {
			for _, b := range common {
				if a.From.After(b.From) {
					b.From = a.From
				}
				if a.To.Before(b.To) {
					b.To = a.To
				}
				if !b.To.Before(b.From) && !slices.Contains(both, b) {
					both = append(both, b)
				}
			}
		}
		common = both
	}
	return common
}

// archiveDefect returns the worst thing that printArchive would show for a group, or "".
func archiveDefect(g archive.Info) string {
	switch n := len(g.Ranges); {
	case n == 0:
		return "nothing can be restored"
	case g.Ranges[n-1].Last < g.Last:
		return "the newest entries cannot be restored"
	case len(g.Unreadable) > 0:
		return "objects are unreadable"
	case n > 1:
		return "the archive has a gap"
	}
	return ""
}

const (
	otherGroupsRow = "(other former groups)"
	// formerSetsMax limits the search for former sets, because each read of a catalog lists the archive.
	formerSetsMax = 10
)

// findFormerSet returns the set that a group belonged to shortly before its end, and that time. It returns nil unless all
// of the set's groups are in former.
func findFormerSet(former map[raft.GroupID]archive.Info, id raft.GroupID, loadAt timedSetsLoader) (*backup.ShardSet, time.Time) {
	periods := periodsOf(former[id], former[id].Ranges...)
	if len(periods) == 0 {
		return nil, time.Time{}
	}
	isCurrent := func(g raft.GroupID) bool { return former[g].Group == 0 }
	// A group outlives its set for a moment, and longer on a busy server.
	first, end := periods[0].From.Add(time.Second), periods[len(periods)-1].To
	for _, back := range []time.Duration{time.Second, 5 * time.Second, time.Minute} {
		at := end.Add(-max(0, min(back, end.Sub(first)))).Truncate(time.Millisecond)
		sets, _ := loadAt(at) // Without that catalog, the group is listed without a name.
		if k := slices.IndexFunc(sets, func(s backup.ShardSet) bool { return slices.Contains(s.Groups, id) }); k >= 0 {
			if slices.ContainsFunc(sets[k].Groups, isCurrent) {
				break
			}
			return &sets[k], at
		}
	}
	return nil, time.Time{}
}

// printArchivedSets prints a row for the catalog, for each set and for the remaining shards, and then their defects.
// groups begins with the catalog. A restore also needs that and the first group, so their times limit those of each row.
func printArchivedSets(first archive.Info, groups []archive.Info, sets []backup.ShardSet, loadAt timedSetsLoader) error {
	left, defects := map[raft.GroupID]archive.Info{}, map[string][]raft.GroupID{}
	for _, g := range groups {
		left[g.Group] = g
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nSHARD SET\tGROUPS\tSTORED\tTIMES THAT CAN BE RESTORED")
	printRow := func(name string, end time.Time, ids ...raft.GroupID) {
		shards, size, times := []archive.Info{first, groups[0]}, int64(0), "none"
		for _, id := range ids {
			shards, size = append(shards, left[id]), size+left[id].Bytes
			if defect := archiveDefect(left[id]); defect != "" {
				defects[defect] = append(defects[defect], id)
			}
			delete(left, id)
		}
		periods := commonPeriods(shards)
		if len(periods) > 0 {
			// A restored state can be a second older than its time, so the catalog of a set's first second may lack the set.
			p := periods[len(periods)-1]
			if end.After(p.From) && end.Before(p.To) {
				p.To = end
			}
			p.From = p.From.Add(min(time.Second, p.To.Sub(p.From).Truncate(time.Millisecond)))
			times = "at least " + p.String()
		}
		if name == otherGroupsRow {
			times = "see --json"
		} else if len(periods) > 1 {
			times += fmt.Sprintf(" (the last of %d periods)", len(periods))
		}
		fmt.Fprintf(w, "%s\t%d\t%s\t%s\n", name, len(ids), units.FormatRoundedSize(size), times)
	}
	printRow("(catalog)", time.Time{}, catalog.Group)
	for _, set := range sets {
		printRow(set.Name, time.Time{}, set.Groups...)
	}
	searches, advice := 0, ""
	for _, id := range slices.Backward(slices.Sorted(maps.Keys(left))) {
		if _, isLeft := left[id]; isLeft && searches < formerSetsMax {
			searches++
			if set, at := findFormerSet(left, id, loadAt); set != nil {
				printRow(set.Name+" (former)", at, set.Groups...)
				if !slices.ContainsFunc(sets, func(s backup.ShardSet) bool { return s.ID == set.ID }) {
					advice += fmt.Sprintf("For all archived writes of the former set of %s, roll back with --shards %s --set-id %d\n",
						at.UTC().Format(time.RFC3339), set.Name, set.ID)
				}
			}
		}
	}
	if len(left) > 0 {
		printRow(otherGroupsRow, time.Time{}, slices.Sorted(maps.Keys(left))...)
	}
	for _, defect := range slices.Sorted(maps.Keys(defects)) {
		fmt.Fprintf(w, "groups %s: %s\n", wire.NameGroups(defects[defect]), defect)
	}
	fmt.Fprintf(w, "\nOther times can work too, such as those before a shard's recovery.\n%s", advice)
	fmt.Fprintln(w, "--group SET/NUMBER shows one shard, and --json shows all. --until TIME shows the sets of that time.")
	return w.Flush()
}
