package offline

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/raft"
)

// part is the entries first to last of a run in one directory.
type part struct {
	*storedir.Run
	owner       *Stopped
	first, last raft.Index
}

// walk follows one server's log backwards by its chain hashes, through the runs of any directory.
type walk struct {
	source *Stopped
	copies []*Stopped
	at     raft.Index // the entry to find next
	linked bool       // the entry after it was found, so chain is known
	chain  uint64     // the chain hash after the entry to find
	parts  []part     // the entries found, newest first

	proven       storedir.TermEnds // entries that are committed, or in the source's log
	contradicted bool              // the directories have different histories, so a term and an index do not identify an entry
	earlier      []part            // the runs that the walk has not reached, in descending order of their last entries
	current      []part
}

func newWalk(source *Stopped, copies []*Stopped) *walk {
	w := &walk{source: source, copies: copies, at: source.Last, proven: storedir.TermEnds{source.LastTerm: source.Last}}
	w.contradicted = len(copies) > 1 && findContradiction(copies, nil) != ""
	w.proven.Add(&source.stored.State, source.Last)
	for _, s := range copies {
		for term, last := range s.stored.Committed {
			if w.trusts(s) {
				w.proven[term] = max(w.proven[term], last)
			}
		}
		for i := range s.stored.Runs {
			w.earlier = append(w.earlier, part{Run: &s.stored.Runs[i], owner: s})
		}
	}
	slices.SortFunc(w.earlier, func(a, b part) int { return cmp.Compare(b.Last, a.Last) })
	return w
}

// trusts reports whether the committed entries of s count without a chain hash that leads to them.
func (w *walk) trusts(s *Stopped) bool { return s == w.source || !w.contradicted }

// step adds the entry w.at, and the earlier ones of its run. If that entry has no intact copy, step moves to the next lower
// index that has a run. It never moves below floor.
func (w *walk) step(floor raft.Index) error {
	found, err := w.find()
	if err != nil {
		return err
	}
	w.linked = found.owner != nil
	if !w.linked {
		if len(w.current) > 0 {
			floor = w.at - 1
		} else if len(w.earlier) > 0 {
			floor = max(floor, w.earlier[0].Last)
		}
		w.at = floor
		return nil
	}
	floor = max(floor, found.First-1)
	for _, p := range w.earlier { // Borrow only the entries that the source lacks.
		if p.Last <= floor || found.owner == w.source {
			break
		} else if p.owner == w.source {
			floor = p.Last
		}
	}
	found.first, found.last = floor+1, w.at
	w.parts = append(w.parts, found)
	w.proven[found.Term] = max(w.proven[found.Term], w.at)
	w.at = floor
	w.chain, err = found.ChainAfter(floor)
	return err
}

// find returns a run with the entry w.at. It prefers an intact save, and then the source's directory.
func (w *walk) find() (found part, err error) {
	for len(w.earlier) > 0 && w.earlier[0].Last >= w.at {
		w.current, w.earlier = append(w.current, w.earlier[0]), w.earlier[1:]
	}
	w.current = slices.DeleteFunc(w.current, func(p part) bool { return p.First > w.at })
	for _, p := range w.current {
		if found.owner != nil && !found.Loose && (p.Loose || p.owner != w.source) {
			continue
		}
		fits := !p.Loose && w.trusts(p.owner) && w.at <= w.proven[p.Term]
		if w.linked {
			chain, err := p.ChainAfter(w.at)
			if err != nil {
				return part{}, err
			}
			fits = chain == w.chain
		}
		if fits {
			found = p
		}
	}
	return found, nil
}

// span has the chain hashes after the entries first to last, according to one directory.
type span struct {
	dir         string
	first, last raft.Index
	chainAfter  func(raft.Index) (uint64, error)
}

func (s *Stopped) spanOfState(meta raft.SnapshotMeta) span {
	return span{s.Dir, meta.Index, meta.Index, func(raft.Index) (uint64, error) { return meta.Chain, nil }}
}

// committedSpans returns the chain hashes that the snapshots and the committed entries of s prove. The last entry
// of the state executed, which may be zero, counts as committed.
func (s *Stopped) committedSpans(executed raft.SnapshotMeta) (spans []span) {
	files, _ := s.Snapshots() // A merge reports the damaged files.
	for _, meta := range append(files, s.stored.Snapshot) {
		spans = append(spans, s.spanOfState(meta))
	}
	for i := range s.stored.Runs {
		run := &s.stored.Runs[i]
		last := s.stored.Committed[run.Term]
		if run.Term == executed.Term {
			last = max(last, executed.Index)
		}
		if last = min(last, run.Last); last >= run.First && !run.Loose {
			spans = append(spans, span{s.Dir, run.First - 1, last, run.ChainAfter})
		}
	}
	return spans
}

// findContradiction compares the committed entries of the copies with each other, and with the chosen entries. It
// describes a difference or a failure to compare, or returns "".
func findContradiction(copies []*Stopped, chosen []part) string {
	var spans []span
	for _, p := range chosen {
		spans = append(spans, span{p.owner.Dir, p.first - 1, p.last, p.ChainAfter})
	}
	for _, s := range copies {
		spans = append(spans, s.committedSpans(raft.SnapshotMeta{})...)
	}
	slices.SortStableFunc(spans, func(a, b span) int { return cmp.Compare(a.first, b.first) })
	var farthest span
	for i, s := range spans {
		if i > 0 && s.first <= farthest.last {
			if difference := farthest.compare(s); difference != "" {
				return difference
			}
		}
		if i == 0 || s.last > farthest.last {
			farthest = s
		}
	}
	return ""
}

// compare describes the first difference from a span that begins within s, or returns "".
func (s span) compare(later span) string {
	var failed error
	differs := func(distance int) bool {
		at := later.first + raft.Index(distance)
		ours, ourErr := s.chainAfter(at)
		theirs, theirErr := later.chainAfter(at)
		failed = cmp.Or(failed, errors.Join(ourErr, theirErr))
		return ours != theirs
	}
	last := int(min(s.last, later.last) - later.first)
	if !differs(last) && failed == nil { // A chain hash covers all earlier entries.
		return ""
	}
	at := later.first + raft.Index(sort.Search(last, differs))
	if failed != nil {
		return fmt.Sprintf("%s and %s cannot be compared: %v", s.dir, later.dir, failed)
	}
	return fmt.Sprintf("%s and %s contradict each other at the committed entry %d, so recover each history from only its own "+
		"directories", s.dir, later.dir, at)
}
