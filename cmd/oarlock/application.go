package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/appname"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// startAdvice tells the user how to start servers. id is a server id or a placeholder. It recommends `oarlock node` only
// for the built-in store, because that command would execute another application's commands as key-value commands.
func startAdvice(servers, configPath string, id any) string {
	switch record := localApplication(configPath); {
	case isGenerated(configPath) || addressesIn(configPath) != nil:
		return fmt.Sprintf("start %s with the usual program and options", servers)
	case record == nil:
		return fmt.Sprintf("start %s with your application (for the built-in key-value store: `oarlock node %s %v`)",
			servers, shell.Word(configPath), shell.Word(fmt.Sprint(id)))
	case record.Name == appname.KeyValue:
		return fmt.Sprintf("start %s: `oarlock node %s %v`", servers, shell.Word(configPath), shell.Word(fmt.Sprint(id)))
	case record.Name == "":
		return fmt.Sprintf("start %s with your application", servers)
	default:
		return fmt.Sprintf("start %s with %s", servers, appname.Describe(record.Name))
	}
}

// emptyStartAdvice tells the user how to start a server whose data directory is empty, so that it can be added.
func emptyStartAdvice(configPath string, id raft.ServerID) string {
	switch {
	case isGenerated(configPath):
		return "start it"
	case addressesIn(configPath) != nil:
		return "start it (after `oarlock join`, unless it starts from a list of members)"
	}
	return fmt.Sprintf("run `oarlock join %s %d`, start it", shell.Word(configPath), id)
}

// restoreHelp ends the help of the commands that write or read a backup.
const restoreHelp = "To create a new cluster from a backup, copy it as restore.backup into the empty data directory of the voter with\n" +
	"the lowest id, and start all servers (see docs/failures/get-data-back.md). An archive needs start.from_backup in\n" +
	"their settings file. Servers without a list of members need `oarlock init CONFIG --from-backup FILE`."

// restoreAdvice tells the user how to create a new cluster from source, in the way that the recovered servers have started.
func restoreAdvice(r *offline.Recovery, source string, partial bool) string {
	key := ""
	if partial {
		key = ", with start.partial = true"
	}
	switch {
	case !slices.ContainsFunc(r.Stores, func(s *offline.Stopped) bool { return isGenerated(s.Dir) }):
		return initCommand(source, partial)
	case isRegular(source):
		return fmt.Sprintf("take these steps:\n"+
			"  1. move the data directories of all servers aside, with any database of the application\n"+
			"  2. copy %s into the empty data directory of the voter with the lowest id, as %s\n"+
			"  3. start all servers as always%s; an archive needs a new destination", source, datadir.PlacedBackupName, key)
	}
	return fmt.Sprintf("start all servers with empty directories, the same list, a new cluster name, and %s as Options.InitialBackup "+
		"(start.from_backup in the settings file%s)", source, key)
}

func initCommand(source string, partial bool) string {
	command := "oarlock init CONFIG --from-backup " + shell.Word(source)
	if partial {
		command += " --partial"
	}
	return command
}

// describeApplication names an application, with its version if it declares one.
func describeApplication(name, version string) string {
	name, version = quoteKey([]byte(name)), quoteKey([]byte(version))
	if version == "" {
		return name
	}
	return name + ", version " + version
}

// localApplication returns the application that the cluster's stores on this machine have recorded, or nil. The result
// only selects advice, so a file that cannot be read counts as having no record.
func localApplication(configPath string) *appname.Record {
	conf, err := config.Load(configFileOf(configPath))
	if err != nil {
		return nil
	}
	for _, m := range conf.Members {
		dir := datadir.Dir(conf.DataDir(m))
		if store, err := dir.Store(); err != nil || store.Cluster != conf.Cluster {
			continue
		}
		if record, _ := node.RecordedApplication(dir, raft.DefaultGroup); record != nil {
			return record
		}
	}
	return nil
}

