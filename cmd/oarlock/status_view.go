package main

import (
	"cmp"
	"fmt"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// statusJSONHelp is the help text for the fields of statusView.
const statusJSONHelp = "--json prints an object with the list \"servers\". Each server has:\n\n" +
	"  id, address   the server's id and client address, from CONFIG\n" +
	"  name, tags    what the server has announced, also if it is down; absent if there is nothing\n" +
	"  mark          \"spare\" or \"witness\", also if the server is down; absent if the server has no mark\n" +
	"  error         why the server does not answer; empty if it does\n" +
	"  store         the id of the store that the server runs on\n" +
	"  stopping      true: the server is shutting down\n" +
	"  version       the server's oarlock version\n" +
	"  groups        the server's Raft groups: one, unless your application opens more\n" +
	"  unopened      the ids of groups that the server has stored or is a member of, but has not opened;\n" +
	"                absent if there are none\n" +
	"  notes         the server's problems if it has no open group; otherwise they are in its first group\n\n" +
	"Each group has:\n\n" +
	"  group, role, term, leader, first, next, commit, applied\n" +
	"                the columns of the table; leader is 0 if the server knows of no leader; role is\n" +
	"                leader, follower, pre-candidate, candidate or stopped\n" +
	"  bootstrapped  false: the server is waiting for other initial members, or to be added\n" +
	"  removed       true: the server is no longer a member\n" +
	"  timers        true: the state machine has a timer that has not fired yet; otherwise absent\n" +
	"  timers_now    the cluster time in nanoseconds, on a leader that has such a timer; otherwise absent\n" +
	"  stopped       why the server's replica has stopped after a failure; empty if it is running\n" +
	"  notes         the messages in the NOTE column, as human-readable text\n" +
	"  upgrade       held, version, blockers, level, level_blockers and so on, as in `oarlock upgrade status --json`\n" +
	"  quarantined   true: the server's state differs from the majority's; otherwise absent\n" +
	"  witness       true: the server executes nothing, and applied equals commit; otherwise absent\n" +
	"  backed_up     the last entry of the newest reported backup; absent if there is none\n" +
	"  archive_lag_max\n" +
	"                the age of last_backup, in nanoseconds, at which the archive counts as behind; absent\n" +
	"                unless an archiver has made that backup\n" +
	"  archived      true: an archiver has reported a backup at some time; otherwise absent\n" +
	"  raised_timeout\n" +
	"                the maximum election timeout in nanoseconds, if slow disks or links have raised it\n" +
	"  spares, spares_ready\n" +
	"                on the leader of group 1: how many members are marked as spares, and how many of them\n" +
	"                could take a vote now; absent if there are none\n" +
	"  commands_held true: the restored group refuses commands until it has more voters; otherwise absent\n" +
	"  rejects_commands true: this leader rejects every command; otherwise absent\n" +
	"  store_deleted true: the server's files were deleted while it runs; otherwise absent\n" +
	"  last_backup   the time of the last good backup, in UTC; absent if there is none\n" +
	"  last_term     the term of the last log entry (index next - 1); absent if the log is empty\n" +
	"  election      if there is no leader: which servers voted for this one, or why it does not start an election"

// statusView is the output of `oarlock status`. Scripts rely on the JSON names, so they must keep their meaning.
type statusView struct {
	Servers []serverView    `json:"servers"`
	Shards  *inspect.Shards `json:"shards,omitempty"` // the status of the shards; nil if the cluster has no catalog

	Zones []client.ZoneLoss `json:"zones,omitempty"`
}

// serverView is the status of one member in the configuration file.
type serverView struct {
	ID      raft.ServerID `json:"id"`
	Address string        `json:"address"` // the client address
	Error   string        `json:"error"`   // why the server does not answer; empty if it does
	Store   string        `json:"store"`
	client.Profile
	// Stopping is true while the server shuts down.
	Stopping bool        `json:"stopping"`
	Version  string      `json:"version"`
	Groups   []groupView `json:"groups"`
	// Unopened lists the groups that the server should run, but has not opened.
	Unopened []raft.GroupID `json:"unopened,omitempty"`
	// Notes holds the server's problems only if Groups is empty. Otherwise they go in the notes of the first group, where
	// scripts expect them.
	Notes []string `json:"notes,omitempty"`
}

// groupView is the status of a server's replica of one group.
type groupView struct {
	Group   raft.GroupID  `json:"group"`
	Role    string        `json:"role"`
	Term    raft.Term     `json:"term"`
	Leader  raft.ServerID `json:"leader"` // 0 if the server knows no leader
	First   raft.Index    `json:"first"`
	Next    raft.Index    `json:"next"`
	Commit  raft.Index    `json:"commit"`
	Applied raft.Index    `json:"applied"`
	Born    bool          `json:"bootstrapped"`
	Removed bool          `json:"removed"`
	Stopped string        `json:"stopped"` // why the replica has stopped; empty if it runs
	Notes   []string      `json:"notes"`   // what is wrong, and what to do
	// LastTerm is the term of the last log entry.
	LastTerm raft.Term `json:"last_term,omitempty"`
	Election string    `json:"election,omitempty"`
	// Upgrade is the group's upgrade status. It is nil if the server is waiting for a snapshot.
	Upgrade     *upgradeView `json:"upgrade,omitempty"`
	Quarantined bool         `json:"quarantined,omitempty"`
	LastBackup  time.Time    `json:"last_backup,omitzero"`
	wire.GroupDetails

	troubled bool
}

func newStatusView(answers []inspect.Answer, conflicts map[inspect.ReplicaKey][]string) statusView {
	view := statusView{Servers: []serverView{}}
	memberOf := inspect.GroupsByMember(answers)
	for _, a := range answers {
		s := serverView{ID: a.ID, Address: a.Address, Profile: profileOf(a, answers), Groups: []groupView{}}
		if a.Err != nil {
			s.Error = a.Err.Error()
			view.Servers = append(view.Servers, s)
			continue
		}
		s.Stopping, s.Version = a.Status.Stopping, a.Status.Version
		if !a.Status.Store.IsZero() { // A server that waits to join has no store yet.
			s.Store = a.Status.Store.String()
		}
		s.Unopened = inspect.UnopenedGroups(a.Status, memberOf[a.ID])
		if len(a.Status.Groups) == 0 {
			s.Notes = a.Status.Troubles
		}
		for i, g := range a.Status.Groups {
			notes := append(replicaNotes(g), conflicts[inspect.ReplicaKey{Server: a.ID, Group: g.Group}]...)
			if a.Waiting { // The server joins by itself. Its problems say whom it waits for.
				notes = []string{"has no store yet"}
			}
			if i == 0 { // The server's own problems are shown once, with its first group.
				notes = append(notes, a.Status.Troubles...)
			}
			if g.Fenced != "" {
				g.Role = "stopped"
			}
			s.Groups = append(s.Groups, groupView{
				Group: g.Group, Role: g.Role, Term: g.Term, Leader: g.Leader, First: g.First, Next: g.Next, Commit: g.Commit, Applied: g.Applied,
				Born: g.Born, Removed: g.Removed, Stopped: g.Fenced, Notes: notes,
				LastTerm: g.LastTerm, Election: g.Election, Upgrade: knownUpgrade(g), Quarantined: g.Checks.Quarantined,
				LastBackup: g.LastBackup, GroupDetails: g.GroupDetails,
				troubled: len(inspect.ReplicaHealth(g).Problems())+len(conflicts[inspect.ReplicaKey{Server: a.ID, Group: g.Group}])+len(g.Checks.Differences) > 0 ||
					g.Checks.Quarantined || g.ApplyHung,
			})
		}
		view.Servers = append(view.Servers, s)
	}
	return view
}

// tableCell puts a text on one line. The error of a state machine can contain a stack trace with line breaks and tabs.
func tableCell(text string) string { return strings.Join(strings.Fields(text), " ") }

func (v statusView) print() error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SERVER\tADDRESS\tGROUP\tROLE\tTERM\tLEADER\tFIRST\tNEXT\tCOMMIT\tAPPLIED\tVERSION\tNOTE")
	for _, s := range v.Servers {
		printEmptyRow := func(group any, note string) {
			fmt.Fprintf(w, "%d\t%s\t%v\t-\t-\t-\t-\t-\t-\t-\t%s\t%s\n", s.ID, s.Address, group, cmp.Or(s.Version, "-"), tableCell(note))
		}
		if len(s.Groups) == 0 && (len(s.Unopened) == 0 || len(s.Notes) > 0) {
			printEmptyRow("-", cmp.Or(s.Error, strings.Join(s.Notes, "; ")))
		}
		for _, g := range s.Groups {
			fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%d\t%d\t%d\t%d\t%d\t%d\t%s\t%s\n",
				s.ID, s.Address, g.Group, g.Role, g.Term, g.Leader, g.First, g.Next, g.Commit, g.Applied, cmp.Or(s.Version, "-"),
				tableCell(strings.Join(g.Notes, "; ")))
		}
		for _, id := range s.Unopened {
			printEmptyRow(id, "not open: the application must open this group after every start")
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	return v.printProfiles()
}
