package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/datadir"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
)

// hasStore reports whether a member's data directory contains a completely formatted store. If the directory cannot be
// read, it returns false, and formatting or opening the store reports the cause.
func hasStore(conf *config.Config, m config.Member) bool {
	formatted, _ := datadir.Dir(conf.DataDir(m)).HasStore()
	return formatted
}

func isThere(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

// grown reports whether the file has members that were added after the birth, so that the cluster has run.
func grown(conf *config.Config) bool {
	return slices.ContainsFunc(conf.Members, func(m config.Member) bool { return !m.Founder })
}

// notFormatted says what to do where a member has no store. For a member of a cluster that has run that is never init:
// a founder which is all the founders that there are would found another history.
func notFormatted(conf *config.Config, m config.Member) error {
	err := fmt.Errorf("%w: %s (if the server has run before, check that its disk is mounted)",
		persistentlog.ErrNotFormatted, conf.DataDir(m))
	join := fmt.Sprintf("`oarlock join %s %d`", conf.Path(), m.ID)
	replace := fmt.Sprintf("`oarlock member replace %s %d`", conf.Path(), m.ID)
	joined, _ := datadir.Dir(conf.DataDir(m)).Joined() // Best effort: the marker only selects the advice.
	switch {
	case joined:
		return fmt.Errorf("%w; an earlier `oarlock join` did not finish formatting the directory: repeat %s", err, join)
	case !m.Founder:
		return fmt.Errorf("%w; run %s; after that, if the server was a member and its disk is lost, start the server and run %s",
			err, join, replace)
	case grown(conf):
		return fmt.Errorf("%w; if its disk is lost: run %s, start the server, then run %s", err, join, replace)
	}
	return fmt.Errorf("%w; if the cluster has run before, this server has lost its disk: run %s, start the server, "+
		"then run %s; only if the cluster has never run: `oarlock init %s --member %d` creates a new, empty store",
		err, join, replace, conf.Path(), m.ID)
}

// refuseLost refuses to make a founder's store where the cluster has run: the server has had one, and has lost it.
// force passes what the file says, and nothing passes what a server says.
func refuseLost(conf *config.Config, members []config.Member, force bool) error {
	members = slices.DeleteFunc(slices.Clone(members), func(m config.Member) bool { return hasStore(conf, m) }) // formatting says so
	if len(members) == 0 || conf.Log.Kind == config.LogMemory {
		return nil
	}
	m := members[0]
	wayOut := fmt.Sprintf("if the disk of server %d is lost: run `oarlock join %s %d`, start the server, "+
		"then run `oarlock member replace %s %d`", m.ID, conf.Path(), m.ID, conf.Path(), m.ID)
	if i := slices.IndexFunc(members, func(m config.Member) bool { return !m.Founder }); i >= 0 && !force {
		id := members[i].ID
		return fmt.Errorf("member %d of %s has founder = false, so it must join a running cluster: format its directory with "+
			"`oarlock join %s %d`; nothing was changed", id, conf.Path(), conf.Path(), id)
	}
	if grown(conf) && !force {
		return fmt.Errorf("%s lists members with founder = false, which suggests that the cluster has run before; "+
			"`oarlock init` could create a second cluster with the same id, so nothing was changed; %s; "+
			"use `oarlock init --force` only if the cluster has never run", conf.Path(), wayOut)
	}
	spec, err := conf.InternalSpec(m.ID)
	if err != nil {
		return err
	}
	// With TLS, the probe uses the client certificate of the flags, or else the member's own.
	dial, _ := dialer(conf)
	if err := node.RefuseRunningCluster(context.Background(), spec, dial); errors.Is(err, node.ErrClusterExists) {
		return fmt.Errorf("%w; %s", err, wayOut)
	}
	return nil // Any other error means that there is no certificate yet, so no server can be asked.
}
