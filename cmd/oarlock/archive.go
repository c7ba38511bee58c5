package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/service"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/text/units"
	"github.com/oarlock/oarlock/raft"
)

func newArchive() *cobra.Command {
	var o archive.Options
	var group groupFlag
	var dryRun, asJSON, isNew bool
	c := &cobra.Command{
		Use:   "archive [CONFIG] DESTINATION",
		Short: "Archive a running cluster, so that any second can be restored",
		Long: "Follows the cluster until it is stopped, and keeps full backups and the log between them in DESTINATION:\n" +
			"a directory or s3://BUCKET/PREFIX. {cluster} in DESTINATION stands for the cluster id. The command\n" +
			"continues an existing archive, and keeps retrying while the cluster or DESTINATION is unavailable.\n\n" +
			"An archive holds all groups of one cluster, unencrypted. These commands read it:\n" +
			"  oarlock backup --info DESTINATION\n" +
			"  oarlock rollback CONFIG DESTINATION --until TIME\n" +
			"  oarlock backup --from-archive DESTINATION --until TIME FILE\n\n" + restoreHelp + "\n\n" +
			"For S3, set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or use ~/.aws/credentials or a web identity. Set\n" +
			"AWS_ENDPOINT_URL for a service other than Amazon's, and AWS_REGION for Amazon's.",
		Args: func(c *cobra.Command, given []string) error {
			if len(given) == 0 || len(given) == 1 && strings.HasSuffix(given[0], ".toml") {
				return exactArgs("DESTINATION")(c, nil)
			}
			return configAndFileArgs(c, given)
		},
		RunE: func(c *cobra.Command, a []string) error {
			path, destination := configAndFile(c, a)
			if err := checkDestination("DESTINATION", destination); err != nil {
				return err
			}
			if err := prepareTarget(c, path); err != nil {
				return err
			}
			conf, err := target{path: path, redirects: true}.load(c.Context())
			if err != nil {
				return err
			}
			if err := applyArchiveDefaults(c, conf, &o); err != nil {
				return withCode(exitUsage, err)
			}
			if dryRun {
				return printExpiry(c.Context(), conf, destination, group, o, asJSON)
			} else if asJSON {
				return withCode(exitUsage, errors.New("--json needs --dry-run"))
			}
			if err := refuseVerb(c, destination); err != nil {
				return err
			}
			return runArchive(c.Context(), conf, destination, group, isNew, o)
		},
	}
	c.Flags().Var((*durationFlag)(&o.Retention), "retention", "how far back states can be restored (default: archive.retention, 7d)")
	c.Flags().Var((*durationFlag)(&o.FullInterval), "full-interval", "time between full backups (default: archive.full_interval, 24h)")
	c.Flags().Var((*durationFlag)(&o.Interval), "interval", "time between writes of new entries (default: archive.interval, 1s)")
	c.Flags().BoolVar(&isNew, "new", false, "begin an archive in an empty directory, although the cluster already has one")
	c.Flags().BoolVar(&dryRun, "dry-run", false, "show what the retention would delete, but change nothing")
	c.Flags().BoolVar(&asJSON, "json", false, "with --dry-run: print JSON")
	group.addTo(c, groupFilterHelp)
	return c
}

// durationFlag is a flag that parses durations as the configuration file does, so it also accepts days.
type durationFlag time.Duration

func (d *durationFlag) Type() string { return "duration" }

func (d *durationFlag) String() string {
	if *d == 0 {
		return "" // the help then shows no default
	}
	return units.FormatDuration(time.Duration(*d))
}

func (d *durationFlag) Set(text string) error {
	parsed, err := units.ParseDuration(text)
	*d = durationFlag(parsed)
	return err
}

// applyArchiveDefaults uses the configuration's value for each duration flag that the user omitted.
func applyArchiveDefaults(c *cobra.Command, conf *config.Config, o *archive.Options) error {
	for _, f := range []struct {
		name       string
		value      *time.Duration
		configured time.Duration
	}{
		{"retention", &o.Retention, conf.ArchiveOptions().Retention},
		{"full-interval", &o.FullInterval, conf.Archive.FullInterval},
		{"interval", &o.Interval, conf.Archive.Interval},
	} {
		if !c.Flags().Changed(f.name) {
			*f.value = f.configured
		} else if *f.value <= 0 {
			return fmt.Errorf("--%s is %v; use a positive duration", f.name, *f.value)
		}
	}
	return nil
}

