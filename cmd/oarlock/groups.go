package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/raft"
)

// groupFlag is the value of --group. Its id is 0 if the flag was not given: the command must then cover all groups, or
// refuse to run if there are several.
type groupFlag struct {
	id raft.GroupID
	// shard holds a value of the form SET/NUMBER. The command must then set id with one of the find methods.
	shard string
}

// The help texts of --group.
const (
	groupFilterHelp   = "limit the command to group `N`, or to the shard SET/NUMBER (default: all groups)"
	groupRequiredHelp = "work on group `N`, or on the shard SET/NUMBER; required if there are several groups"
	groupShownHelp    = "show group `N`, or the shard SET/NUMBER (default: group 1)"
)

func (f *groupFlag) addTo(c *cobra.Command, help string) { c.PersistentFlags().Var(f, "group", help) }

// Set implements pflag.Value.
func (f *groupFlag) Set(word string) error {
	id, err := strconv.ParseUint(word, 10, 64)
	switch {
	case strings.Contains(word, "/"):
		f.id, f.shard = 0, word
		return nil
	case err != nil || id == 0:
		return errors.New("a group id is a positive whole number")
	}
	f.id, f.shard = raft.GroupID(id), ""
	return nil
}

// String implements pflag.Value.
func (f *groupFlag) String() string { return strconv.FormatUint(uint64(f.id), 10) }

// Type implements pflag.Value.
func (f *groupFlag) Type() string { return "group" }

func (f groupFlag) isSet() bool { return f.id != 0 || f.shard != "" }

func (f groupFlag) orDefault() raft.GroupID { return cmp.Or(f.id, raft.DefaultGroup) }

// findInCluster asks the cluster of a configuration file for the shard's group.
func (f *groupFlag) findInCluster(c *cobra.Command, path string) error {
	if f.shard == "" {
		return nil
	}
	timeout, _ := c.Flags().GetDuration("timeout") // 0 if the command has no such flag
	conf, err := target{path: path, timeout: max(timeout, 0), redirects: true}.load(c.Context())
	if err != nil {
		return err
	}
	ctx, stop := signalContext(c.Context())
	defer stop()
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(max(timeout, 0), time.Minute))
	defer cancel()
	g := &adminCall{conf: conf, ctx: ctx}
	if g.client, err = newAdminClient(conf, 0); err != nil {
		return err
	}
	f.id, err = g.findShardGroup(f.shard)
	return errors.Join(inspectCluster(conf).ExplainTimeout(raft.DefaultGroup, err), g.client.Close())
}

// findInStores takes the shard's group from the newest catalog in the data directories of stopped servers.
func (f *groupFlag) findInStores(dirs []string, scratch string) error {
	if f.shard == "" {
		return nil
	}
	state, err := offline.ReadCatalog(dirs, storesOpener(scratch))
	if err != nil {
		return fmt.Errorf("find the shard %s: %w; pass the id of its group instead", f.shard, err)
	}
	nameShardsOf(state.BackupSets())
	return f.findIn(state.BackupSets())
}

// findIn takes the shard's group from a list of sets.
func (f *groupFlag) findIn(sets []backup.ShardSet) error {
	name, digits, _ := strings.Cut(f.shard, "/")
	number, err := strconv.ParseUint(digits, 10, 64)
	var known []string
	for _, set := range sets {
		if set.Name == name && err == nil && number < uint64(len(set.Groups)) {
			f.id = set.Groups[number]
			return nil
		}
		known = append(known, fmt.Sprintf("%s/0 to %[1]s/%d", set.Name, len(set.Groups)-1))
	}
	return fmt.Errorf("there is no shard %s; the shards are: %s", f.shard, cmp.Or(strings.Join(known, ", "), "none"))
}

// statusBytesMax bounds the responses that the admin commands accept. A status has a few hundred bytes for each group.
const statusBytesMax = 64 << 20

// newAdminClient returns a client for admin requests. group is 0 unless the user has chosen one.
func newAdminClient(conf *config.Config, group raft.GroupID) (*client.Client, error) {
	return newPooledAdminClient(conf, nil, group)
}

// newPooledAdminClient is like newAdminClient. The client reuses the connections of pool, and does not start at the given servers.
func newPooledAdminClient(conf *config.Config, pool *remote.Pool, group raft.GroupID, without ...raft.ServerID) (*client.Client, error) {
	addresses := conf.ClientAddresses()
	for _, id := range without {
		delete(addresses, id)
	}
	return newClientWith(conf, pool, client.Options{
		Addresses: addresses, Group: group, Sessionless: true, ResponseBytesMax: statusBytesMax,
	})
}

// requireSingleGroup fails if the cluster has several groups and the user has not chosen one.
func requireSingleGroup(ctx context.Context, c *client.Client) error {
	err := c.RequireSingleGroup(ctx)
	if errors.Is(err, client.ErrSeveralGroups) {
		return fmt.Errorf("%w with --group N", err)
	}
	return err
}

// requireSingleStoredGroup is like requireSingleGroup, for the data directories of stopped servers.
func (f groupFlag) requireSingleStoredGroup(stopped []*offline.Stopped) error {
	missed := withoutDefaultGroup(offline.StoredGroups(stopped))
	if f.id != 0 || len(missed) == 0 {
		return nil
	}
	return fmt.Errorf("%w: this command covers only group %d and would miss groups %v; nothing was done; "+
		"repeat it for each group, and name the group with --group N", client.ErrSeveralGroups, raft.DefaultGroup, missed)
}

// mentionOtherGroups prints a note if the cluster has other groups besides the one that the command shows. The note goes
// to standard error, so that scripts read the same output as with a single group.
func (g *adminCall) mentionOtherGroups() {
	if g.flags.group.id != 0 {
		return
	}
	groups, err := g.client.Groups(g.ctx)
	if err != nil {
		fmt.Fprintf(stderr, "this is group %d, and there may be others: %v\n", g.group, err)
	} else if others := withoutDefaultGroup(groups); len(others) > 0 {
		fmt.Fprintf(stderr, "this is group %d; the cluster also has %s: show one with --group N\n", g.group, describeGroups(others))
	}
}

func withoutDefaultGroup(groups []raft.GroupID) []raft.GroupID {
	return slices.DeleteFunc(slices.Clone(groups), func(id raft.GroupID) bool { return id == raft.DefaultGroup })
}
