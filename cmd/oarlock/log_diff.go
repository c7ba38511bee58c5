package main

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/raft"
)

// diffLogs prints the first entry at which two logs differ.
func diffLogs(a, b *offline.Stopped) error {
	if a.Cluster != b.Cluster {
		return fmt.Errorf("%s belongs to cluster %s, but %s belongs to cluster %s: "+
			"all directories must belong to the same cluster", a.Dir, a.Cluster, b.Dir, b.Cluster)
	}
	from, err := a.First()
	if err != nil {
		return err
	}
	other, err := b.First()
	if err != nil {
		return err
	}
	from = max(from, other)
	last := min(a.Last, b.Last)
	if from > last {
		return fmt.Errorf("the logs have no entry in common: %s ends with entry %d, and %s ends with entry %d; "+
			"the entries that could be compared have been compacted into a snapshot",
			a.Dir, a.Last, b.Dir, b.Last)
	}
	at, before, err := firstDifference(a, b, from, last)
	switch {
	case err != nil:
		return err
	case before:
		fmt.Fprintf(stdout, "the logs differ before entry %d, the first entry that both still contain\n", from)
	case at == 0:
		fmt.Fprintf(stdout, "entries %d to %d are equal\n", from, last)
		for _, s := range []*offline.Stopped{a, b} {
			if s.Last > last {
				fmt.Fprintf(stdout, "%s continues up to entry %d\n", s.Dir, s.Last)
			}
		}
		return nil
	default:
		fmt.Fprintf(stdout, "entry %d is the first that differs\n", at)
		for _, s := range []*offline.Stopped{a, b} {
			err := s.Blocks(at, at+1, func(block raft.Block) error {
				return viewEntries(block, func(e entryView) error {
					_, err := fmt.Fprintf(stdout, "%s: term %d, %s, cluster time %d, %d bytes: %s\n", s.Dir, e.Term, e.Kind, e.Time, e.bytes, e.summary())
					return err
				})
			})
			if err != nil {
				return err
			}
		}
	}
	if before || at <= min(a.Commit, b.Commit) {
		return withCode(exitFailed, errors.New("the servers have different committed entries: stop the cluster, "+
			"keep all data directories, and report this as a bug"))
	}
	return withCode(exitFailed, fmt.Errorf("the logs differ from entry %d on; this is normal for entries that are not committed: "+
		"the next leader replaces them", at))
}

// firstDifference returns the first index in the range from to last, inclusive, at which the logs differ, or 0. before
// is true if they already differ below from. A binary search works because an entry's chain hash covers all earlier
// entries.
func firstDifference(a, b *offline.Stopped, from, last raft.Index) (at raft.Index, before bool, err error) {
	chain := func(s *offline.Stopped, through raft.Index) (chain uint64, err error) {
		err = s.Blocks(max(through, from), max(through, from)+1, func(b raft.Block) error {
			if chain = b.ChainAfter(); through < from {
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
