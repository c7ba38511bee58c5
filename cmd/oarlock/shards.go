package main

import (
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

func newShards() *cobra.Command {
	c := &cobra.Command{
		Use: "shards", Short: "Create, list and delete shard sets",
		Long: "A shard set divides its keys among many groups, and the cluster spreads those over its servers.\n" +
			"`oarlock group` shows and moves single shards.",
		Args: rejectUnknownSubcommand, RunE: showHelp,
	}
	c.AddCommand(
		newShardsCreate(), newShardsDelete(), newShardsForceStart(),
		new(memberFlags).newAdminCommand("list [CONFIG]", "Show the shard sets", "", (*adminCall).listSets),
		new(memberFlags).newAdminCommand("locate [CONFIG] SET KEY", "Show the shard that has a key", "", func(g *adminCall, words []string) error {
			set, err := g.findSet(words[0])
			if err != nil {
				return err
			}
			return g.showShard(set.Shards[client.ShardOf([]byte(words[1]), set.Count)])
		}),
	)
	return c
}

func newShardsCreate() *cobra.Command {
	var o client.ShardOptions
	c := newStateCommand("create [CONFIG] SET", "Create a shard set", "", func(g *adminCall, words []string) error {
		create := catalog.Create{Name: words[0], Kind: o.Kind, Count: o.Count, Replicas: o.Replicas}
		if err := create.Validate(); err != nil {
			return withCode(exitUsage, err)
		}
		if _, err := g.client.CreateShards(g.ctx, words[0], o); err != nil {
			return err
		}
		set, err := g.findSet(words[0])
		if err != nil {
			return err
		} else if g.flags.json {
			return printJSON(newSetView(set))
		}
		fmt.Fprintf(stdout, "the set %s is ready: kind %s, %d shards, %d replicas\n", set.Name, set.Kind, set.Count, set.Replicas)
		if have := len(set.Shards[0].Wanted); have < set.Replicas {
			fmt.Fprintf(stderr, "the shards have only %d of their %d replicas until more servers are available\n", have, set.Replicas)
		}
		return nil
	})
	c.Long = "Creates a shard set, and waits until all its shards work. It is safe to repeat the command. The kind, the\n" +
		"count and the number of replicas cannot be changed later. The first set needs all voters to be running."
	c.Flags().StringVar(&o.Kind, "kind", kvKind, "name under which the servers have registered the state machine")
	c.Flags().IntVar(&o.Count, "count", catalog.CountDefault, "number of shards; at least ten for each server that you may ever have")
	c.Flags().IntVar(&o.Replicas, "replicas", catalog.ReplicasDefault, "number of servers that hold each shard: 3 or 5")
	return c
}

func newShardsDelete() *cobra.Command {
	var confirm string
	var dryRun bool
	c := new(memberFlags).newAdminCommand("delete [CONFIG] SET", "Delete a shard set with all its data", "", func(g *adminCall, words []string) error {
		set, err := g.findSet(words[0])
		if err != nil {
			return err
		}
		fmt.Fprintf(stderr, "all data in the %d shards of %s will be lost; this cannot be undone\n", set.Count, set.Name)
		if dryRun {
			return g.printOutcome(newSetView(set), dryRunOutcome)
		}
		if err := g.confirmWord("the name of the set", set.Name, confirm); err != nil {
			return err
		}
		if err := g.client.DeleteShards(g.ctx, set.Name); err != nil {
			return err
		} else if g.flags.json {
			return printJSON(newSetView(set))
		}
		fmt.Fprintf(stdout, "deleted the set %s; the servers erase its replicas in the background\n", set.Name)
		return nil
	})
	c.Long = "Deletes a shard set on all servers. This cannot be undone, so the command asks for the name again."
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show what would be deleted, but change nothing")
	c.Flags().StringVar(&confirm, "confirm", "", "the name of the set; skips the confirmation prompt")
	return c
}

func newShardsForceStart() *cobra.Command {
	const risk = "if a shard was recovered while its servers were absent, they will serve its old data, and its new writes will be lost"
	var confirm string
	var dryRun bool
	c := new(memberFlags).newAdminCommand("force-start [CONFIG]", "Let the shards elect leaders without the catalog", "", func(g *adminCall, _ []string) error {
		fmt.Fprintln(stderr, risk)
		outcome := "the servers %v would lead their shards without the catalog; " + dryRunOutcome
		if !dryRun {
			if err := learnClusterID(g.ctx, g.conf, g.client); err != nil {
				return err
			}
			if err := g.confirmWord("the id of the cluster", g.conf.Cluster.String(), confirm); err != nil {
				return err
			}
			outcome = "the servers %v may lead their shards without the catalog, until their next start or pause"
		}
		servers, err := admin.Of(g.client).ForceStartShards(g.ctx, dryRun)
		if len(servers) > 0 {
			err = errors.Join(err, g.printOutcome(map[string][]raft.ServerID{"servers": servers}, outcome, servers))
		}
		return err
	})
	c.Long = "After a start or a long pause, a server leads no shard until it has read the catalog. That needs a majority\n" +
		"of the voters of group 1. This command ends the wait on every server that answers.\n\n" +
		"Do not use it if `oarlock recover --group` may have run while these servers were absent. They would serve\n" +
		"the old data of the recovered shard, and acknowledge writes that the shard never gets."
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show the servers that answer, but change nothing")
	c.Flags().StringVar(&confirm, "confirm", "", "the id of the cluster; skips the confirmation prompt")
	return c
}

// setView is a shard set as JSON. Scripts rely on the names.
type setView struct {
	Name     string `json:"name"`
	Kind     string `json:"kind"`
	Count    int    `json:"count"`
	Replicas int    `json:"replicas"`
	Creating int    `json:"creating"`
	Moving   int    `json:"moving"`
	Problems int    `json:"problems"`
}

func newSetView(set client.ShardSetInfo) setView {
	v := setView{Name: set.Name, Kind: set.Kind, Count: set.Count, Replicas: set.Replicas}
	for _, s := range set.Shards {
		switch s.State {
		case "creating":
			v.Creating++
		case "moving":
			v.Moving++
		}
		if s.Problem != "" {
			v.Problems++
		}
	}
	return v
}

func (g *adminCall) listSets([]string) error {
	sets, err := g.client.ListShards(g.ctx)
	if err != nil {
		return err
	}
	views := []setView{}
	for _, set := range sets {
		views = append(views, newSetView(set))
	}
	if g.flags.json {
		return printJSON(views)
	}
	w := tabwriter.NewWriter(stdout, 0, 0, 2, ' ', 0)
	fmt.Fprintln(w, "SET\tKIND\tSHARDS\tREPLICAS\tCREATING\tMOVING\tPROBLEMS")
	for _, v := range views {
		fmt.Fprintf(w, "%s\t%s\t%d\t%d\t%d\t%d\t%d\n", v.Name, v.Kind, v.Count, v.Replicas, v.Creating, v.Moving, v.Problems)
	}
	return w.Flush()
}

func (g *adminCall) findSet(name string) (client.ShardSetInfo, error) {
	sets, err := g.client.ListShards(g.ctx)
	if err != nil {
		return client.ShardSetInfo{}, err
	}
	at := slices.IndexFunc(sets, func(s client.ShardSetInfo) bool { return s.Name == name })
	if at < 0 {
		return client.ShardSetInfo{}, fmt.Errorf("%w: %q; `oarlock shards list %s` shows the sets", client.ErrNoShards, name, shell.Word(g.conf.Path()))
	}
	return sets[at], nil
}

// findShard looks up a shard by a command-line argument: either SET/NUMBER or the id of the shard's group.
func (g *adminCall) findShard(word string) (client.ShardInfo, error) {
	name, digits, named := strings.Cut(word, "/")
	if !named {
		digits = word
	}
	number, err := strconv.ParseUint(digits, 10, 64)
	if err != nil || !named && number == 0 {
		return client.ShardInfo{}, withCode(exitUsage, fmt.Errorf("%q is neither SET/NUMBER nor the id of a group", word))
	}
	if named {
		set, err := g.findSet(name)
		if err != nil {
			return client.ShardInfo{}, err
		} else if number >= uint64(set.Count) {
			return client.ShardInfo{}, fmt.Errorf("there is no shard %s: the set has the shards 0 to %d", word, set.Count-1)
		}
		return set.Shards[number], nil
	}
	sets, err := g.client.ListShards(g.ctx)
	if err != nil {
		return client.ShardInfo{}, err
	}
	for _, set := range sets {
		if at := slices.IndexFunc(set.Shards, func(s client.ShardInfo) bool { return s.Group == raft.GroupID(number) }); at >= 0 {
			return set.Shards[at], nil
		}
	}
	return client.ShardInfo{}, fmt.Errorf("group %d is not a shard; `oarlock group list %s` shows the shards", number, shell.Word(g.conf.Path()))
}

// findShardGroup is like findShard, but returns the shard's group, which must be active.
func (g *adminCall) findShardGroup(word string) (raft.GroupID, error) {
	shard, err := g.findShard(word)
	if err == nil && shard.Group == 0 {
		err = fmt.Errorf("the shard %s is in the state %s; try again later", shard, shard.State)
	}
	return shard.Group, err
}
