package main

import (
	"fmt"
	"io"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// printRecovery shows what a recovery has chosen: a row for each server, or a row for each group if there are several.
func printRecovery(out io.Writer, r *offline.Recovery) error {
	for _, text := range r.Skipped {
		fmt.Fprintln(out, "skipped:", text)
	}
	table := writeRecoveryServers
	if r.IsSet() {
		table = writeRecoveryGroups
	}
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	remarks := table(w, r)
	if err := w.Flush(); err != nil {
		return err
	}
	for _, text := range r.Unreadable {
		fmt.Fprintln(out, "cannot be read:", text)
	}
	fmt.Fprint(out, remarks)
	return nil
}

// warnOfDamage reports the damage, how the recovery bridges it, and what may be missing.
func warnOfDamage(r *offline.Recovery) {
	for _, text := range r.Damage() {
		fmt.Fprintln(stderr, "damaged:", text)
	}
	for _, c := range r.Choices {
		if len(c.Merged) > 0 {
			fmt.Fprintf(stderr, "group %d is merged from intact parts: %s\n", c.Group, strings.Join(c.Merged, ", "))
		}
		if c.Doubt != "" && c.Source != nil {
			fmt.Fprintf(stderr, "warning: group %d: %s\n", c.Group, c.Doubt)
		}
	}
}

func recoveryObject(r *offline.Recovery) object {
	var groups []object
	for _, c := range r.Choices {
		group := object{"group": c.Group, "copies": len(c.Copies), "note": c.Note, "doubt": c.Doubt, "joined": append([]string{}, c.Merged...)}
		if s := c.Source; s != nil {
			group["source"] = object{"server": s.Server, "directory": s.Dir, "term": s.LastTerm, "last": s.Last, "commit": c.Commit()}
		}
		groups = append(groups, group)
	}
	return object{
		"cluster": r.Cluster.String(), "groups": groups,
		"unreadable": append([]string{}, r.Unreadable...), "damage": append([]string{}, r.Damage()...),
	}
}

func writeRecoveryServers(w io.Writer, r *offline.Recovery) (remarks string) {
	fmt.Fprintln(w, "SERVER\tLAST TERM\tLAST ENTRY\tCOMMITTED\tDIRECTORY\tNOTE")
	c := r.Choices[0]
	for _, s := range r.Stores {
		note := ""
		switch {
		case s.Lost:
			note = "lacks data that it had acknowledged"
		case s.Quarantined:
			note = "quarantined: its state may be wrong"
		case c.Best == nil || s.Dir != c.Best.Dir:
		case c.Source != nil || s.NeedsSnapshot: // A missing snapshot needs no note: the command's error explains it.
			note = "selected for recovery"
		default:
			note = "no usable copy: " + c.Note
		}
		fmt.Fprintf(w, "%d\t%d\t%d\t%d\t%s\t%s\n", s.Server, s.LastTerm, s.Last, s.Commit, s.Dir, note)
	}
	if c.Best == nil || c.Best.Last <= c.Commit() {
		return ""
	}
	return fmt.Sprintf("entries %d to %d are not known to be committed. They are kept, and may contain writes that were never "+
		"acknowledged\n", c.Commit()+1, c.Best.Last)
}

func writeRecoveryGroups(w io.Writer, r *offline.Recovery) (remarks string) {
	fmt.Fprintln(w, "GROUP\tSERVER\tLAST TERM\tLAST ENTRY\tCOMMITTED\tCOPIES\tNOTE")
	for _, c := range r.Choices {
		if s := c.Source; s == nil {
			fmt.Fprintf(w, "%d\t-\t-\t-\t-\t%d\tno usable copy: %s\n", c.Group, len(c.Copies), c.Note)
		} else {
			fmt.Fprintf(w, "%d\t%d\t%d\t%d\t%d\t%d of %d\t%s\n", c.Group, s.Server, s.LastTerm, s.Last, c.Commit(), len(c.Copies), len(s.Members), c.Note)
		}
	}
	remarks = "entries after COMMITTED are kept, and may contain writes that were never acknowledged\n"
	if absent := r.Absent(); len(absent) > 0 {
		what := "a group"
		if r.Catalog != nil {
			what = "every shard is listed, but another group"
		}
		remarks += fmt.Sprintf("%s that only the servers %v hosted is not listed; it needs a backup\n", what, absent)
	}
	return remarks
}

func printRecoveryDryRun(r *offline.Recovery) {
	what := "server"
	if r.IsSet() {
		what = "logs"
	}
	fmt.Fprintf(stdout, "nothing was changed; to write a backup of the selected %s, add --to FILE\n", what)
}

// printRecovered describes the file that a recovery has written, and how to use it.
func printRecovered(out io.Writer, r *offline.Recovery, info backup.Info, file string) {
	first := r.Choices[0]
	if r.IsSet() {
		fmt.Fprintf(out, "wrote a backup of %s to %s\n", countGroups(info), file)
	} else {
		fmt.Fprintf(out, "wrote a backup of server %d, up to entry %d, to %s\n", first.Source.Server, info.Last, file)
	}
	if r.IsShard() {
		fmt.Fprintf(out, "give it to the shard in a running cluster: oarlock recover CONFIG --group N --from-backup %s\n", shell.Word(file))
		return
	}
	if groups := offline.StoredGroups(r.Stores); !r.IsSet() && len(withoutDefaultGroup(groups)) > 0 {
		fmt.Fprintf(out, "the file holds only group %d; to recover all of the groups %v, repeat the command without --group\n", first.Group, groups)
	}
	switch {
	case first.Group != raft.DefaultGroup:
		fmt.Fprintf(out, "`oarlock init --from-backup` needs group 1; the application must read the state of group %d "+
			"from the file with server.Replay, or restore the file into a separate, empty store with server.Restore\n", first.Group)
	default:
		fmt.Fprintf(out, "create a new cluster from it: %s\n", restoreAdvice(r, file, len(info.Missing) > 0))
	}
}
