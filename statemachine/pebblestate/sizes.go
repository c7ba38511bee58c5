package pebblestate

import (
	"cmp"

	"github.com/oarlock/oarlock/internal/rows/diskrows"
)

const (
	gapStepsDefault = 32
	// Each deleted range slows all reads until the next flush, and a program may clear a small table in every command.
	singleDeletesDefault = 128
	undoBytesDefault     = 4 << 20
	loadBytesDefault     = 32 << 20
	syncBytesDefault     = 4 << 20
)

// setSizes derives the database's thresholds from its memtable and its tables, except for those that a test has chosen.
func (d *database) setSizes(chosen diskrows.Sizes, tableBytes int) {
	d.sizes = diskrows.Sizes{
		PartBytes:     cmp.Or(chosen.PartBytes, d.memtableBytes/8),
		GapBytes:      cmp.Or(chosen.GapBytes, d.memtableBytes/32),
		GapSteps:      cmp.Or(chosen.GapSteps, gapStepsDefault),
		SingleDeletes: cmp.Or(chosen.SingleDeletes, singleDeletesDefault),
		UndoBytes:     cmp.Or(chosen.UndoBytes, undoBytesDefault),
		LoadBytes:     cmp.Or(chosen.LoadBytes, loadBytesDefault),
		BatchBytes:    cmp.Or(chosen.BatchBytes, d.memtableBytes/64),
		StagedBytes:   cmp.Or(chosen.StagedBytes, tableBytes),
		SyncBytes:     cmp.Or(chosen.SyncBytes, syncBytesDefault),
	}
	d.batchBytesMax = batchBytesMax
	d.gaps.bytesMax, d.gaps.stepsMin = d.sizes.GapBytes, d.sizes.GapSteps
	d.gaps.writes = newWriteCounts(d.memtableBytes)
	d.gaps.committed = d.gaps.fork()
}
