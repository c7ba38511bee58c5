package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

func newRepair() *cobra.Command {
	var timeout time.Duration
	var asJSON, keepLog bool
	var confirm string
	c := withConfigArg(&cobra.Command{
		Use:   "repair [CONFIG] ID",
		Short: "Replace the damaged store of a stopped server",
		Long: "Replaces the store of server ID if that store is damaged or has lost acknowledged data. Start the server\n" +
			"afterwards. It rejoins the cluster automatically, and the other servers send it the data.\n\n" +
			"If the state machine has its own storage, clear that storage before you start the server.\n\n" +
			"The command first asks the leader for permission. If no leader answers, the command changes nothing,\n" +
			"because the cluster may have lost its majority and `oarlock recover` may need the damaged store. A\n" +
			"repair deletes nothing: it moves the old store to the `damaged` subdirectory of the data directory.\n\n" +
			"If the server has several groups, the leader of each must agree, and the new store joins all of them.\n" +
			"That includes its shards, whose storage in the data directory moves with the old store.\n\n" +
			"With the setting log.repair = true, servers repair their stores automatically.\n\n" +
			"A server whose log has contradicted a leader's records that, and is never repaired. At its next start, it\n" +
			"waits for a leader that has the same log. If a majority of the servers has such records, no leader can be\n" +
			"elected. Choose the servers whose data you want to keep, stop them, and run this command with --keep-log\n" +
			"on each. It changes no entry, and needs no leader.\n\n" +
			"If a server runs on an old copy of its data directory, the others wait for a server with the missing writes.\n" +
			"If that server is lost for good, stop the copy, and accept it with --keep-log. Those writes are then lost.\n\n" +
			"For a server that starts from a list of members, pass its data directory as CONFIG.",
	}, func(c *cobra.Command, path string, rest []string) error {
		conf, err := loadConfig(path)
		if err != nil {
			return err
		}
		m, err := parseMember(conf, rest[0])
		if err != nil {
			return err
		}
		if keepLog {
			return keepContradictedLog(conf, path, m, confirm, asJSON)
		}
		if c.Flags().Changed("confirm") {
			return withCode(exitUsage, errors.New("--confirm needs --keep-log"))
		}
		ctx, stop := signalContext(c.Context())
		defer stop()
		ctx, cancel := context.WithTimeout(ctx, timeout)
		defer cancel()
		if err := service.Run(conf, m, func() error { return conf.Repair(ctx, m.ID) }); err != nil {
			if state, onDisk := diskStore(conf, m); onDisk && errors.Is(err, node.ErrNotDamaged) {
				err = fmt.Errorf("%w; the keys in %s were not checked: if the server has reported damage there, move that "+
					"directory away and start the server", err, state)
			}
			return fmt.Errorf("server %d: %w", m.ID, err)
		}
		out, view := noticeOutput(asJSON), initObject(conf, m)
		view["damaged"] = filepath.Join(conf.DataDir(m), "damaged")
		fmt.Fprintf(out, "moved the damaged store of server %d to %s/damaged, and formatted a new one\n", m.ID, conf.DataDir(m))
		if conf.KV.Storage != config.KVDisk { // The key-value store on disk needs no such advice: Repair has moved its database.
			fmt.Fprintln(out, "if the state machine has its own storage, clear that storage before you start the server")
		}
		fmt.Fprintln(out, startAdvice("the server", path, m.ID))
		return printJSONIf(asJSON, view)
	})
	c.Flags().DurationVar(&timeout, "timeout", 30*time.Second, "how long to wait for the leader to allow the repair")
	c.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	c.Flags().BoolVar(&keepLog, "keep-log", false, "accept a log that is an old copy, or has contradicted a leader's")
	c.Flags().StringVar(&confirm, "confirm", "", "the cluster's id or name, instead of the prompt of --keep-log")
	return c
}

func keepContradictedLog(conf *config.Config, path string, m config.Member, confirm string, asJSON bool) error {
	spec, err := conf.InternalSpec(m.ID)
	if err != nil {
		return err
	}
	if err := refuseOtherDirectory(path, conf.DataDir(m), m.ID); err != nil {
		return err
	}
	action := fmt.Sprintf("to let server %d vote again with the log in %s", m.ID, conf.DataDir(m))
	if err := confirmWithClusterID(action, conf.Cluster, confirm); err != nil {
		return err
	}
	var groups []raft.GroupID
	err = service.Run(conf, m, func() (err error) {
		groups, err = node.KeepLog(spec)
		return err
	})
	if err != nil {
		return fmt.Errorf("server %d: %w", m.ID, err)
	}
	out, view := noticeOutput(asJSON), initObject(conf, m)
	view["groups"] = groups
	fmt.Fprintf(out, "server %d keeps its log in %s; its vote counts again in these groups: %s\n",
		m.ID, conf.DataDir(m), wire.NameGroups(groups))
	fmt.Fprintln(out, startAdvice("the server", path, m.ID))
	return printJSONIf(asJSON, view)
}

// refuseOtherDirectory fails if CONFIG is a directory, but not the one that its file names for the server. That happens with
// a wrong id, and with a copy of a directory.
func refuseOtherDirectory(path, dataDir string, id raft.ServerID) error {
	given, err := os.Stat(path)
	if err != nil || !given.IsDir() {
		return err
	}
	if named, err := os.Stat(dataDir); err == nil && os.SameFile(given, named) {
		return nil
	}
	return withCode(exitUsage, fmt.Errorf("the data directory of server %d is %s, not %s, so nothing was changed; "+
		"check the id, or move the directory to that place", id, dataDir, path))
}
