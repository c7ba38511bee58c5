//go:build !nopebble

package pebbledriver

import (
	"io"
	"log/slog"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/internal/rows/diskrows"
	"github.com/oarlock/oarlock/internal/system/descriptors"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	_ "github.com/oarlock/oarlock/statemachine/pebblestate" // sets diskrows.Open
)

// New returns the driver for node.LogPebble.
//
// Go compiles Pebble's generic types again in each package that can reach them through a signature or an inlined body. So
// this function is not inlined, and Settings has no methods.
//
//go:noinline
func New(s Settings) node.LogDriver {
	return node.LogDriver{
		Component: "pebble",
		Format: func(dir string, identity persistentlog.Identity) error {
			return pebblelog.Format(dir, identity, LogOptions(s, slog.New(slog.DiscardHandler)))
		},
		Open: func(dir string, logger *slog.Logger) (persistentlog.PersistentLog, error) {
			return pebblelog.Open(dir, LogOptions(s, logger))
		},
	}
}

// OpenRows is the node.OpenRows for tables on disk.
func OpenRows(dir string, logger *slog.Logger) (rows.Store, io.Closer, error) {
	return diskrows.Open(dir, diskrows.Options{Logger: logger})
}

// LogOptions returns the options with which the driver opens a log.
func LogOptions(s Settings, logger *slog.Logger) pebblelog.Options {
	return pebblelog.Options{
		MemtableBytes: s.MemtableBytes, CacheBytes: s.CacheBytes, OpenFilesMax: limitOpenFiles(s.OpenFilesMax),
		CloseTimeout: s.CloseTimeout, Logger: logger,
	}
}

// limitOpenFiles lowers the configured number of open files if the process has a low descriptor limit. Clients may use
// half of the descriptors. The log gets half of the rest, which leaves some for snapshots and for other servers.
func limitOpenFiles(configured int) int {
	const pebbleMin = 16
	if reserved := descriptors.Reserve(2 * configured); reserved > 0 && configured > pebbleMin {
		return max(pebbleMin, min(configured, reserved/2))
	}
	return configured
}
