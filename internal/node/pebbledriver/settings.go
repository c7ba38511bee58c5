// Package pebbledriver connects the Pebble log and the tables on disk to package node. It is a separate package so that
// programs that use neither do not link Pebble. The build tag nopebble leaves Pebble out of all other programs, too.
package pebbledriver

import "time"

// Settings are the options of the Pebble log that a configuration can set.
type Settings struct {
	MemtableBytes, CacheBytes, OpenFilesMax int
	CloseTimeout                            time.Duration
}
