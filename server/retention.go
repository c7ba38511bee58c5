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

// logMarks tell how long the log is, for a cut that leaves a number of bytes.
type logMarks struct {
	marks []logMark
	total int64
	// from and to bound what earlier runs have written and no measureJob has measured.
	from, to raft.Index
}

// markBytesMax is how far marks are apart: less where little is kept, so that a bound of any size is kept to.
const markBytesMax = 1 << 20

// appended notes the size of a block.
func (l *logMarks) appended(b raft.Block, keep int64) {
	if n := len(l.marks); n == 0 || l.total-l.marks[n-1].bytes >= min(markBytesMax, keep/64) {
		l.marks = append(l.marks, logMark{index: b.First(), bytes: l.total})
	}
	l.total += int64(b.Size())
}

// measured takes what a measureJob has found.
func (l *logMarks) measured(older []logMark) { l.marks = append(older, l.marks...) }

// cut returns the index up to which the log may be dropped so that about keep bytes stay below the snapshot at index.
// Zero: the log is not that long, or so little longer that it is not worth the work.
func (l *logMarks) cut(index raft.Index, keep int64) raft.Index {
	at := l.total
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

func (l *logMarks) forget(through raft.Index) {
	k := 0
	for k < len(l.marks) && l.marks[k].index <= through {
		k++
	}
	l.marks = append(l.marks[:0], l.marks[k:]...)
}

// cutThrough is the index up to which the log may be dropped behind the snapshot at index. Where there is little room,
// only what followers that can be reached still need is kept, and where there is none, nothing.
func (r *replica) cutThrough(now, alive time.Duration, index raft.Index) raft.Index {
	through := r.snapshot.log.cut(index, r.group.SnapshotKeepBytes)
	switch {
	case r.room.Full:
		return index
	case r.room.Low:
		return max(through, r.node.KeepFrom(now, alive)-1)
	}
	return through
}
