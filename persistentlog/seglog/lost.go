package seglog

import "github.com/oarlock/oarlock/persistentlog/internal/storedir"

// judge looks whether the end that was found is where the log once ended. If it is not, the store opens all the same, for every group
// to be told that it has lost what it had acknowledged.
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

// nextMissing names the segment that a seal at the end of the newest one names: it is not there, or has no header that
// reads.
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

// firstMissing is where blocks must have been that no segment has: the file before the oldest one that there is.
func (r *recovery) firstMissing() string {
	l := r.log
	if before := r.headers[l.files[0]].before; before != 0 {
		return l.fs.PathJoin(l.segments, segmentName(before))
	}
	return l.segments
}
