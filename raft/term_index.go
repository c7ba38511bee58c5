package raft

import "sort"

// termIndex maps each log index to its term, as a short list of runs of entries with the same term. It holds no
// commands.
type termIndex struct {
	runs        []TermRun
	first, next Index // The log has the entries from first up to, but not including, next.
	// baseIndex is the last entry of the latest compaction or snapshot. Its term is still known, although the entry may
	// no longer be in the log.
	baseIndex Index
	baseTerm  Term
}

func newTermIndex(s State) termIndex {
	t := termIndex{runs: append([]TermRun(nil), s.Trail...), first: s.First, next: s.Next}
	if t.first == 0 {
		t.first, t.next = 1, 1
	}
	t.baseIndex, t.baseTerm = s.Snapshot.Index, s.Snapshot.Term
	return t
}

// last returns the index of the last entry. For an empty log, it returns the index before first.
func (t *termIndex) last() Index { return t.next - 1 }

// lastTerm returns the term of the entry at last().
func (t *termIndex) lastTerm() Term {
	term, _ := t.termAt(t.last())
	return term
}

// termAt returns the term of the entry at i. ok is false if the entry is compacted or past the end of the log.
func (t *termIndex) termAt(i Index) (term Term, ok bool) {
	switch {
	case i == 0:
		return 0, true
	case i >= t.first && i < t.next:
		return t.runs[t.findRun(i)].Term, true
	case i == t.baseIndex:
		return t.baseTerm, true
	}
	return 0, false
}

// has reports whether the entry at i is known to have the given term.
func (t *termIndex) has(i Index, term Term) bool {
	own, ok := t.termAt(i)
	return ok && own == term
}

// findRun returns the position in runs of the run that contains i, which must be in the log.
func (t *termIndex) findRun(i Index) int {
	if last := len(t.runs) - 1; t.runs[last].First <= i {
		return last // Most lookups are near the end of the log.
	}
	return sort.Search(len(t.runs), func(k int) bool { return t.runs[k].First > i }) - 1
}

// runEnd returns the index after the run that contains i, which must be in the log.
func (t *termIndex) runEnd(i Index) Index {
	if k := t.findRun(i); k+1 < len(t.runs) {
		return t.runs[k+1].First
	}
	return t.next
}

func (t *termIndex) append(next Index, term Term) {
	if len(t.runs) == 0 || t.runs[len(t.runs)-1].Term != term {
		t.runs = append(t.runs, TermRun{First: t.next, Term: term})
	}
	t.next = next
}

// truncate removes the entries at and after the given index.
func (t *termIndex) truncate(from Index) {
	for len(t.runs) > 0 && t.runs[len(t.runs)-1].First >= from {
		t.runs = t.runs[:len(t.runs)-1]
	}
	t.next = from
}

// compact drops the entries up to and including the given index, and remembers the term at that index.
func (t *termIndex) compact(through Index) {
	if through < t.first || through >= t.next {
		return
	}
	k := t.findRun(through)
	t.baseIndex, t.baseTerm = through, t.runs[k].Term
	t.first = through + 1
	if t.runEnd(through) == t.first {
		k++
	}
	t.runs = append(t.runs[:0], t.runs[k:]...)
	if len(t.runs) > 0 {
		t.runs[0].First = t.first
	}
}

// reset empties the log, so that it continues after an entry with this index and term.
func (t *termIndex) reset(index Index, term Term) {
	t.runs = t.runs[:0]
	t.first, t.next = index+1, index+1
	t.baseIndex, t.baseTerm = index, term
}

// lastPossibleMatch returns the index and term of the last entry at or below i whose term does not exceed the given term. If
// another log has the given term at index i, the two logs cannot match beyond that entry. The search skips whole terms, so
// resolving a conflict takes one message per term (end of dissertation 3.5). It returns zeros if no entry qualifies.
func (t *termIndex) lastPossibleMatch(i Index, term Term) (Index, Term) {
	i = min(i, t.last())
	for i >= t.first && i < t.next {
		k := t.findRun(i)
		if t.runs[k].Term <= term {
			return i, t.runs[k].Term
		}
		i = t.runs[k].First - 1
	}
	if i > 0 && i == t.baseIndex && t.baseTerm <= term {
		return i, t.baseTerm
	}
	return 0, 0
}
