package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

// printVerdict prints a summary of the cluster's health. It uses standard error, because scripts parse the table on
// standard output. It prints nothing if no server has reported a group.
func printVerdict(answers []inspect.Answer, shards *inspect.Shards, electionTimeout time.Duration) {
	v := inspect.Judge(answers, shards, electionTimeout)
	if len(v.Groups) == 0 {
		return
	}
	fmt.Fprintln(stderr, v.Text)
	for _, note := range v.Notes {
		fmt.Fprintln(stderr, "  "+tableCell(note))
	}
}

// printLastBackups prints the newest backup time that any server knows, for each group that has one.
func printLastBackups(to io.Writer, answers []inspect.Answer, now time.Time) {
	newest := make(map[raft.GroupID]time.Time)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			if !g.LastBackup.Before(newest[g.Group]) {
				newest[g.Group] = g.LastBackup
			}
		}
	}
	groups := slices.Sorted(maps.Keys(newest))
	if len(groups) > health.GroupsListedMax { // With too many groups to list, show only the group with the oldest backup.
		groups = []raft.GroupID{slices.MinFunc(groups, func(a, b raft.GroupID) int { return newest[a].Compare(newest[b]) })}
	}
	for _, group := range groups {
		at, of := newest[group], ""
		if len(newest) > 1 || group != raft.DefaultGroup {
			of = fmt.Sprintf(" of group %d", group)
		}
		if !at.IsZero() {
			age := max(now.Sub(at), 0).Round(time.Second)
			fmt.Fprintf(to, "last good backup%s: %s, %s ago\n", of, at.UTC().Format(time.RFC3339), units.FormatDuration(age))
		}
	}
}

// printServerNotes prints each of Status.Notes once, with the servers that report it. These notes stay out of the
// NOTE column, because scripts treat any text there as a problem.
func printServerNotes(to io.Writer, answers []inspect.Answer) {
	servers := make(map[string][]raft.ServerID)
	for _, a := range answers {
		for _, note := range a.Status.Notes {
			servers[note] = append(servers[note], a.ID)
		}
	}
	for _, note := range slices.Sorted(maps.Keys(servers)) {
		fmt.Fprintf(to, "note for servers %v: %s\n", servers[note], tableCell(note))
	}
}
