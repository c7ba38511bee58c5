package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"text/tabwriter"
	"time"

	"github.com/oarlock/oarlock/backup"
)

// countGroups says how many groups a backup set holds.
func countGroups(info backup.Info) string {
	if len(info.Missing) > 0 {
		return fmt.Sprintf("%d of %d groups", len(info.Parts), len(info.Parts)+len(info.Missing))
	}
	return fmt.Sprintf("%d groups", len(info.Parts))
}

// oldestMoment returns the time up to which every group of a set has all acknowledged writes.
func oldestMoment(info backup.Info) time.Time {
	return slices.MinFunc(info.Parts, func(a, b backup.Info) int { return a.Taken.Compare(b.Taken) }).Taken
}

func printMissing(to io.Writer, missing []backup.Missing) {
	for _, m := range missing {
		fmt.Fprintf(to, "group %d is missing: %s\n", m.Group, m.Reason)
	}
}

func withPartialAdvice(err error) error {
	if errors.Is(err, backup.ErrMissing) {
		return fmt.Errorf("%w; to continue without such groups, add --partial", err)
	}
	return err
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
		fmt.Fprintf(w, "verified\t%s, all checksums match\n", formatBytes(info.Bytes))
	}
	fmt.Fprintln(w, "\nGROUP\tTAKEN\tSERVER\tENTRIES\tSTATE\tAPPLICATION")
	for _, part := range info.Parts {
		entries, application := fmt.Sprint(part.Last), "-"
		if part.Last > part.Snapshot.Index {
			entries = fmt.Sprintf("%d to %d", part.Snapshot.Index, part.Last)
		}
		if part.Application != "" {
			application = describeApplication(part.Application, part.Version)
		}
		fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%s\t%s\n",
			part.Snapshot.Group, part.Taken.Format(time.RFC3339), part.Server, entries, formatBytes(part.Snapshot.Size), application)
	}
	printMissing(w, info.Missing)
	return w.Flush()
}
