package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

// countGroups says how many groups a backup set holds.
func countGroups(info backup.Info) string {
	if slices.ContainsFunc(info.Missing, func(m backup.Missing) bool { return m.Set != "" }) {
		info.Missing = nil // Print no total: the number of groups in a missing shard set is unknown.
	}
	if len(info.Missing) > 0 {
		return fmt.Sprintf("%d of %d groups", len(info.Parts), len(info.Parts)+len(info.Missing))
	}
	return fmt.Sprintf("%d groups", len(info.Parts))
}

// oldestMoment returns the earliest backup time among the groups of a backup set. The set contains every write
// acknowledged before that time.
func oldestMoment(info backup.Info) time.Time {
	return slices.MinFunc(info.Parts, func(a, b backup.Info) int { return a.Taken.Compare(b.Taken) }).Taken
}

func printMissing(to io.Writer, missing []backup.Missing) {
	for _, m := range missing {
		fmt.Fprintf(to, "group %d is missing: %s\n", m.Group, m.Reason)
	}
}

func withPartialAdvice(err error) error {
	var late *backup.TimeError
	switch {
	case errors.Is(err, archive.ErrEndsEarly):
		return fmt.Errorf("%w, with --partial", err)
	case !errors.Is(err, backup.ErrMissing):
		return err
	case errors.As(err, &late) && late.After.IsZero() && !late.Before.IsZero():
		return fmt.Errorf("%w; the group may only have been idle: if an archiver runs, try again later; otherwise choose an "+
			"earlier time, or leave out --until to get every archived write; --partial would omit the group", err)
	}
	return fmt.Errorf("%w; to continue without such groups, add --partial", err)
}

// isRegular reports whether a path names a file that can be read at any offset, unlike a pipe.
func isRegular(path string) bool {
	stat, err := os.Stat(path)
	return err == nil && stat.Mode().IsRegular()
}

// printBackupSet is printBackup for several groups.
func printBackupSet(info backup.Info, whole bool) error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "cluster\t%s\n", info.Cluster)
	fmt.Fprintf(w, "holds\t%s, each as of its own moment\n", countGroups(info))
	if whole {
		fmt.Fprintf(w, "verified\t%s, all checksums match\n", units.FormatRoundedSize(info.Bytes))
	}
	fmt.Fprintln(w, "\nGROUP\tTAKEN\tSERVER\tENTRIES\tSTATE\tAPPLICATION")
	for _, part := range info.Parts {
		if info.BelongsToCatalog(part.Snapshot.Group) {
			continue
		}
		entries, application := fmt.Sprint(part.Last), "-"
		if part.Last > part.Snapshot.Index {
			entries = fmt.Sprintf("%d to %d", part.Snapshot.Index, part.Last)
		}
		if part.Application != "" {
			application = describeApplication(part.Application, part.Version)
		}
		fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%s\t%s\n",
			part.Snapshot.Group, part.Taken.Format(time.RFC3339), part.Server, entries, units.FormatRoundedSize(part.Snapshot.Size), application)
	}
	printBackupShards(w, info)
	printMissing(w, info.Missing)
	return w.Flush()
}

func printBackupShards(w io.Writer, info backup.Info) {
	if len(info.Shards) > 0 {
		fmt.Fprintln(w, "\nSHARD SET\tKIND\tSHARDS\tOLDEST\tSTATE\tAPPLICATION")
	}
	for _, set := range info.Shards {
		parts, oldest, application, size := partsOf(info, set), "-", "-", int64(0)
		for _, part := range parts {
			size += part.Snapshot.Size
			if part.Application != "" {
				application = describeApplication(part.Application, part.Version)
			}
		}
		if len(parts) > 0 {
			oldest = oldestMoment(backup.Info{Parts: parts}).Format(time.RFC3339)
		}
		fmt.Fprintf(w, "%s\t%s\t%d of %d\t%s\t%s\t%s\n", quoteKey([]byte(set.Name)), quoteKey([]byte(set.Kind)), len(parts), len(set.Groups),
			oldest, units.FormatRoundedSize(size), application)
	}
}

// partsOf returns the parts of a backup that belong to the groups of a shard set.
func partsOf(info backup.Info, set backup.ShardSet) (parts []backup.Info) {
	for _, group := range set.Groups {
		byGroup := func(part backup.Info, id raft.GroupID) int { return cmp.Compare(part.Snapshot.Group, id) }
		if at, found := slices.BinarySearchFunc(info.Parts, group, byGroup); found {
			parts = append(parts, info.Parts[at])
		}
	}
	return parts
}
