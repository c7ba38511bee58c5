//go:build nopebble

package pebbledriver

import (
	"errors"
	"fmt"
	"io"
	"log/slog"

	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/rows"
	"github.com/oarlock/oarlock/persistentlog"
)

// OpenRows always fails, because this build does not include Pebble.
func OpenRows(string, *slog.Logger) (rows.Store, io.Closer, error) {
	return nil, nil, errors.New("that needs Pebble, but this program was built with the tag nopebble: build it without that tag")
}

// New returns a driver that refuses every call, because this build does not include Pebble.
func New(Settings) node.LogDriver {
	refuse := func(dir string) error {
		return fmt.Errorf("%s needs the Pebble log, but this program was built with the tag nopebble: "+
			"build it without that tag, or use a new store with log.kind = %q", dir, node.LogSegments)
	}
	return node.LogDriver{
		Component: "pebble",
		Format:    func(dir string, _ persistentlog.Identity) error { return refuse(dir) },
		Open:      func(dir string, _ *slog.Logger) (persistentlog.PersistentLog, error) { return nil, refuse(dir) },
	}
}
