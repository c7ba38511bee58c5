// Package diskrows opens the rows.Store on disk. Package pebblestate implements it, because it shares that package's
// database code, but must not export it. So import that package too.
package diskrows

import (
	"io"
	"log/slog"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/rows"
)

// Options has the fields of pebblestate.Options that apply to rows.
type Options struct {
	Logger *slog.Logger
	FS     vfs.FS
	Share  int
}

// Open creates a store in an empty directory. Close it after the servers that use it.
var Open func(dir string, o Options) (rows.Store, io.Closer, error)