// refuseOtherApplication fails if the cluster is known to run a named application other than the key-value store.
func refuseOtherApplication(ctx context.Context, conf *config.Config, c *client.Client, timeout time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	status, err := c.Status(ctx)
	if errors.Is(err, client.ErrDenied) {
		return nil // The command's own request reports which right it lacks.
	} else if err != nil {
		return err
	}
	name, known := confirmedApplication(status)
	if !known {
		cluster := inspectCluster(conf)
		cluster.Limit = timeout
		for a := range cluster.AskEach(conf.ClientAddresses(), raft.DefaultGroup, min(timeout, probeTimeout)) {
			if name, known = confirmedApplication(a.Status); known {
				break
			}
		}
	}
	if name == "" || name == appname.KeyValue {
		return nil
	}
	return withCode(exitUsage, fmt.Errorf("the cluster runs %s, not the built-in key-value store; nothing was sent. "+
		"If that application understands the commands of the key-value store, add --any-application", appname.Describe(name)))
}

// confirmedApplication returns the name of the cluster's application. known is false if neither the server's store nor
// a leader has confirmed the name: the server might be running the wrong program. A witness reports no name.
func confirmedApplication(status client.Status) (name string, known bool) {
	g, ok := inspect.FindGroup(status, raft.DefaultGroup)
	if !ok || len(g.Applications) == 0 {
		return "", ok && !g.Witness
	}
	if !g.ApplicationRecorded && g.Leader == 0 {
		return "", false
	}
	return g.Applications[0], true
}

// refuseIncompatible fails if a server that is to be added has another history or application than the leader, or lacks
// the active version. The leader would abort the addition of such a voter, but it adds a learner without waiting for it.
func (g *adminCall) refuseIncompatible(status client.Status) error {
	added, opened := inspect.FindGroup(status, g.group)
	if !opened {
		return nil
	}
	current, err := g.memberToCompare(status.Server)
	if current == nil {
		return err
	}
	leader, _ := current.Group(g.group)
	if _, member := leader.Membership.Membership.Find(status.Server, status.Store); member {
		return nil // Repeating a change that is already made succeeds.
	}
	switch {
	case added.History != "" && leader.History != "" && added.History != leader.History:
		return fmt.Errorf("server %d has a different history than server %d, because it was created or restored separately "+
			"under the same cluster id; nothing was changed. Back up its data if you need it, stop it, move its data directory "+
			"away, %s, and repeat the command", status.Server, current.ID, emptyStartAdvice(g.conf.Path(), status.Server))
	case added.Witness:
		return node.RefuseWitness(g.ctx, g.client, status.Server)
	case !appname.Match(added.Applications, leader.Applications):
		theirs, own := added.Applications[0], leader.Applications[0]
		return fmt.Errorf("server %d runs %s, but the cluster runs %s; nothing was changed: %s",
			status.Server, appname.Describe(theirs), appname.Describe(own), appname.Advice(theirs, own))
	}
	return g.refuseOtherVersion(status.Server, added.Upgrade)
}

// refuseOtherVersion checks a program only if it differs from the last one, because each check asks all servers.
func (g *adminCall) refuseOtherVersion(id raft.ServerID, program client.UpgradeStatus) error {
	last := g.acceptedProgram
	if last != nil && last.VersionMin == program.VersionMin && last.VersionMax == program.VersionMax && last.LevelMax == program.LevelMax {
		return nil
	}
	if err := node.RefuseOtherVersion(g.ctx, g.client, id, program); err != nil {
		return err
	}
	g.acceptedProgram = &program
	return nil
}

// memberToCompare returns the answer of the leader, unless that is the added server. If the leader is unreachable, it
// returns that of another member, which has the same history and application. It returns nil if no other member runs.
func (g *adminCall) memberToCompare(added raft.ServerID) (*inspect.Answer, error) {
	if g.comparedLeader != nil && g.comparedLeader.Status.Server != added {
		return g.comparedLeader, nil
	}
	search := g.cluster.SearchLeaderOtherThan(g.group, added)
	if search.Leader == nil {
		if err := g.awaitLeader(); err != nil {
			return nil, err
		}
		search = g.cluster.SearchLeaderOtherThan(g.group, added)
	}
	g.comparedLeader = search.Leader
	current, _ := search.MostCurrent()
	return cmp.Or(search.Leader, current), nil
}
