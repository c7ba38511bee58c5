package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/raft"
)

// printElections prints, for a group without a leader, where each server's log ends and why the server is not elected.
func printElections(answers []inspect.Answer, group raft.GroupID) error {
	if !slices.ContainsFunc(answers, func(a inspect.Answer) bool { return a.Err == nil }) {
		return nil // The status table already shows that no server answers.
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\nSERVER\tLAST TERM\tLAST ENTRY\tELECTION")
	for i := range answers {
		a := &answers[i]
		switch g, ok := a.Group(group); {
		case a.Err != nil:
			fmt.Fprintf(w, "%d\t-\t-\tdoes not answer\n", a.ID)
		case !ok:
			fmt.Fprintf(w, "%d\t-\t-\thas not opened the group\n", a.ID)
		default:
			fmt.Fprintf(w, "%d\t%d\t%d\t%s\n", a.ID, g.LastTerm, max(g.Next, 1)-1, electionNote(a, g, answers))
		}
	}
	if err := w.Flush(); err != nil {
		return err
	}
	o := inspect.LeaderSearch{Group: group, Answers: answers}
	current, _ := o.MostCurrent()
	if current == nil {
		return nil
	}
	alive, voters := o.AvailableVoters(current)
	_, err := fmt.Fprintf(stdout, "a leader needs the votes of %d of %d servers; available: %v\n", voters/2+1, voters, alive)
	return err
}

// electionNote returns a server's election state. It adds the voters that will refuse their vote because their log is
// newer, which only a comparison of the answers shows.
func electionNote(a *inspect.Answer, g client.GroupStatus, answers []inspect.Answer) string {
	if g.Fenced != "" { // A stopped replica reports no election state if it knew a leader when it stopped.
		return "starts no election: it has stopped after a failure"
	}
	text := cmp.Or(g.Election, "not reported by this version")
	var ahead []string
	for i := range answers {
		o, ok := answers[i].Group(g.Group)
		if ok && answers[i].ID != a.ID && canVote(o, &answers[i]) && hasNewerLog(o, g) {
			ahead = append(ahead, fmt.Sprint(answers[i].ID))
		}
	}
	if len(ahead) > 0 && canVote(g, a) {
		text += "; cannot get the vote of server " + strings.Join(ahead, " and ") + ", whose log is newer"
	}
	return text
}

func canVote(g client.GroupStatus, a *inspect.Answer) bool {
	return !g.LostData && g.Membership.Membership.IsVoter(a.Status.Server, a.Status.Store)
}

// hasNewerLog reports whether a's log is newer than b's. A server never votes for a candidate with an older log.
func hasNewerLog(a, b client.GroupStatus) bool {
	last := func(g client.GroupStatus) (raft.Term, raft.Index) { return g.LastTerm, g.Next }
	aTerm, aNext := last(a)
	bTerm, bNext := last(b)
	return aTerm != 0 && bTerm != 0 && (aTerm > bTerm || aTerm == bTerm && aNext > bNext)
}
