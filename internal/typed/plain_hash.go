package typed

import "slices"

// The plain hash is the state hash without the values that encode themselves. A correct release can change the hash of such a
// value, so only the plain hash proves that two builds differ (design/upgrades.md#doubt).

// ownHashes has the results of the last Hash.
type ownHashes struct{ state, plain uint64 }

// plainFields returns the plain hash of the fields outside tables. h has just computed their hash, which is sum.
func (s *State) plainFields(h *hasher, sum uint64) uint64 {
	if !h.metEncoded {
		return sum
	}
	plain := newHasher()
	plain.encoder.plainAddresses, plain.skipsEncoded = h.encoder.plainAddresses, true
	return plain.value(s.trees.state.root, s.root)
}

// encodedColumnsSum returns the share in Hash of the columns that depend on a value which encodes itself.
func (s *State) encodedColumnsSum() (sum uint64) {
	w := encodedColumns{map[*column]bool{}, map[columnVisit]bool{}}
	for _, t := range s.tables.tables {
		if t.codec != nil {
			w.find(t.codec.root, t.codec.columns[0], false)
		}
	}
	for c := range w.found {
		sum += c.sum
	}
	return sum
}

// encodedColumns finds such columns.
type encodedColumns struct {
	found map[*column]bool
	seen  map[columnVisit]bool // for recursive types
}

type columnVisit struct {
	node       *node
	in         *column
	isBelowKey bool
}

// find adds those at and below n, which belongs to the column in. The key of a map is part of the place of everything below it.
func (w encodedColumns) find(n *node, in *column, isBelowKey bool) {
	visit := columnVisit{n, in, isBelowKey}
	if w.seen[visit] {
		return
	}
	w.seen[visit] = true
	switch {
	case n.numbered:
		for _, f := range n.stored {
			w.find(f.node, f.column, isBelowKey)
		}
	case n.path != "" && n.elem != nil:
		w.find(n.elem, in, isBelowKey || hasEncodedPart(n.key, map[*node]bool{}))
	case hasEncodedPart(n, map[*node]bool{}):
		w.found[in] = true
	}
	if isBelowKey {
		w.found[in] = true
	}
}

func hasEncodedPart(n *node, seen map[*node]bool) bool {
	if n == nil || seen[n] || n.zeroEncoding != nil {
		return false
	}
	seen[n] = true
	inField := func(f *field) bool { return hasEncodedPart(f.node, seen) }
	return n.paired || hasEncodedPart(n.key, seen) || hasEncodedPart(n.elem, seen) || slices.ContainsFunc(n.stored, inField)
}
