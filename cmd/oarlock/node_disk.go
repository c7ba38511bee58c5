//go:build !nopebble

package main

import (
	"errors"
	"log/slog"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/statemachine/kv/diskkv"
	"github.com/oarlock/oarlock/statemachine/pebblestate"
)

func openDiskStore(dir string, cacheBytes, share int, logger *slog.Logger) (node.StoredMachine, error) {
	return diskkv.Open(dir, pebblestate.Options{CacheBytes: cacheBytes, Share: share, Logger: logger})
}

func isDiskStoreDamage(err error) bool { return errors.Is(err, pebblestate.ErrDamaged) }
