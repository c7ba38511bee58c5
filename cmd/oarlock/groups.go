package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/raft"
)

// groupFlag is the value of --group. Its id is 0 if the flag was not given: the command must then cover all groups, or
// refuse to run if there are several.
type groupFlag struct {
	id raft.GroupID
	// shard holds a value of the form SET/NUMBER, which is accepted only if resolves is true. The command must then look up
	// the shard's group itself.
	shard    string
	resolves bool
}

// The help texts of --group.
const (
	groupFilterHelp   = "limit the command to group `N` (default: all groups)"
	groupRequiredHelp = "work on group `N`; required if there are several groups"
	groupShownHelp    = "show group `N` (default: group 1)"
)

func (f *groupFlag) addTo(c *cobra.Command, help string) { c.PersistentFlags().Var(f, "group", help) }

// Set implements pflag.Value.
func (f *groupFlag) Set(word string) error {
	id, err := strconv.ParseUint(word, 10, 64)
	switch named := strings.Contains(word, "/"); {
	case named && f.resolves:
		f.id, f.shard = 0, word
		return nil
	case named:
		return fmt.Errorf("this command needs the id of the group, which `oarlock group show %s` prints", word)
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

// statusBytesMax bounds the responses that the admin commands accept. A status has a few hundred bytes for each group.
const statusBytesMax = 64 << 20

// newAdminClient returns a client for admin requests. group is 0 unless the user has chosen one.
func newAdminClient(conf *config.Config, group raft.GroupID, without ...raft.ServerID) (*client.Client, error) {
	addresses := conf.ClientAddresses()
	for _, id := range without {
		delete(addresses, id)
	}
	return newClientWith(conf, client.Options{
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
