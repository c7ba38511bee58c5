package pebblelog

import (
	"strings"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
)

var _ persistentlog.Roomy = (*Log)(nil)

// backgroundBytes returns the disk space that Pebble may need at any time: tables for both memtables, and one more
// write-ahead log file.
func (o Options) reserveWork() int64 { return 3 * int64(o.MemtableBytes) }

// Room implements persistentlog.Roomy.
func (l *Log) Room() persistentlog.Room {
	room := l.reserve.Room()
	if room != nil {
		l.fs.room.Store(&room)
	}
	return room
}

// reserveSizer grows the reserve along with the database. Pebble's background writes are proportional to the stored
// data, so a small store needs only a small reserve.
type growth struct {
	reserve *storedir.Reserve
	most    int64
	holds   atomic.Int64
}

// newReserveSizer sizes the reserve for the files that already exist in the database directory.
func newGrowth(f vfs.FS, dir string, reserve *storedir.Reserve, most int64) *growth {
	g := &growth{reserve: reserve, most: most}
	bytes := int64(2 * memtableBytesFirst)
	names, err := f.List(dir)
	if err != nil {
		bytes = most // Open reports the error later.
	}
	for _, name := range names {
		if info, err := f.Stat(f.PathJoin(dir, name)); err == nil && !strings.HasPrefix(name, spareName) {
			bytes += info.Size()
		}
	}
	g.add(bytes)
	return g
}

// addWritten records that the database has grown by the given number of bytes.
func (g *growth) add(bytes int64) {
	if g != nil {
		g.reserve.SetWork(min(g.most, 3*g.holds.Add(bytes)))
	}
}
