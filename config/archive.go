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

// Archive configures the archiver inside a server. It corresponds to the [archive] table; see docs/archive.md.
type Archive struct {
	// Directory is where the server keeps the archive. If it is empty, the server runs no archiver. "{cluster}" is
	// replaced by the cluster id.
	Directory string
	// These fields have the same meaning as in archive.Options.
	Retention, FullInterval, Interval time.Duration
}

// archiver returns the function that runs a server's archiver, or nil if no archive directory is configured.
func (c *Config) archiver() node.Archiver {
	a := c.Archive
	if a.Directory == "" {
		return nil
	}
	store := archive.Directory(c.resolvePath(archive.Expand(a.Directory, c.Cluster)))
	return func(ctx context.Context, from *client.Client, logger *slog.Logger, problem func(error)) error {
		return archive.Run(ctx, from, store, archive.Options{
			Retention: a.Retention, FullInterval: a.FullInterval, Interval: a.Interval, Logger: logger, Problem: problem,
		})
	}
}

// checkArchive validates the [archive] table.
func (c *Config) checkArchive() error {
	if strings.Contains(c.Archive.Directory, "://") {
		return c.invalid("archive.directory", "a server can archive only to a directory; for a bucket, run `oarlock archive`")
	}
	return nil
}
