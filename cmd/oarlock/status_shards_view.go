package main

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// shardsJSONHelp is the help text for the fields of inspect.Shards.
const shardsJSONHelp = "\n\nIn a cluster with shards, the object also has \"shards\", with:\n\n" +
	"  catalog_leader  0 if the catalog has no leader\n" +
	"  paused          true: no shard moves merely for balance\n" +
	"  sets            name, kind, shards, replicas, and how many shards are creating, moving, degraded or\n" +
	"                  have no_leader; unknown, if present, counts those whose servers could not be asked\n" +
	"  servers         id, zone, draining, down, replicas, leaders, and the replicas arriving and leaving\n" +
	"  moves           set, shard, group, and the servers from and to\n" +
	"  problems        set, shard, group, leader and notes; the set is empty for the catalog\n" +
	"  deleting        the number of deleted shards that a server has yet to erase\n" +
	"  retired         the groups that a recovery has replaced, and whose data is kept"

// withShards returns a view with a row for each replica of the catalog and the shards. Only those with a problem have notes.
func (v statusView) withShards(shards *inspect.Shards, answers []inspect.Answer) statusView {
	if shards == nil || shards.Failure != nil {
		return v
	}
	troubled := make(map[raft.GroupID]bool)
	for _, p := range shards.Problems {
		troubled[p.Group] = true
	}
	complete := newStatusView(answers, shards.Conflicts)
	v.Shards, v.Servers = shards, slices.Clone(v.Servers)
	for i := range v.Servers {
		s := &v.Servers[i]
		at := slices.IndexFunc(complete.Servers, func(o serverView) bool { return o.ID == s.ID })
		if at < 0 {
			continue
		}
		s.Groups = slices.Clip(s.Groups)
		for _, g := range complete.Servers[at].Groups {
			if !troubled[g.Group] || g.Removed || !g.Born {
				g.Notes = []string{}
			}
			if g.Group >= catalog.Group {
				s.Groups = append(s.Groups, g)
			}
		}
	}
	return v
}

// printShardTable prints a table after an empty line. Unless complete is set, it has at most groupsPrintedMax rows.
func printShardTable[T any](header, what string, rows []T, complete bool, cells func(T) string) error {
	if len(rows) == 0 {
		return nil
	}
	shown := rows
	if !complete {
		shown = rows[:min(len(rows), groupsPrintedMax)]
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "\n"+header)
	for _, row := range shown {
		fmt.Fprintln(w, cells(row))
	}
	if err := w.Flush(); err != nil {
		return err
	}
	if len(shown) < len(rows) {
		fmt.Fprintf(stderr, "%d more %s; --all shows them\n", len(rows)-len(shown), what)
	}
	return nil
}

func printShardStatus(v *inspect.Shards, complete bool) error {
	if v == nil || v.Failure != nil {
		return nil
	}
	sets := slices.SortedStableFunc(slices.Values(v.Sets), func(a, b inspect.SetStatus) int {
		return cmp.Or(cmp.Compare(min(b.NoLeader, 1), min(a.NoLeader, 1)), cmp.Compare(min(b.Degraded, 1), min(a.Degraded, 1)))
	})
	err := printShardTable("SET\tKIND\tSHARDS\tREPLICAS\tCREATING\tMOVING\tDEGRADED\tNO_LEADER", "sets", sets, complete, func(s inspect.SetStatus) string {
		return fmt.Sprintf("%s\t%s\t%d\t%d\t%d\t%d\t%d\t%d", s.Name, s.Kind, s.Shards, s.Replicas, s.Creating, s.Moving, s.Degraded, s.NoLeader)
	})
	if err == nil {
		err = printShardTable("SERVER\tZONE\tREPLICAS\tLEADERS\tARRIVING\tLEAVING\tSTATE", "servers", v.Servers, true, func(s health.ServerShards) string {
			return shardServerRow(v, s)
		})
	}
	if err == nil {
		err = printShardTable("MOVING\tGROUP\tFROM\tTO", "moves", v.Moves, complete, func(m inspect.ShardMove) string {
			return fmt.Sprintf("%s\t%d\t%s\t%s", m.ShardKey, m.Group, commaList(m.From), commaList(m.To))
		})
	}
	if err == nil {
		err = printShardTable("SHARD\tGROUP\tLEADER\tNOTE", "shards have problems", v.Problems, complete, func(p inspect.ShardProblem) string {
			return fmt.Sprintf("%s\t%d\t%d\t%s", p.ShardKey, p.Group, p.Leader, tableCell(strings.Join(p.Notes, "; ")))
		})
	}
	return err
}

func shardServerRow(v *inspect.Shards, s health.ServerShards) string {
	state := "up"
	if s.Down {
		state = "down"
	} else if v.Silent[s.ID] { // The catalog records a failure only after some seconds, and only while it has a leader.
		state = "no answer"
	}
	if s.Draining {
		state += ", draining"
	}
	return fmt.Sprintf("%d\t%s\t%d\t%d\t%d\t%d\t%s", s.ID, cmp.Or(tableCell(s.Zone), "-"), s.Replicas, s.Leaders, s.Arriving, s.Leaving, state)
}

func commaList(ids []raft.ServerID) string {
	return cmp.Or(strings.ReplaceAll(strings.Trim(fmt.Sprint(ids), "[]"), " ", ","), "-")
}

// printShardNotes prints notes about the shards, below the verdict of `oarlock status`.
func printShardNotes(v *inspect.Shards) {
	if v == nil || v.Failure != nil {
		return
	}
	if v.CatalogLeader == 0 {
		fmt.Fprintln(stderr, "the catalog has no leader, so the sets, the moves and the states of the servers may be out of date")
	}
	if v.Paused {
		fmt.Fprintln(stderr, "balancing is paused")
	}
	if len(v.Retired) > 0 {
		fmt.Fprintf(stderr, "the servers keep the data of groups %s, which a recovery has replaced; see `oarlock recover --help`\n", wire.NameGroups(v.Retired))
	}
	if v.Deleting > 0 {
		fmt.Fprintf(stderr, "%d shards of deleted sets are still being erased\n", v.Deleting)
	}
}