func runArchive(ctx context.Context, conf *config.Config, destination string, group groupFlag, isNew bool, o archive.Options) (err error) {
	if _, err := openStore(destination); err != nil { // report an invalid destination before waiting for the cluster
		return err
	}
	log, err := openLog(conf, stderr)
	if err != nil {
		return err
	}
	o.Logger = log.With(config.ComponentKey, "archive")
	c, err := newAdminClient(conf, group.id)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	ctx, stop := signalContext(ctx)
	defer stop()
	if err := watchClientTLS(ctx, conf, o.Logger); err != nil {
		return err
	}
	preferCommonestHistory(conf, c, 0)
	cluster, status := awaitCluster(ctx, c, o.Logger)
	if ctx.Err() != nil {
		return nil
	}
	destination = archive.Expand(destination, cluster)
	store, err := openStore(destination)
	if err != nil {
		return err
	}
	var owner datadir.Owner
	if !strings.Contains(destination, "://") {
		if err := refuseWrongDisk(ctx, store, status.Archived, isNew); err != nil {
			return err
		}
		owner = service.OutputOwner(conf, destination)
	}
	return owner.Run(func() error { return archive.Run(ctx, c, store, o) })
}

// printExpiry prints what runArchive would delete.
func printExpiry(ctx context.Context, conf *config.Config, destination string, group groupFlag, o archive.Options, asJSON bool) (err error) {
	c, err := newAdminClient(conf, group.id)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, c.Close()) }()
	cluster, _, err := c.Identity(ctx)
	if err != nil {
		return err
	}
	store, err := openStore(archive.Expand(destination, cluster))
	if err != nil {
		return err
	}
	e, err := archive.DryRun(ctx, c, store, o)
	if err != nil {
		return err
	}
	out, view := textOutput(asJSON), object{
		"retention_seconds": e.Retention.Seconds(), "objects": e.Objects, "full_backups": e.Fulls, "bytes": e.Bytes,
		"deleted_shards": append([]raft.GroupID{}, e.DeletedShards...),
	}
	if e.Earliest.IsZero() {
		fmt.Fprintf(out, "%s holds no archive yet\n", store)
	} else {
		view["earliest"] = formatExactTime(e.Earliest)
		fmt.Fprintf(out, "a retention of %s would delete %d objects (%s), including %d full backups\n",
			units.FormatDuration(e.Retention), e.Objects, units.FormatRoundedSize(e.Bytes), e.Fulls)
		fmt.Fprintf(out, "no time before %s would be left\n", view["earliest"])
	}
	if len(e.DeletedShards) > 0 {
		fmt.Fprintf(out, "%d deleted shards could no longer be restored\n", len(e.DeletedShards))
	}
	fmt.Fprintln(out, dryRunOutcome)
	return printJSONIf(asJSON, view)
}

// refuseWrongDisk returns an error if a directory is empty or absent, as it is below the mount point of a missing disk. It
// also refuses a needless --new, which would disable that check for good in a service's command line.
func refuseWrongDisk(ctx context.Context, directory archive.Store, wasArchived, isNew bool) error {
	objects, err := directory.List(ctx, "")
	isEmpty := len(objects) == 0 && osfile.IgnoreMissing(err) == nil // The archiver reports any other error.
	hasArchive := slices.ContainsFunc(objects, func(o archive.Object) bool {
		_, ok := archive.NameTime(o.Name)
		return ok
	})
	switch {
	case isNew && hasArchive:
		return fmt.Errorf("%s already has an archive: to continue it, remove --new", directory)
	case !isNew && wasArchived && isEmpty:
		return fmt.Errorf("%s has no archive, but the cluster was archived before: mount the archive's disk; to begin "+
			"another archive there, pass --new once", directory)
	}
	return nil
}

// awaitCluster waits until a server answers or ctx ends. It returns the cluster's id, and the status of the first archived group.
func awaitCluster(ctx context.Context, c *client.Client, log *slog.Logger) (raft.ClusterID, client.GroupStatus) {
	for logged := false; ; logged = true {
		status, err := c.Group(cmp.Or(c.ChosenGroup(), raft.DefaultGroup)).Status(ctx)
		if err == nil && len(status.Groups) == 1 {
			return status.Cluster, status.Groups[0]
		}
		if !logged && ctx.Err() == nil {
			log.Warn("the archiver cannot reach the cluster; it will try again", "error", err)
		}
		if !clock.Sleep(ctx, time.Second) {
			return raft.ClusterID{}, client.GroupStatus{}
		}
	}
}
