package backup

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// A Moment records that the log was committed up to Index at Time. Time comes from the clock of the server that made
// the backup.
type Moment struct {
	Index raft.Index
	Time  time.Time
}

// Reach returns the earliest and latest times to which the state can be restored. ok is false if the backup cannot be
// restored by time.
func (i Info) Reach() (first, last time.Time, ok bool) {
	if len(i.Moments) == 0 {
		return first, last, false
	}
	return i.Moments[0].Time, i.Taken, true
}

// IndexAt returns the index of the latest Moment at or before t. Entries that were committed between that Moment and t
// are not included.
func (i Info) IndexAt(t time.Time) (raft.Index, error) {
	first, last, ok := i.Reach()
	switch {
	case !ok:
		return 0, fmt.Errorf("backup: this backup does not record the times of its entries: specify the last entry "+
			"to restore instead, from %d to %d",
			i.Snapshot.Index, i.Last)
	case t.Before(first) || t.After(last):
		return 0, fmt.Errorf("backup: this backup covers the period from %s to %s, which does not include %s: use another backup",
			first.Format(time.RFC3339), last.Format(time.RFC3339), t.Format(time.RFC3339))
	}
	var index raft.Index
	for _, m := range i.Moments {
		if !m.Time.After(t) {
			index = max(index, m.Index)
		}
	}
	return index, nil
}

// encodeMoments returns pairs of index and nanoseconds since 1970.
func encodeMoments(all []Moment) [][2]int64 {
	var pairs [][2]int64
	for _, m := range all {
		pairs = append(pairs, [2]int64{int64(m.Index), m.Time.UnixNano()})
	}
	return pairs
}

func decodeMoments(pairs [][2]int64) []Moment {
	var all []Moment
	for _, p := range pairs {
		all = append(all, Moment{Index: raft.Index(p[0]), Time: time.Unix(0, p[1]).UTC()})
	}
	return all
}
