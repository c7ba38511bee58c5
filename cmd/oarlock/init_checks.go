package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/persistentlog"
)

// hasStore reports whether a member's data directory contains a completely formatted store. If the directory cannot be
// read, it returns false, and formatting or opening the store reports the cause.
func hasStore(conf *config.Config, m config.Member) bool {
	formatted, _ := datadir.Dir(conf.DataDir(m)).HasStore()
	return formatted
}

// hasAddedMembers reports whether the configuration lists a member that was added after bootstrap, which shows that the
// cluster has run.
func hasAddedMembers(conf *config.Config) bool {
	return slices.ContainsFunc(conf.Members, func(m config.Member) bool { return !m.Founder })
}

// notFormattedError returns the error for a member without a store, with advice. If the cluster has run, the advice is
// never init, because formatting the only initial member again would create a second, independent cluster.
func notFormattedError(conf *config.Config, m config.Member) error {
	err := fmt.Errorf("%w: %s (if the server has run before, check that its disk is mounted)",
		persistentlog.ErrNotFormatted, conf.DataDir(m))
	join := fmt.Sprintf("`oarlock join %s %d`", shell.Word(conf.Path()), m.ID)
	replace := fmt.Sprintf("`oarlock member replace %s %d`", shell.Word(conf.Path()), m.ID)
	joined, _ := datadir.Dir(conf.DataDir(m)).Joined() // Best effort: the marker only selects the advice.
	switch {
	case isGenerated(conf.Path()):
		return fmt.Errorf("%w; %s belongs to a server that starts from a list of members: start this one with that list too", err, conf.Path())
	case joined:
		return fmt.Errorf("%w; an earlier `oarlock join` did not finish formatting the directory: repeat %s", err, join)
	case !m.Founder:
		return fmt.Errorf("%w; run %s; after that, if the server was a member and its disk is lost, start the server and run %s",
			err, join, replace)
	case hasAddedMembers(conf):
		return fmt.Errorf("%w; if its disk is lost: run %s, start the server, then run %s", err, join, replace)
	case len(conf.Members) == 1:
		return fmt.Errorf("%w; if the disk of the cluster's only server is lost, restore a backup: see `oarlock init --help`; if the "+
			"cluster has servers that the file lacks: run %s, start the server, then run %s; only if the cluster has never run: "+
			"`oarlock init %s --member %d` creates a new, empty store", err, join, replace, shell.Word(conf.Path()), m.ID)
	}
	return fmt.Errorf("%w; if the cluster has run before, this server has lost its disk: run %s, start the server, "+
		"then run %s; only if the cluster has never run: `oarlock init %s --member %d` creates a new, empty store",
		err, join, replace, shell.Word(conf.Path()), m.ID)
}

// learnClusterID asks a server for the cluster id if conf lacks it, as in a pod whose configuration and volume name no
// cluster. A command needs the id before it asks the user to confirm it.
func learnClusterID(ctx context.Context, conf *config.Config, c *client.Client) (err error) {
	if conf.Cluster.IsZero() {
		conf.Cluster, _, err = c.Identity(ctx)
	}
	return err
}

// checkPodFormat refuses to format a pod's store, except to restore a backup for the pod's own server. The configuration
// must then name the cluster id, so that the other pods know it too.
func checkPodFormat(conf *config.Config, m config.Member, restores bool) error {
	switch {
	case !restores:
		return fmt.Errorf("%s has a [pod] table, so the server formats its own store; to bootstrap a cluster, create the "+
			"file %s on the volume of one pod, as deploy/kubernetes/found.sh does", conf.Path(), datadir.FoundName)
	case m.ID != conf.Members[0].ID:
		return fmt.Errorf("this pod runs server %d, not server %d; leave out --member", conf.Members[0].ID, m.ID)
	case conf.Cluster.IsZero():
		return fmt.Errorf("%s names no cluster; set cluster.id to a new id, so that the old servers cannot start again", conf.Path())
	}
	return nil
}

