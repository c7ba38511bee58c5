package main

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
)

// profileOf returns a server's name and tags. If the server does not answer, they come from the other servers.
func profileOf(server inspect.Answer, all []inspect.Answer) client.Profile {
	if server.Err == nil {
		return server.Status.Profiles[server.ID]
	}
	for _, other := range all {
		if p, known := other.Status.Profiles[server.ID]; known {
			return p
		}
	}
	return client.Profile{}
}

// printProfiles prints a table of the servers that have a name, tags or a mark, if there are any. The column of marks
// exists only if a server has one.
func (v statusView) printProfiles() error {
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	header := "\nSERVER\tNAME\tTAGS\n"
	marked := slices.ContainsFunc(v.Servers, func(s serverView) bool { return s.Mark != "" })
	if marked {
		header = "\nSERVER\tNAME\tTAGS\tMARK\n"
	}
	for _, s := range v.Servers {
		if s.IsZero() {
			continue
		}
		var tags []string
		for _, key := range slices.Sorted(maps.Keys(s.Tags)) {
			tags = append(tags, key+"="+s.Tags[key])
		}
		fmt.Fprintf(w, "%s%d\t%s\t%s", header, s.ID, cmp.Or(tableCell(s.Name), "-"), cmp.Or(tableCell(strings.Join(tags, " ")), "-"))
		if marked {
			fmt.Fprintf(w, "\t%s", cmp.Or(tableCell(string(s.Mark)), "-"))
		}
		fmt.Fprintln(w)
		header = ""
	}
	return w.Flush()
}
