package main

import (
	"cmp"
	"fmt"
	"os"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/raft"
)

// aboutStatusJSON describes statusView.
const aboutStatusJSON = "--json prints an object with the list \"servers\". Each server has:\n\n" +
	"  id, address   the server's id and client address, from CONFIG\n" +
	"  error         why the server does not answer; empty if it does\n" +
	"  store         the id of the store that the server runs on\n" +
	"  stopping      true: the server is shutting down\n" +
	"  version       the server's oarlock version; empty if the server is too old to report it\n" +
	"  groups        the server's Raft groups: one, unless your application opens more\n\n" +
	"Each group has:\n\n" +
	"  group, role, term, leader, first, next, commit, applied\n" +
	"                the columns of the table; leader is 0 if the server knows of no leader\n" +
	"  bootstrapped  false: the server is waiting for other initial members, or to be added\n" +
	"  removed       true: the server is no longer a member\n" +
	"  stopped       why the server's replica has stopped after a failure; empty if it is running\n" +
	"  notes         the messages in the NOTE column, as human-readable text\n" +
	"  last_term     the term of the last log entry (index next - 1); absent if the log is empty\n" +
	"  election      if there is no leader: which servers voted for this one, or why it does not start an election"

// statusView is what `oarlock status` prints. Its JSON is a promise to scripts (docs/operations.md): names stay and
// keep their meaning.
type statusView struct {
	Servers []serverView `json:"servers"`
}

// serverView is one member of the file.
type serverView struct {
	ID      raft.ServerID `json:"id"`
	Address string        `json:"address"` // for clients
	Error   string        `json:"error"`   // why it does not answer; empty: it does
	Store   string        `json:"store"`
	// Stopping says that it was told to stop.
	Stopping bool        `json:"stopping"`
	Version  string      `json:"version"` // empty: it is too old to say
	Groups   []groupView `json:"groups"`
}

// groupView is a server's replica of one group.
type groupView struct {
	Group   raft.GroupID  `json:"group"`
	Role    string        `json:"role"`
	Term    raft.Term     `json:"term"`
	Leader  raft.ServerID `json:"leader"` // 0: it knows none
	First   raft.Index    `json:"first"`
	Next    raft.Index    `json:"next"`
	Commit  raft.Index    `json:"commit"`
	Applied raft.Index    `json:"applied"`
	Born    bool          `json:"bootstrapped"`
	Removed bool          `json:"removed"`
	Stopped string        `json:"stopped"` // why; empty: it runs
	Notes   []string      `json:"notes"`   // what is wrong, and what to do
	// LastTerm is the term of the entry before Next. Both this and Election are absent if the server does not tell them.
	LastTerm raft.Term `json:"last_term,omitempty"`
	Election string    `json:"election,omitempty"`
}

func viewStatus(answers []askedMember, disputed map[replicaKey][]string) statusView {
	view := statusView{Servers: []serverView{}}
	for _, a := range answers {
		s := serverView{ID: a.id, Address: a.address, Groups: []groupView{}}
		if a.err != nil {
			s.Error = a.err.Error()
			view.Servers = append(view.Servers, s)
			continue
		}
		s.Stopping, s.Version = a.status.Stopping, a.status.Version
		if !a.status.Store.IsZero() { // servers of old versions do not say
			s.Store = a.status.Store.String()
		}
		for i, g := range a.status.Groups {
			notes := append(append([]string{}, note(g)...), disputed[replicaKey{a.id, g.Group}]...)
			if i == 0 { // they are the server's
				notes = append(notes, a.status.Troubles...)
			}
			s.Groups = append(s.Groups, groupView{
				Group: g.Group, Role: g.Role, Term: g.Term, Leader: g.Leader, First: g.First, Next: g.Next, Commit: g.Commit, Applied: g.Applied,
				Born: g.Born, Removed: g.Removed, Stopped: g.Fenced, Notes: notes,
				LastTerm: g.LastTerm, Election: g.Election,
			})
		}
		view.Servers = append(view.Servers, s)
	}
	return view
}

// led reports whether a server knows a leader.
func (v statusView) led() bool {
	for _, s := range v.Servers {
		for _, g := range s.Groups {
			if g.Leader != 0 {
				return true
			}
		}
	}
	return false
}

func (v statusView) print() error {
	w := tabwriter.NewWriter(os.Stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SERVER\tADDRESS\tGROUP\tROLE\tTERM\tLEADER\tFIRST\tNEXT\tCOMMIT\tAPPLIED\tVERSION\tNOTE")
	for _, s := range v.Servers {
		if s.Error != "" {
			fmt.Fprintf(w, "%d\t%s\t-\t-\t-\t-\t-\t-\t-\t-\t-\t%s\n", s.ID, s.Address, s.Error)
		}
		for _, g := range s.Groups {
			fmt.Fprintf(w, "%d\t%s\t%d\t%s\t%d\t%d\t%d\t%d\t%d\t%d\t%s\t%s\n",
				s.ID, s.Address, g.Group, g.Role, g.Term, g.Leader, g.First, g.Next, g.Commit, g.Applied, cmp.Or(s.Version, "-"), strings.Join(g.Notes, "; "))
		}
	}
	return w.Flush()
}
