package main

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
)

// restoreFlags holds the flags of `init --from-backup`.
type restoreFlags struct {
	from    string
	until   string
	partial bool
}

func (f *restoreFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.from, "from-backup", "", "create the first server of a new cluster from this backup file or archive (-: standard input)")
	c.Flags().StringVar(&f.until, "until", "",
		"with --from-backup: restore the state as of this log index or time (2026-01-31T14:05:00Z)")
	c.Flags().BoolVar(&f.partial, "partial", false, "with --from-backup: accept a backup that lacks groups")
}

// restore creates the first server of a new cluster from the backup. If it fails and fresh is true, it deletes the
// configuration file that the command has just written.
func (f *restoreFlags) restore(path string, conf *config.Config, fresh bool, only uint64) error {
	m := conf.Members[0]
	if only != 0 {
		var err error
		if m, err = conf.Member(raft.ServerID(only)); err != nil {
			return withCode(exitUsage, err)
		}
	}
	if !fresh {
		// Refuse if the cluster is already running: restoring a second server would create a second cluster with the same id.
		// Ignore the configuration's founder settings, because they may come from the old cluster.
		if err := refuseSecondBootstrap(conf, []config.Member{m}, true); err != nil {
			return err
		}
	}
	o, err := parseUntil(f.until)
	o.Partial = f.partial
	var info backup.Info
	restoreFrom := func(from io.Reader) error {
		return service.Run(conf, m, func() (err error) {
			info, err = conf.Restore(m.ID, from, o)
			return err
		})
	}
	switch {
	case err != nil:
	case f.from == stdioName:
		err = restoreFrom(bufio.NewReader(os.Stdin))
	case isArchive(f.from):
		err = service.RunWithArchive(conf, m, f.from, func() (err error) {
			info, err = restoreFromArchive(conf, m.ID, f.from, o)
			return err
		})
	default:
		err = backup.WithFile(f.from, restoreFrom) // Open the file before dropping root: the service's user may be unable to read it.
	}
	if err != nil {
		if fresh {
			if removeErr := os.Remove(path); removeErr != nil {
				err = fmt.Errorf("%w (cannot remove %s, which this command wrote: %w)", err, path, removeErr)
			} else {
				err = fmt.Errorf("%w; removed %s, which this command had just created", err, path)
			}
		}
		return fmt.Errorf("server %d: %w; nothing was changed", m.ID, err)
	}
	if len(info.Parts) > 0 {
		printMissing(stdout, info.Missing)
		if n := len(info.Missing); n > 0 && info.BelongsToCatalog(info.Missing[n-1].Group) {
			fmt.Fprintf(stdout, "a missing shard is unavailable until you run: oarlock recover %s --group N, with --from-backup FILE or --empty\n", path)
		}
		fmt.Fprintf(stdout, "restored server %d in %s: %s of cluster %s, the oldest from a backup of %s\n",
			m.ID, conf.DataDir(m), countGroups(info), info.Cluster, formatExactTime(oldestMoment(info)))
	} else {
		fmt.Fprintf(stdout, "restored server %d in %s: the state of cluster %s after entry %d\n",
			m.ID, conf.DataDir(m), info.Cluster, info.Last)
		if at := restoredTime(info, o, isArchive(f.from)); !at.IsZero() {
			fmt.Fprintf(stderr, "the state is as of %s\n", formatExactTime(at)) // Scripts parse standard output.
		}
	}
	warnOfShards(info.LacksShards)
	if info.Application != "" {
		fmt.Fprintf(stdout, "application: %s\n", describeApplication(info.Application, info.Version))
	}
	fmt.Fprintln(stdout, startAdvice("the server", path, m.ID))
	fmt.Fprintf(stdout, "then, for each other server: oarlock join %s ID\n", path)
	fmt.Fprintln(stdout, "unless this is only a test copy, never start a server of the old cluster again")
	return nil
}

// restoredTime returns the time of a restored state, or zero if the backup does not record it.
func restoredTime(info backup.Info, o config.RestoreOptions, fromArchive bool) (at time.Time) {
	switch {
	case !o.UntilTime.IsZero():
		return o.UntilTime
	case o.Until == 0 || fromArchive:
		return info.Taken
	}
	for _, m := range info.Moments {
		if m.Index >= info.Last {
			return m.Time
		}
	}
	return at
}
