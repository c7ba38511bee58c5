package offline

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// Difference is the result of CompareLogs.
type Difference struct {
	From, Last raft.Index // the first and the last entry that both logs have
	At         raft.Index // the first differing index from From to Last; 0 if there is none, or if Before is set
	Before     bool       // the logs already differ before From
	Committed  bool       // both servers have committed an entry that differs
}

// CompareLogs finds the first entry at which two logs differ.
func CompareLogs(a, b *Stopped) (d Difference, err error) {
	if err := refuseSeveralClusters(a, b); err != nil {
		return d, err
	}
	from, err := a.First()
	if err != nil {
		return d, err
	}
	other, err := b.First()
	if err != nil {
		return d, err
	}
	from = max(from, other)
	last := min(a.Last, b.Last)
	if from > last {
		return d, fmt.Errorf("the logs have no entry in common: %s ends with entry %d, and %s ends with entry %d; "+
			"the entries that could be compared have been compacted into a snapshot",
			a.Dir, a.Last, b.Dir, b.Last)
	}
	d = Difference{From: from, Last: last}
	d.At, d.Before, err = firstDifference(a, b, from, last)
	d.Committed = d.Before || d.At != 0 && d.At <= min(a.Commit, b.Commit)
	return d, err
}

// firstDifference returns the first index in [from, last] at which the logs differ, or 0. The result before is true if
// they already differ below that range. A binary search works because an entry's chain hash covers all earlier entries.
func firstDifference(a, b *Stopped, from, last raft.Index) (at raft.Index, before bool, err error) {
	chain := func(s *Stopped, through raft.Index) (chain uint64, err error) {
		err = s.Blocks(max(through, from), max(through, from)+1, func(b raft.Block) error {
			chain = b.ChainAfter()
			if through < from {
				chain = b.Chain()
			}
			return nil
		})
		return chain, err
	}
	differ := func(through raft.Index) bool {
		ours, err1 := chain(a, through)
		theirs, err2 := chain(b, through)
		err = errors.Join(err, err1, err2)
		return ours != theirs
	}
	equal, different := from-1, last
	if before = differ(equal); before || err != nil {
		return 0, before, err
	}
	if !differ(last) || err != nil {
		return 0, false, err
	}
	for equal+1 < different && err == nil {
		if middle := equal + (different-equal)/2; differ(middle) {
			different = middle
		} else {
			equal = middle
		}
	}
	return different, false, err
}
