package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// restoreFlags holds the flags of `init --from-backup`.
type restoreFlags struct {
	from          string
	until         string
	partial       bool
	withoutShards bool
}

func (f *restoreFlags) addFlags(c *cobra.Command) {
	c.Flags().StringVar(&f.from, "from-backup", "", "create the first server of a new cluster from this backup file or archive (-: standard input)")
	c.Flags().StringVar(&f.until, "until", "",
		"with --from-backup: restore the state as of this log index or time (2026-01-31T14:05:00Z)")
	c.Flags().BoolVar(&f.partial, "partial", false, "with --from-backup: accept a backup that lacks groups, or their newest writes")
	c.Flags().BoolVar(&f.withoutShards, "without-shards", false, "with --from-backup: leave the data of the shards to a later rollback")
}

func (f *restoreFlags) check() error {
	switch {
	case f.from != "":
	case f.partial:
		return errors.New("--partial needs --from-backup")
	case f.until != "":
		return errors.New("--until needs --from-backup")
	case f.withoutShards:
		return errors.New("--without-shards needs --from-backup")
	}
	return nil
}

// restore creates the first server of a new cluster from the backup. If it fails and fresh is true, it deletes the
// configuration file that the command has just written.
func (f *restoreFlags) restore(ctx context.Context, path string, conf *config.Config, fresh bool, only uint64, force, asJSON bool) error {
	m := conf.Members[0]
	if only != 0 {
		var err error
		if m, err = conf.Member(raft.ServerID(only)); err != nil {
			return withCode(exitUsage, err)
		}
	}
	if !fresh {
		if err := refuseSecondRestore(conf, m, force); err != nil {
			return err
		}
	}
	var info backup.Info
	source, err := openSource(f.from, f.until)
	if err == nil {
		info, err = f.writeStore(ctx, conf, m, source)
		recordFormat(conf, m)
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
	if asJSON {
		result := initObject(conf, m)
		result["backup"] = backupObject(info, true)
		return printJSON(result)
	}
	if len(info.Parts) > 0 {
		printMissing(stdout, info.Missing)
		if n := len(info.Missing); n > 0 && info.BelongsToCatalog(info.Missing[n-1].Group) {
			fmt.Fprintf(stdout, "a missing shard is unavailable until you run: oarlock recover %s --group N, with --from-backup FILE or --empty\n", shell.Word(path))
		}
		fmt.Fprintf(stdout, "restored server %d in %s: %s of cluster %s, the oldest from a backup of %s\n",
			m.ID, conf.DataDir(m), countGroups(info), info.Cluster, formatExactTime(oldestMoment(info)))
	} else {
		fmt.Fprintf(stdout, "restored server %d in %s: the state of cluster %s after entry %d\n",
			m.ID, conf.DataDir(m), info.Cluster, info.Last)
		if at := restoredTime(info, source); !at.IsZero() {
			fmt.Fprintf(stderr, "the state is as of %s\n", formatExactTime(at)) // Scripts parse standard output.
		}
	}
	if info.LacksShards {
		fmt.Fprintln(stdout, "the backup lacks the shards of its cluster, so the new cluster has none")
	}
	if info.Application != "" {
		fmt.Fprintf(stdout, "application: %s\n", describeApplication(info.Application, info.Version))
	}
	fmt.Fprintln(stdout, startAdvice("the server", path, m.ID))
	fmt.Fprintf(stdout, "then, for each other server: oarlock join %s ID\n", shell.Word(path))
	f.adviseRollbacks(path, info, source.At.Time)
	fmt.Fprintln(stdout, "unless this is only a test copy, never start a server of the old cluster again")
	return nil
}

// adviseRollbacks prints the commands that bring the data that --without-shards has left out.
func (f *restoreFlags) adviseRollbacks(path string, info backup.Info, at time.Time) {
	if !f.withoutShards || len(info.Shards) == 0 {
		return
	}
	sourceArgs := shell.Word(f.from)
	if f.from == stdioName {
		sourceArgs = "FILE"
	}
	if !at.IsZero() {
		sourceArgs += " --until " + at.UTC().Format(time.RFC3339Nano)
	}
	fmt.Fprintln(stdout, "the shards are unavailable, and their data is only in the backup; once all servers are members, run:")
	for _, set := range info.Shards {
		fmt.Fprintf(stdout, "  oarlock rollback %s %s --shards %s --other-cluster\n", shell.Word(path), sourceArgs, shell.Word(set.Name))
	}
}

// writeStore creates a member's data directory from the source.
func (f *restoreFlags) writeStore(ctx context.Context, conf *config.Config, m config.Member, source offline.Source) (info backup.Info, err error) {
	o := node.RestoreOptions{Partial: f.partial, WithoutShards: f.withoutShards}
	o.Until, o.UntilTime = source.Until()
	source.At.Partial = f.partial
	if f.withoutShards {
		source.At.Omit = func(set string, _ int) bool { return set != "" }
	}
	restore := func(from io.Reader) error {
		spec, err := conf.InternalSpec(m.ID)
		if err == nil {
			info, err = node.Restore(spec, from, o)
		}
		return err
	}
	asService := func(from io.Reader) error { return service.Run(conf, m, func() error { return restore(from) }) }
	switch {
	case f.from == stdioName:
		err = asService(bufio.NewReader(os.Stdin))
	case source.Archive != nil:
		err = service.RunWithArchive(conf, m, f.from, func() error { return withPartialAdvice(source.Stream(ctx, restore)) })
	default:
		err = source.Stream(ctx, asService) // Open the file before dropping root: the service's user may be unable to read it.
	}
	return info, err
}

// restoredTime returns the time of a restored state, or zero if the backup does not record it.
func restoredTime(info backup.Info, source offline.Source) (at time.Time) {
	switch {
	case !source.At.Time.IsZero():
		return source.At.Time
	case source.At.Index == 0 || source.Archive != nil:
		return info.Taken
	}
	for _, m := range info.Moments {
		if m.Index >= info.Last {
			return m.Time
		}
	}
	return at
}
