// Package diskrows opens the rows.Store on disk. Package pebblestate implements it, because it shares that package's
// database code, but must not export it. So import that package too.
package diskrows

import (
	"io"
	"log/slog"
	"math/rand/v2"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/rows"
)

// Options has the fields of pebblestate.Options that apply to rows.
type Options struct {
	Logger *slog.Logger
	FS     vfs.FS
	Share  int

	// Only tests set these.
	MemtableBytes int
	Sizes         Sizes
}

// Sizes has the thresholds of a database that small data would never reach. None of them may change a result. A zero
// selects the default.
type Sizes struct {
	PartBytes     int // a snapshot takes a new iterator after this much
	GapBytes      int // limits the memory of the known gaps
	GapSteps      int // a gap is worth recording if it saves this many of Pebble's steps
	SingleDeletes int // a tree with this many rows is dropped as one range
	UndoBytes     int // a larger undo buffer is not kept for the next command
	LoadBytes     int // see rows.Store.LoadBytesMax
	BatchBytes    int // a restore writes the deadlines, which do not arrive in order, in batches of this size
	StagedBytes   int // a restore begins a new table after this much
	SyncBytes     int // a restore flushes a table to disk after this much, so that it does not delay the log's syncs for long
}

// RandomSizes returns sizes for a random test, most of which a few rows exceed.
func RandomSizes(r *rand.Rand) Sizes {
	upTo := func(bits int) int { return 1 + r.IntN(1<<r.IntN(bits+1)) }
	return Sizes{
		PartBytes: upTo(10), GapBytes: 100 * upTo(10), GapSteps: upTo(5), SingleDeletes: upTo(7), UndoBytes: upTo(8),
		LoadBytes: 2000 * upTo(6), BatchBytes: upTo(12), StagedBytes: 200 * upTo(10), SyncBytes: upTo(16),
	}
}

// Open creates a store in an empty directory. Close it after the servers that use it.
var Open func(dir string, o Options) (rows.Store, io.Closer, error)
