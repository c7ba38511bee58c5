package config

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/system/osfile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/internal/text/shell"
	"github.com/oarlock/oarlock/raft"
)

// Archive configures the archiver inside a server. It corresponds to the [archive] table; see docs/operate/backup.md#start-an-archive.
type Archive struct {
	// Directory is where the server keeps the archive. If it is empty, the server runs no archiver. "{cluster}" is
	// replaced by the cluster id.
	Directory string
	// These fields have the same meaning as in archive.Options.
	Retention, FullInterval, Interval time.Duration
}

// ArchiveOptions returns the durations of the [archive] table. Retention is zero if it was left at its default, so that it
// does not shorten the retention that an archive has recorded.
func (c *Config) ArchiveOptions() archive.Options {
	o := archive.Options{Retention: c.Archive.Retention, FullInterval: c.Archive.FullInterval, Interval: c.Archive.Interval}
	if _, set := c.lines["archive.retention"]; !set && o.Retention == archive.DefaultRetention {
		o.Retention = 0
	}
	return o
}

// archiver returns the function that runs a server's archiver, or nil if no archive directory is configured.
func (c *Config) archiver(data datadir.Dir) node.Archiver {
	if c.Archive.Directory == "" {
		return nil
	}
	a := &serverArchiver{
		store: archive.Directory(c.resolvePath(archive.Expand(c.Archive.Directory, c.Cluster))), options: c.ArchiveOptions(),
		data: data, file: workdir.Absolute(cmp.Or(c.path, data.ClusterFile())), remembers: c.Log.Kind != LogMemory,
	}
	return a.run
}

// serverArchiver keeps a server from beginning its archive again below the mount point of a missing disk
// (design/backups.md#missing-disks).
type serverArchiver struct {
	store     archive.Store // its String is the directory's absolute path
	options   archive.Options
	data      datadir.Dir
	file      string // the configuration for the oarlock command
	remembers bool   // false if the server has no data directory
}

// run is a node.Archiver.
func (a *serverArchiver) run(ctx context.Context, from *client.Client, logger *slog.Logger, problem func(error)) error {
	o := a.options
	o.Logger, o.Problem = logger, problem
	if !a.remembers {
		return archive.Run(ctx, from, a.store, o)
	}
	known, unreadable := a.data.Archives()
	isKnown := slices.Contains(known, a.store.String())
	if unreadable != nil {
		logger.Warn("cannot read where the server has archived, so it begins no archive", "error", unreadable)
	}
	if isKnown || unreadable != nil {
		if err := a.refuseEmpty(ctx, from.ChosenGroup()); err != nil {
			return err
		}
	}
	// Run reports nil after its first write, and when it stands by. It has then accepted the directory's contents.
	noteOutcome := func(outcome error) {
		if outcome != nil || isKnown {
			return
		}
		var err error
		if isKnown, err = a.remember(context.WithoutCancel(ctx), known); err != nil {
			logger.Warn("cannot record where the server archives", "error", err)
		}
	}
	o.Problem = func(err error) {
		noteOutcome(err)
		problem(err)
	}
	err := archive.Run(ctx, from, a.store, o)
	noteOutcome(err) // It may have stored only a full backup.
	return err
}

func (a *serverArchiver) isEmpty(ctx context.Context) (bool, error) {
	objects, err := a.store.List(ctx, "")
	return len(objects) == 0, osfile.IgnoreMissing(err)
}

// remember adds the directory to the known ones, unless it is still empty.
func (a *serverArchiver) remember(ctx context.Context, known []string) (added bool, err error) {
	if empty, err := a.isEmpty(ctx); err != nil || empty {
		return false, err
	}
	err = a.data.SaveArchives(append(slices.Clone(known), a.store.String()))
	return err == nil, err
}

func (a *serverArchiver) refuseEmpty(ctx context.Context, group raft.GroupID) error {
	if empty, err := a.isEmpty(ctx); err != nil || !empty {
		return err
	}
	command := fmt.Sprintf("oarlock archive %s %s --new", shell.Word(a.file), shell.Word(a.store.String()))
	if group != 0 {
		command += fmt.Sprintf(" --group %d", group)
	}
	return fmt.Errorf("%s has no archive, but this server has archived there before: mount the archive's disk; to begin "+
		"another archive there, run `%s` until it logs `stored a full backup`", a.store, command)
}

// checkArchive validates the [archive] table.
func (c *Config) checkArchive() error {
	if strings.Contains(c.Archive.Directory, "://") {
		return c.invalid("archive.directory", "a server can archive only to a directory; for a bucket, run `oarlock archive`")
	}
	return nil
}