// refuseSecondBootstrap refuses to format an initial member of a cluster that has already run, because that member must have lost
// its disk. force skips the checks of the founder settings and of the records, but not the check for a running cluster.
func refuseSecondBootstrap(conf *config.Config, members []config.Member, force bool) error {
	all := members
	// Skip members that already have a store; Format reports the error for those.
	members = slices.DeleteFunc(slices.Clone(members), func(m config.Member) bool { return hasStore(conf, m) })
	if len(members) == 0 || conf.Log.Kind == config.LogMemory {
		return nil
	}
	m := members[0]
	if conf.Pod != (config.Pod{}) {
		if err := checkPodFormat(conf, m, force); err != nil {
			return err
		}
	}
	advice := lostDiskAdvice(conf, m)
	if i := slices.IndexFunc(members, func(m config.Member) bool { return !m.Founder }); i >= 0 && !force {
		id := members[i].ID
		return fmt.Errorf("member %d of %s has founder = false, so it must join a running cluster: format its directory with "+
			"`oarlock join %s %d`; nothing was changed", id, conf.Path(), shell.Word(conf.Path()), id)
	}
	if hasAddedMembers(conf) && !force {
		return fmt.Errorf("%s lists members with founder = false, which suggests that the cluster has run before; "+
			"`oarlock init` could create a second cluster with the same id, so nothing was changed; %s; "+
			"use `oarlock init --force` only if the cluster has never run", conf.Path(), advice)
	}
	spec, err := conf.InternalSpec(m.ID)
	if err != nil {
		return err
	}
	// With TLS, the probe uses the client certificate given on the command line, or else the member's certificate.
	dial, _ := newDialer(conf)
	// The probe ignores --timeout. If it ended early, a running cluster would look stopped.
	if err := node.RefuseRunningCluster(context.Background(), spec, dial); errors.Is(err, node.ErrClusterExists) {
		return fmt.Errorf("%w; %s", err, advice)
	}
	// Any other error means that there is no certificate yet, so no server can be asked.
	if force || len(members) < len(all) { // An existing store is the better reason, which Format gives.
		return nil
	}
	return refuseRepeatedFormat(conf, members...)
}

// refuseSecondRestore refuses a restore that would create a second cluster with the same id. It ignores the founder
// settings, because they may come from the old cluster.
func refuseSecondRestore(conf *config.Config, m config.Member, force bool) error {
	if err := refuseSecondBootstrap(conf, []config.Member{m}, true); err != nil || force {
		return err
	}
	if hasStore(conf, m) { // The restore reports that.
		return nil
	}
	return refuseRepeatedFormat(conf, m)
}

// refuseRepeatedFormat fails if a member without a store has had one in the same place.
func refuseRepeatedFormat(conf *config.Config, members ...config.Member) error {
	for _, m := range members {
		if file := launch.FormatRecordOf(conf, m).Find(); file != "" {
			return fmt.Errorf("%s shows that server %d had a store in %s; formatting it again could create a second cluster with the same id, "+
				"so nothing was changed; check that its disk is mounted; %s; only to begin again, run `oarlock init` with --force",
				file, m.ID, conf.DataDir(m), lostDiskAdvice(conf, m))
		}
	}
	return nil
}

func lostDiskAdvice(conf *config.Config, m config.Member) string {
	return fmt.Sprintf("if the disk of server %d is lost: run `oarlock join %s %d`, start the server, "+
		"then run `oarlock member replace %s %d`", m.ID, shell.Word(conf.Path()), m.ID, shell.Word(conf.Path()), m.ID)
}

// recordFormat records a member's store, if it has one. A failure is only a note, because init must work where
// nothing but the data directory is writable.
func recordFormat(conf *config.Config, m config.Member) {
	asOwner := func(file string, write func() error) error { return datadir.OwnerOf(filepath.Dir(file)).Run(write) }
	if err := launch.FormatRecordOf(conf, m).Save(asOwner); err != nil {
		fmt.Fprintf(stderr, "note: cannot record that server %d has a store, so a repeated init would not be refused: %v\n", m.ID, err)
	}
}
