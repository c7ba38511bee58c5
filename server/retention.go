package server

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// How much of the log stays behind the snapshots does not depend on how often they are taken: a server that was down for a
// moment gets the entries that it lacks, and not the whole state.

// logMark says how many bytes of log stand below an index, counted from the start of this run: those that earlier runs
// have written count as negative.
type logMark struct {
	index raft.Index
	bytes int64
}

// logSizeIndex tell how long the log is, for a cut that leaves a number of bytes.
type logSizeIndex struct {
	marks      []logMark
	totalBytes int64
	// unmeasuredFrom and unmeasuredTo bound what earlier runs have written and no measureJob has measured.
	unmeasuredFrom, unmeasuredTo raft.Index
}

// markBytesMax is how far marks are apart: less where little is kept, so that a bound of any size is kept to.
const markBytesMax = 1 << 20

// recordBlock notes the size of a block.
func (l *logSizeIndex) recordBlock(b raft.Block, keep int64) {
	if n := len(l.marks); n == 0 || l.totalBytes-l.marks[n-1].bytes >= min(markBytesMax, keep/64) {
		l.marks = append(l.marks, logMark{index: b.First(), bytes: l.totalBytes})
	}
	l.totalBytes += int64(b.Size())
}

// prependMarks takes what a measureJob has found.
func (l *logSizeIndex) prependMarks(older []logMark) { l.marks = append(older, l.marks...) }

// compactionIndex returns the index up to which the log may be dropped so that about keep bytes stay below the snapshot at index.
// Zero: the log is not that long, or so little longer that it is not worth the work.
func (l *logSizeIndex) compactionIndex(index raft.Index, keep int64) raft.Index {
	at := l.totalBytes
	k := len(l.marks) - 1
	for ; k >= 0 && l.marks[k].index > index; k-- {
		at = l.marks[k].bytes
	}
	for ; k >= 0; k-- {
		if at-l.marks[k].bytes >= keep {
			if l.marks[k].bytes-l.marks[0].bytes < keep/16 {
				return 0
			}
			return l.marks[k].index - 1
		}
	}
	return 0
}

func (l *logSizeIndex) dropThrough(through raft.Index) {
	k := 0
	for k < len(l.marks) && l.marks[k].index <= through {
		k++
	}
	l.marks = append(l.marks[:0], l.marks[k:]...)
}

// compactionLimit is the index up to which the log may be dropped behind the snapshot at index. Where there is little room,
// only what followers that can be reached still need is kept, and where there is none, nothing.
func (r *replica) compactionLimit(now, alive time.Duration, index raft.Index) raft.Index {
	through := r.snapshot.logSizes.compactionIndex(index, r.group.SnapshotKeepBytes)
	switch {
	case r.space.Full:
		return index
	case r.space.Low:
		return max(through, r.node.KeepFrom(now, alive)-1)
	}
	return through
}
