package pebblestate

import (
	"cmp"

	"github.com/oarlock/oarlock/internal/rows/diskrows"
)

const (
	gapStepsDefault = 32
	// Each deleted range slows all reads until the next flush, and a program may clear a small table in every command.
	singleDeletesDefault = 128
)

// setSizes derives the database's thresholds from its memtable, except for those that a test has chosen.
func (d *database) setSizes(chosen diskrows.Sizes) {
	d.sizes = diskrows.Sizes{
		PartBytes:     cmp.Or(chosen.PartBytes, d.memtableBytes/8),
		GapBytes:      cmp.Or(chosen.GapBytes, d.memtableBytes/32),
		GapSteps:      cmp.Or(chosen.GapSteps, gapStepsDefault),
		SingleDeletes: cmp.Or(chosen.SingleDeletes, singleDeletesDefault),
	}
	d.batchBytesMax = batchBytesMax
	d.gaps.bytesMax, d.gaps.stepsMin = d.sizes.GapBytes, d.sizes.GapSteps
	d.gaps.writes = newWriteCounts(d.memtableBytes)
	d.gaps.committed = d.gaps.fork()
}
