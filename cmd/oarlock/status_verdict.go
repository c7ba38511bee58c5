package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// printVerdict prints the judgement of the cluster on standard error, because scripts read the table. It prints nothing
// if no server has reported a group.
func printVerdict(answers []memberAnswer, shards *shardsView, electionTimeout time.Duration) {
	v := health.Judge(replicaReports(answers, electionTimeout))
	if len(v.Groups) == 0 {
		return
	}
	if shards != nil {
		v = v.WithShards(shards.counts)
	}
	fmt.Fprintln(stderr, v.Text)
	for _, note := range v.Notes {
		fmt.Fprintln(stderr, "  "+tableCell(note))
	}
}

// printLastBackups prints the newest backup time that any server knows, for each group that has one.
func printLastBackups(to io.Writer, answers []memberAnswer, now time.Time) {
	newest := make(map[raft.GroupID]time.Time)
	for _, a := range answers {
		for _, g := range a.status.Groups {
			if !g.LastBackup.Before(newest[g.Group]) {
				newest[g.Group] = g.LastBackup
			}
		}
	}
	groups := slices.Sorted(maps.Keys(newest))
	if len(groups) > health.GroupsListedMax { // The oldest backup stands for all.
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

// printSettingNotes prints each note once. The NOTE column is not the place, because scripts take its texts for problems.
func printSettingNotes(to io.Writer, answers []memberAnswer) {
	servers := make(map[string][]raft.ServerID)
	for _, a := range answers {
		for _, note := range a.status.Notes {
			servers[note] = append(servers[note], a.id)
		}
	}
	for _, note := range slices.Sorted(maps.Keys(servers)) {
		fmt.Fprintf(to, "note for servers %v: %s\n", servers[note], tableCell(note))
	}
}

// statelessGroups returns the groups in which every replica that has answered waits for a snapshot. Such a group may
// have a leader.
func statelessGroups(answers []memberAnswer) (groups []raft.GroupID) {
	hasState := make(map[raft.GroupID]bool)
	for _, a := range answers {
		for _, g := range a.status.Groups {
			hasState[g.Group] = hasState[g.Group] || g.NoSnapshot == ""
		}
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(hasState)), func(id raft.GroupID) bool { return hasState[id] })
}

// replicaReports translates the answers into the reports that package health judges.
func replicaReports(answers []memberAnswer, electionTimeout time.Duration) (reports []wire.ReplicaReport) {
	memberOf := groupsByMember(answers)
	for _, a := range answers {
		if a.err != nil {
			continue
		}
		for _, g := range a.status.Groups {
			reports = append(reports, replicaReport(a.status, g, electionTimeout))
		}
		for _, id := range unopenedGroups(a.status, memberOf[a.id]) {
			reports = append(reports, wire.ReplicaReport{Group: id, Server: a.status.Server, Store: a.status.Store, NotOpen: true})
		}
	}
	return reports
}

func replicaReport(s client.Status, g client.GroupStatus, electionTimeout time.Duration) wire.ReplicaReport {
	r := wire.ReplicaReport{
		Group: g.Group, Server: s.Server, Store: s.Store, Membership: g.Membership, Term: uint64(g.Term), Leader: uint64(g.Leader),
		Stopped: g.Fenced != "", LostData: g.LostData, StorageHung: g.StorageHung, DiskFull: g.DiskFull, ApplyHung: g.ApplyHung,
		NoSnapshot: g.NoSnapshot != "", Quarantined: g.Checks.Quarantined || g.Checks.Replacing,
	}
	for _, p := range g.Progress {
		r.Followers = append(r.Followers, wire.FollowerReport{
			Server: uint64(p.ID), Store: p.Store, Silent: p.Silent >= electionTimeout, Fetching: p.State == raft.ProgressSnapshot.String(),
		})
	}
	return r
}
