package seglog

import "github.com/oarlock/oarlock/persistentlog/internal/storedir"

// checkSyncMarker compares the last save in the log with the sync marker. If acknowledged saves are missing, the store
// still opens, and Load reports the loss to every group.
func (r *recovery) judge() error {
	l := r.log
	lost, err := l.witness.Judge(l.head().path, r.number)
	if err != nil {
		l.fence.Fail("write", l.witness.Path(), err)
		return err
	}
	if lost != nil {
		l.lost = true
		l.options.Logger.Error("acknowledged saves are missing at the end of the log", "error", lost)
		seen, _ := l.witness.Newest()
		r.number = max(r.number, seen)
	}
	return nil
}

// missingSuccessorError returns the error for a newest segment that ends with a seal. The segment named in the seal
// must be missing or have an unreadable header.
func (r *recovery) nextMissing(seal batch) error {
	head := r.log.head()
	number := head.number + 1
	if it, _, err := splitItem(seal.items); err == nil && it.kind == itemNext {
		if named, err := it.numbers(2); err == nil {
			number = named[0]
		}
	}
	return storedir.Damaged(r.log.fs.PathJoin(r.log.segments, segmentName(number)), 0, 0,
		"the file is missing or damaged, although %s lists it as the next segment", head.path)
}

// missingPredecessorPath returns the path to report when blocks are missing: the segment before the oldest existing
// one, or the directory if there never was such a segment.
func (r *recovery) firstMissing() string {
	l := r.log
	if before := r.headers[l.files[0]].before; before != 0 {
		return l.fs.PathJoin(l.segments, segmentName(before))
	}
	return l.segments
}
