package seglog

import "github.com/oarlock/oarlock/persistentlog/internal/storedir"

// checkSyncMarker compares the last save in the log with the sync marker. If acknowledged saves are missing, the store
// still opens, and Load reports the loss to every group.
func (r *recovery) checkSyncMarker() error {
	l := r.log
	lost, err := l.marker.CheckAndRecordLoss(l.newestSegment().path, r.lastSaveNumber)
	if err != nil {
		l.fence.Fail("write", l.marker.Path(), err)
		return err
	}
	if lost != nil {
		l.tailLost = true
		l.options.Logger.Error("acknowledged saves are missing at the end of the log", "error", lost)
		seen, _ := l.marker.Newest()
		r.lastSaveNumber = max(r.lastSaveNumber, seen)
	}
	return nil
}

// missingSuccessorError returns the error for a newest segment that ends with a seal. The segment named in the seal
// must be missing or have an unreadable header.
func (r *recovery) missingSuccessorError(seal parsedBatch) error {
	head := r.log.newestSegment()
	number := head.number + 1
	if it, _, err := splitItem(seal.items); err == nil && it.kind == itemNextSegment {
		if named, err := it.decodeUint64s(2); err == nil {
			number = named[0]
		}
	}
	return storedir.Damaged(r.log.fs.PathJoin(r.log.segmentDir, segmentName(number)), 0, 0,
		"the file is missing or damaged, although %s lists it as the next segment", head.path)
}

// missingPredecessorPath returns the path to report when blocks are missing: the segment before the oldest existing
// one, or the directory if there never was such a segment.
func (r *recovery) missingPredecessorPath() string {
	l := r.log
	if before := r.headers[l.segments[0]].prevNumber; before != 0 {
		return l.fs.PathJoin(l.segmentDir, segmentName(before))
	}
	return l.segmentDir
}
