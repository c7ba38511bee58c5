package main

import (
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
)

// state returns the state under which printTotals counts a replica.
func (g groupView) state(self raft.ServerID) health.State {
	return health.Replica{Leader: g.Leader, Removed: g.Removed, Failure: g.Stopped}.State(self, g.troubled)
}

// shortened returns a copy of v with only each server's first group and a limited number of groups that need attention.
func (v statusView) shortened() statusView {
	v.Servers = slices.Clone(v.Servers)
	for i := range v.Servers {
		s := &v.Servers[i]
		var kept []groupView
		for k, g := range s.Groups {
			if k == 0 || len(kept) <= groupsPrintedMax && g.state(s.ID).NeedsAttention() {
				kept = append(kept, g)
			}
		}
		s.Groups, s.Unopened = kept, s.Unopened[:min(len(s.Unopened), groupsPrintedMax)]
	}
	return v
}

// printTotals prints how many replicas of each server are in each state.
func (v statusView) printTotals() error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprint(w, "\nSERVER\tGROUPS")
	for _, state := range health.States {
		fmt.Fprintf(w, "\t%s", strings.ToUpper(string(state)))
	}
	fmt.Fprintln(w, "\tNOT_OPEN")
	for _, s := range v.Servers {
		if s.Error != "" {
			continue
		}
		totals := make(map[health.State]int)
		for _, g := range s.Groups {
			totals[g.state(s.ID)]++
		}
		fmt.Fprintf(w, "%d\t%d", s.ID, len(s.Groups)+len(s.Unopened))
		for _, state := range health.States {
			fmt.Fprintf(w, "\t%d", totals[state])
		}
		fmt.Fprintf(w, "\t%d\n", len(s.Unopened))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	fmt.Fprintf(stderr, "the first table has each server's first group, and up to %d that need attention; --all shows every group\n", groupsPrintedMax)
	return nil
}
