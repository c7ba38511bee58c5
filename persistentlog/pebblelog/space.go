package pebblelog

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

var _ persistentlog.SpaceManaged = (*Log)(nil)

// backgroundBytes returns the disk space that Pebble may need at any time: tables for both memtables, and one more
// write-ahead log file.
func (o Options) backgroundBytes() int64 { return 3 * int64(o.MemtableBytes) }

// Room implements persistentlog.SpaceManaged.
func (l *Log) Room() persistentlog.SpaceManager {
	space := l.reserve.Room()
	if space != nil {
		l.wal.space.Store(&space)
	}
	return space
}

// reserveSizer increases the reserved disk space as the database grows. Pebble's background writes are proportional to
// the stored data, so a small store needs only a small reserve.
type reserveSizer struct {
	reserve     *storedir.Reserve
	bytesMax    int64
	storedBytes atomic.Int64
}

// newReserveSizer sizes the reserve for the files that already exist in the database directory.
func newReserveSizer(f vfs.FS, dir string, reserve *storedir.Reserve, most int64) *reserveSizer {
	g := &reserveSizer{reserve: reserve, bytesMax: most}
	bytes := int64(2 * firstMemtableBytes)
	names, err := f.List(dir)
	if err != nil {
		bytes = most // Open reports the error later.
	}
	for _, name := range names {
		if info, err := f.Stat(f.PathJoin(dir, name)); err == nil && !strings.HasPrefix(name, spareName) {
			bytes += info.Size()
		}
	}
	g.addWritten(bytes)
	return g
}

// addWritten records that the database has grown by the given number of bytes.
func (g *reserveSizer) addWritten(bytes int64) {
	if g != nil {
		g.reserve.SetBackgroundBytes(min(g.bytesMax, 3*g.storedBytes.Add(bytes)))
	}
}
