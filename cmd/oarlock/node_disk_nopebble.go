//go:build nopebble

package main

import (
	"errors"
	"log/slog"

	"github.com/oarlock/oarlock/internal/node"
)

func openDiskStore(string, int, int, *slog.Logger) (node.StoredMachine, error) {
	return nil, errors.New(`kv.storage = "disk" needs Pebble, but this program was built with the tag nopebble: build it without that tag`)
}

func isDiskStoreDamage(error) bool { return false }
