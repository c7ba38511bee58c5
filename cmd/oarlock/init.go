package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

func newInit() *cobra.Command {
	var members, port int
	var onlyMember uint64
	var data string
	var force, asJSON bool
	var backup restoreFlags
	c := withConfigArg(&cobra.Command{
		Use:   "init [CONFIG]",
		Short: "Create a configuration file and format data directories",
		Long: "Formats the data directory of each member in CONFIG. If CONFIG does not exist, the command first creates\n" +
			"it for a new cluster on this machine. It never changes a directory that already contains a store.\n\n" +
			"Never run this command for a cluster that has already run. If a server has lost its disk, use `oarlock join`.\n" +
			"The command records each directory in CONFIG.formatted, or else in ~/.local/state/oarlock/formatted, and\n" +
			"formats it again only with --force.\n\n" +
			"For servers on several machines, copy CONFIG to each machine and run `oarlock init CONFIG --member ID`\n" +
			"there.\n\n" +
			"With --from-backup, the command creates only one server: the one given with --member, or else the first\n" +
			"in CONFIG. Add the others with `oarlock join`. In this case --members defaults to 1. If the shards do\n" +
			"not fit on one server, add --without-shards, and fill them with `oarlock rollback` once all have joined.",
	}, func(c *cobra.Command, path string, _ []string) error {
		if err := backup.check(); err != nil {
			return withCode(exitUsage, err)
		}
		if backup.from != "" && !c.Flags().Changed("members") {
			members = 1 // The other servers join after the restore.
		}
		out := textOutput(asJSON)
		conf, fresh, err := loadOrGenerate(c, out, path, members, data, port)
		if err != nil {
			return err
		}
		if backup.from != "" {
			return backup.restore(c.Context(), path, conf, fresh, onlyMember, force, asJSON)
		}
		chosen := conf.Members
		if onlyMember != 0 {
			m, err := conf.Member(raft.ServerID(onlyMember))
			if err != nil {
				return withCode(exitUsage, err)
			}
			chosen = []config.Member{m}
		}
		if !fresh { // A cluster whose id was just generated cannot have run.
			if err := refuseSecondBootstrap(conf, chosen, force); err != nil {
				return err
			}
		}
		advice := "nothing was changed"
		if onlyMember == 0 {
			advice += "; to format only one member, use --member ID"
		}
		if err := formatMembers(conf, chosen, advice); err != nil {
			return err
		}
		for _, m := range chosen {
			fmt.Fprintf(out, "formatted server %d in %s\n", m.ID, conf.DataDir(m))
		}
		fmt.Fprintln(out, startAdvice("each server", path, chosen[0].ID))
		return printJSONIf(asJSON, initObject(conf, chosen...))
	})
	backup.addFlags(c)
	c.Flags().IntVar(&members, "members", 3, "number of servers (only for a new CONFIG)")
	c.Flags().IntVar(&port, "port", 4501, "port of the first server (only for a new CONFIG)")
	c.Flags().StringVar(&data, "data", "data", "parent of the data directories, relative to CONFIG (only for a new CONFIG)")
	c.Flags().Uint64Var(&onlyMember, "member", 0, "format only the member with this id")
	c.Flags().BoolVar(&force, "force", false, "format even if the cluster seems to have run before")
	c.Flags().BoolVar(&asJSON, "json", false, "print the result as JSON")
	return c
}

func initObject(conf *config.Config, formatted ...config.Member) object {
	return object{
		"cluster": conf.Cluster.String(),
		"servers": listOf(formatted, func(m config.Member) object { return object{"id": m.ID, "directory": conf.DataDir(m)} }),
	}
}

// loadOrGenerate loads the configuration file, or generates it if it is missing. fresh reports that it was generated.
func loadOrGenerate(c *cobra.Command, out io.Writer, path string, members int, data string, port int) (conf *config.Config, fresh bool, err error) {
	conf, err = config.Load(path)
	if !errors.Is(err, os.ErrNotExist) {
		for _, name := range []string{"members", "port", "data"} {
			if err == nil && c.Flags().Changed(name) {
				err = fmt.Errorf("%s exists; --%s applies only when creating a new file; leave it out to use this file", path, name)
			}
		}
		return conf, false, withCode(exitUsage, err)
	}
	if c.Flags().Changed("member") {
		return nil, false, withCode(exitUsage, fmt.Errorf("%s does not exist; --member needs an existing file", path))
	}
	if conf, err = config.Generate(members, data, port); err != nil {
		return nil, false, withCode(exitUsage, err)
	}
	if err := service.WriteConfig(conf, conf.Members[0], path); err != nil {
		return nil, false, err
	}
	fmt.Fprintf(out, "wrote %s: cluster %s, %d members on 127.0.0.1 from port %d\n", path, conf.Cluster, members, port)
	return conf, true, nil
}

// formatMembers formats the stores of the given members. If any of them already has a store, it fails and formats none.
func formatMembers(c *config.Config, members []config.Member, advice string) error {
	// Directories that are not empty come first, so that an existing store is found before anything has been changed.
	order := slices.Clone(members)
	slices.SortStableFunc(order, func(a, b config.Member) int { return cmp.Compare(emptyDirRank(c, a), emptyDirRank(c, b)) })
	for _, m := range order {
		err := service.Run(c, m, func() error {
			if err := os.MkdirAll(filepath.Dir(c.DataDir(m)), 0o700); err != nil {
				return err
			}
			return c.Format(m.ID)
		})
		recordFormat(c, m)
		if err != nil {
			if errors.Is(err, persistentlog.ErrFormatted) {
				return fmt.Errorf("server %d: %w; %s", m.ID, err, advice)
			}
			return fmt.Errorf("server %d: %w", m.ID, err)
		}
	}
	return nil
}

// emptyDirRank returns 1 if a member's data directory is missing or empty, and 0 otherwise. It is a sort key.
func emptyDirRank(c *config.Config, m config.Member) int {
	if entries, err := os.ReadDir(c.DataDir(m)); err != nil || len(entries) == 0 {
		return 1
	}
	return 0
}

// parseMember returns the member that the ID argument names.
func parseMember(c *config.Config, word string) (config.Member, error) {
	id, err := strconv.ParseUint(word, 10, 64)
	if err != nil {
		return config.Member{}, withCode(exitUsage, fmt.Errorf("ID %q is not a number; use the id of a member in %s", word, c.Path()))
	}
	m, err := c.Member(raft.ServerID(id))
	return m, withCode(exitUsage, err)
}
