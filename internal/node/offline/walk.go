package offline

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/raft"
)

// part is the entries first to last of a block in one directory.
type part struct {
	*storedir.FoundBlock
	owner       *Stopped
	first, last raft.Index
}

// walk follows one server's log backwards by its chain hashes, through the blocks of any directory. It goes entry by
// entry, because the servers divide the same entries into different blocks.
type walk struct {
	source *Stopped
	at     raft.Index // the entry to find next
	linked bool       // the entry after it was found, so chain is known
	chain  uint64     // the chain hash after the entry to find
	parts  []part     // the entries found, newest first

	proven       storedir.TermEnds // entries that are committed, or in the source's log
	contradicted bool              // the directories have different histories, so a term and an index do not identify an entry
	earlier      []part            // the blocks that the walk has not reached, in descending order of their last entries
	current      []part
}

func newWalk(source *Stopped, copies []*Stopped) *walk {
	w := &walk{source: source, at: source.Last, proven: storedir.TermEnds{source.LastTerm: source.Last}}
	w.contradicted = len(copies) > 1 && findContradiction(copies, nil) != ""
	w.proven.Add(&source.stored.State, source.Last)
	for _, s := range copies {
		for term, last := range s.stored.Committed {
			if w.trusts(s) {
				w.proven[term] = max(w.proven[term], last)
			}
		}
		for i := range s.stored.Blocks {
			w.earlier = append(w.earlier, part{FoundBlock: &s.stored.Blocks[i], owner: s})
		}
	}
	slices.SortFunc(w.earlier, func(a, b part) int { return cmp.Compare(b.Last(), a.Last()) })
	return w
}

// trusts reports whether the committed entries of s count without a chain hash that leads to them.
func (w *walk) trusts(s *Stopped) bool { return s == w.source || !w.contradicted }

// step adds the entry w.at. If that has no intact copy, step moves to the next lower index that has a block, but not below floor.
func (w *walk) step(floor raft.Index) {
	if !w.linked || w.parts[len(w.parts)-1].First > w.at {
		found := w.find()
		w.linked = found.owner != nil
		if !w.linked {
			if len(w.current) > 0 {
				floor = w.at - 1
			} else if len(w.earlier) > 0 {
				floor = max(floor, w.earlier[0].Last())
			}
			w.at = floor
			return
		}
		found.last = w.at
		w.parts = append(w.parts, found)
		w.proven[found.Term] = max(w.proven[found.Term], w.at)
	}
	p := &w.parts[len(w.parts)-1]
	p.first = w.at
	w.at--
	w.chain = p.ChainAfter(w.at)
}

// find returns a block with the entry w.at. It prefers an intact save, and then the source's directory.
func (w *walk) find() (found part) {
	for len(w.earlier) > 0 && w.earlier[0].Last() >= w.at {
		w.current, w.earlier = append(w.current, w.earlier[0]), w.earlier[1:]
	}
	w.current = slices.DeleteFunc(w.current, func(p part) bool { return p.First > w.at })
	for _, p := range w.current {
		fits := p.ChainAfter(w.at) == w.chain
		if !w.linked {
			fits = !p.Loose && w.trusts(p.owner) && w.at <= w.proven[p.Term]
		}
		if fits && (found.owner == nil || found.Loose || !p.Loose && p.owner == w.source) {
			found = p
		}
	}
	return found
}

// findContradiction compares the committed entries of the copies with each other, and with the chosen entries. It
// describes a difference, or returns "".
func findContradiction(copies []*Stopped, chosen []part) string {
	type span struct {
		dir    string
		first  raft.Index
		chains []uint64 // the chain hashes after the entries from first on
	}
	var spans []span
	add := func(s *Stopped, b *storedir.FoundBlock, last raft.Index) {
		spans = append(spans, span{s.Dir, b.First - 1, b.Chains[:last-b.First+2]})
	}
	for _, p := range chosen {
		add(p.owner, p.FoundBlock, p.last)
	}
	for _, s := range copies {
		files, _ := s.Snapshots() // A join reports the damaged files.
		for _, meta := range append(files, s.stored.Snapshot) {
			spans = append(spans, span{s.Dir, meta.Index, []uint64{meta.Chain}})
		}
		for _, b := range s.stored.Blocks {
			if last := min(b.Last(), s.stored.Committed[b.Term]); last >= b.First && !b.Loose {
				add(s, &b, last)
			}
		}
	}
	slices.SortFunc(spans, func(a, b span) int { return cmp.Compare(a.first, b.first) })
	var farthest span
	for _, s := range spans {
		known := farthest.chains[min(s.first-farthest.first, raft.Index(len(farthest.chains))):]
		for i := range min(len(known), len(s.chains)) {
			if known[i] != s.chains[i] {
				return fmt.Sprintf("%s and %s contradict each other at the committed entry %d", farthest.dir, s.dir, s.first+raft.Index(i))
			}
		}
		if len(s.chains) > len(known) {
			farthest = s
		}
	}
	return ""
}
