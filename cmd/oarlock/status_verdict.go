package main

import (
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"slices"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/system/errno"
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

// printLastBackups prints the newest backup time that any server knows, for each group that has one. With several groups
// or shards, the cluster's last good backup follows: that of the worst group.
func printLastBackups(to io.Writer, answers []inspect.Answer, shards *inspect.Shards, now time.Time) {
	newest := make(map[raft.GroupID]time.Time)
	for _, a := range answers {
		for _, g := range a.Status.Groups {
			if !g.LastBackup.Before(newest[g.Group]) {
				newest[g.Group] = g.LastBackup
			}
		}
	}
	var all []inspect.Backup
	_, hasDefault := newest[raft.DefaultGroup]
	onlyDefault := hasDefault && len(newest) == 1
	for _, group := range slices.Sorted(maps.Keys(newest)) {
		b := inspect.Backup{Of: fmt.Sprintf("group %d", group), Time: newest[group]}
		all = append(all, b)
		if !onlyDefault && !b.Time.IsZero() && len(newest) <= health.GroupsListedMax {
			fmt.Fprintf(to, "last good backup of %s: %s\n", b.Of, describeBackupTime(b.Time, now))
		}
	}
	if shards != nil && shards.Failure != nil {
		all = append(all, inspect.Backup{Of: "the shards"})
	} else if shards != nil {
		all = append(all, shards.Backups...)
	}
	if len(all) == 0 {
		return
	}
	switch worst := slices.MinFunc(all, func(a, b inspect.Backup) int { return a.Time.Compare(b.Time) }); {
	case !slices.ContainsFunc(all, func(b inspect.Backup) bool { return !b.Time.IsZero() }):
		fmt.Fprintln(to, "no backup or archive of this cluster is known")
	case worst.Unseen:
		fmt.Fprintf(to, "the last good backup is unknown: no server of %s was asked\n", worst.Of)
	case worst.Time.IsZero():
		fmt.Fprintf(to, "the cluster has no complete backup: none is known for %s\n", worst.Of)
	case len(all) > 1:
		fmt.Fprintf(to, "last good backup: %s\n  %s has the oldest backup\n", describeBackupTime(worst.Time, now), worst.Of)
	case onlyDefault:
		fmt.Fprintf(to, "last good backup: %s\n", describeBackupTime(worst.Time, now))
	}
}

func describeBackupTime(at, now time.Time) string {
	age, when := now.Sub(at).Round(time.Second), "ago"
	if age < 0 {
		age, when = -age, "in the future; check the clocks"
	}
	return fmt.Sprintf("%s, %s %s", at.UTC().Format(time.RFC3339), units.FormatDuration(age), when)
}

// printServerNotes prints each of Status.Notes once, with the servers that report it. These notes stay out of the
// NOTE column, because scripts treat any text there as a problem.
func printServerNotes(to io.Writer, answers []inspect.Answer) {
	servers := make(map[string][]raft.ServerID)
	groups, leaderless := inspect.LeaderlessGroups(answers)
	for _, a := range answers {
		notes := slices.Concat(clockNotes(a.ClockAhead), a.Status.Notes, dialNotes(a, len(leaderless) == len(groups)))
		for _, note := range notes {
			servers[note] = append(servers[note], a.ID)
		}
	}
	for _, note := range slices.Sorted(maps.Keys(servers)) {
		fmt.Fprintf(to, "note for servers %v: %s\n", servers[note], tableCell(note))
	}
}

// printRestoreReports prints each of Status.RestoreReports once, with the servers that report it.
func printRestoreReports(to io.Writer, answers []inspect.Answer) {
	servers := make(map[string][]raft.ServerID)
	var reports []string // A server's order is kept, because it names the restore before what that has dropped.
	for _, a := range answers {
		for _, report := range a.Status.RestoreReports {
			if servers[report] == nil {
				reports = append(reports, report)
			}
			servers[report] = append(servers[report], a.ID)
		}
	}
	for _, report := range reports {
		fmt.Fprintf(to, "note for servers %v: %s\n", servers[report], tableCell(report))
	}
}

// dialNotes explains why a server with a host name may not have answered. A refused connection usually means that the
// server is stopped, so it gets a note only if no group has a leader. Otherwise the server's peers know more.
func dialNotes(a inspect.Answer, noLeader bool) []string {
	if lookup, ok := errors.AsType[*net.DNSError](a.Err); ok && lookup.IsTimeout {
		return []string{"the lookup of the host name timed out; check the name servers of this machine, or raise --timeout"}
	}
	failed, ok := errors.AsType[*net.OpError](a.Err)
	if !ok || !noLeader || !errno.Is(failed, syscall.ECONNREFUSED) {
		return nil
	}
	if at, ok := failed.Addr.(*net.TCPAddr); !ok || at.IP.IsLoopback() || at.String() == a.Address {
		return nil
	}
	return []string{"if the server runs, its own machine may resolve its host name to a loopback address; " +
		"its log shows where it listens, and the setting listen changes that"}
}

// clockNotes reports a clock that is off by half a second or more. Two clocks without a note thus differ by less than
// the accuracy of a restore to a time.
func clockNotes(ahead time.Duration) []string {
	by, direction := ahead.Abs().Round(time.Second), "ahead of"
	if by == 0 {
		return nil
	}
	if ahead < 0 {
		direction = "behind"
	}
	return []string{fmt.Sprintf("the clock is %s %s this machine's; synchronize the clocks, because the times of backups depend on them",
		units.FormatDuration(by), direction)}
}
