package config

import (
	"context"
	"log/slog"
	"strings"
	"time"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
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
func (c *Config) archiver() node.Archiver {
	a, options := c.Archive, c.ArchiveOptions()
	if a.Directory == "" {
		return nil
	}
	store := archive.Directory(c.resolvePath(archive.Expand(a.Directory, c.Cluster)))
	return func(ctx context.Context, from *client.Client, logger *slog.Logger, problem func(error)) error {
		o := options
		o.Logger, o.Problem = logger, problem
		return archive.Run(ctx, from, store, o)
	}
}

// checkArchive validates the [archive] table.
func (c *Config) checkArchive() error {
	if strings.Contains(c.Archive.Directory, "://") {
		return c.invalid("archive.directory", "a server can archive only to a directory; for a bucket, run `oarlock archive`")
	}
	return nil
}
