package pebblelog

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
)

// Options configures a store. Fields left at zero use their defaults.
type Options struct {
	// MemtableBytes is the size of a memtable, which buffers writes in memory until they are flushed to a table file.
	// Two memtables may exist at once. Default: 64 MiB. Range: 1 MiB to 1 GiB.
	MemtableBytes int
	// CacheBytes is the size of Pebble's block cache, which serves reads for lagging followers. Default: 8 MiB.
	// Minimum: 1 MiB.
	CacheBytes int
	// OpenFilesMax is the maximum number of open table files. Default: 256. Minimum: 16.
	OpenFilesMax int
	// CloseTimeout is the maximum time that Close waits for the disk. Default: 10 s.
	CloseTimeout time.Duration
	// WALPrepareBytes is the number of bytes of each write-ahead log file to zero-fill in advance, which speeds up
	// syncs. A smaller amount is used for the first few files. A negative value disables zero-filling.
	// Default: slightly more than MemtableBytes, or disabled if FS is set.
	WALPrepareBytes int
	// Logger receives log lines. Default: nothing is logged.
	Logger *slog.Logger
	// FS overrides the file system, for tests. Default: the operating system's file system.
	FS vfs.FS
}

const (
	memtableBytesDefault = 64 << 20
	memtableBytesMin     = 1 << 20
	memtableBytesMax     = 1 << 30
	cacheBytesDefault    = 8 << 20
	cacheBytesMin        = 1 << 20
	cacheBytesMax        = min(1<<40, math.MaxInt/2) // MaxInt/2 is the limit on 32-bit systems.
	walPrepareBytesMax   = min(2*memtableBytesMax, math.MaxInt)
	openFilesDefault     = 256
	openFilesMin         = 16
	closeTimeoutDefault  = 10 * time.Second
)

// withDefaults returns o with each zero field set to its default.
func (o Options) withDefaults() Options {
	o.MemtableBytes = cmp.Or(o.MemtableBytes, memtableBytesDefault)
	o.CacheBytes = cmp.Or(o.CacheBytes, cacheBytesDefault)
	o.OpenFilesMax = cmp.Or(o.OpenFilesMax, openFilesDefault)
	o.CloseTimeout = cmp.Or(o.CloseTimeout, closeTimeoutDefault)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.WALPrepareBytes == 0 && o.FS == nil {
		o.WALPrepareBytes = int(walFileBytes(int64(o.MemtableBytes)))
	}
	o.WALPrepareBytes = max(o.WALPrepareBytes, 0)
	if o.FS == nil {
		o.FS = storedir.PrivateFS(vfs.Default)
	}
	return o
}

// walFileBytes returns the largest expected size of a write-ahead log file for a memtable of the given size.
func walFileBytes(memtable int64) int64 { return memtable + memtable/8 }

// Validate returns an error that lists all invalid settings.
func (o Options) Validate() error {
	var errs []error
	within := func(name string, value, low, high int) {
		if value != 0 && (value < low || value > high) {
			errs = append(errs, fmt.Errorf("pebblelog: %s is %d, must be from %d to %d", name, value, low, high))
		}
	}
	within("MemtableBytes", o.MemtableBytes, memtableBytesMin, memtableBytesMax)
	within("CacheBytes", o.CacheBytes, cacheBytesMin, cacheBytesMax)
	within("OpenFilesMax", o.OpenFilesMax, openFilesMin, 1<<20)
	if o.CloseTimeout < 0 {
		errs = append(errs, fmt.Errorf("pebblelog: CloseTimeout is %s, must not be negative", o.CloseTimeout))
	}
	if o.WALPrepareBytes > walPrepareBytesMax {
		errs = append(errs, fmt.Errorf("pebblelog: WALPrepareBytes is %d, must be at most %d", o.WALPrepareBytes, walPrepareBytesMax))
	}
	return errors.Join(errs...)
}

// pebbleOptions tunes Pebble for a log. Memtables are large, and tables rarely overlap. Compression is off, because
// most entries are compacted before anyone reads them. Level 0 may hold many tables, so that a burst does not stall a
// Save.
func (o Options) pebbleOptions(fs vfs.FS, f *pebblefence.Fence) *pebble.Options {
	p := &pebble.Options{
		FS:                          fs,
		FormatMajorVersion:          diskFormat,
		CacheSize:                   int64(o.CacheBytes),
		MemTableSize:                uint64(o.MemtableBytes),
		MemTableStopWritesThreshold: 2,
		MaxOpenFiles:                o.OpenFilesMax,
		L0CompactionThreshold:       4,
		L0StopWritesThreshold:       48,
		LBaseMaxBytes:               4 * int64(o.MemtableBytes),
		FlushSplitBytes:             16 << 20,
		CompactionConcurrencyRange:  func() (int, int) { return 1, 2 },
		Merger:                      saveRangeMerger,
	}
	f.Attach(p)
	for i := range p.TargetFileSizes {
		p.TargetFileSizes[i] = 16 << 20
	}
	for i := range p.Levels {
		// Keep table blocks small: after a checksum mismatch, Pebble tries flipping every bit of the block.
		p.Levels[i].BlockSize = 4 << 10
	}
	p.ApplyCompressionSettings(func() pebble.DBCompressionSettings { return pebble.DBCompressionNone })
	return p
}
