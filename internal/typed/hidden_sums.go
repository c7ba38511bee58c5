package typed

import "reflect"

// hiddenSums adds up the second hashes of values by their type (design/upgrades.md#hidden-data).
type hiddenSums struct {
	hasher hiddenHasher
	byType map[reflect.Type]hiddenHash
}

func (s *hiddenSums) add(t reflect.Type, hash hiddenHash) {
	if s.byType == nil {
		s.byType = map[reflect.Type]hiddenHash{}
	}
	hash.add(s.byType[t])
	s.byType[t] = hash
}

// addColumns adds the sums of the columns at and below n, which belongs to the column in.
func (s *hiddenSums) addColumns(n *node, in *column, seen map[*node]bool) {
	switch {
	case n.hidesData:
		s.add(n.typ, in.hidden)
	case n.path == "" || seen[n]:
	case n.numbered:
		seen[n] = true
		for _, f := range n.stored {
			s.addColumns(f.node, f.column, seen)
		}
	case n.elem != nil:
		seen[n] = true
		s.addColumns(n.elem, in, seen)
	}
}

// HiddenHashes returns the second hashes as of the last Hash, by the names of their types. Most programs have none.
func (s *State) HiddenHashes() (hashes map[string][2]uint64) {
	if len(s.hidden.byType) > 0 {
		hashes = map[string][2]uint64{}
	}
	for t, hash := range s.hidden.byType {
		name := t.PkgPath() + "." + t.Name()
		other := hashes[name] // Types inside functions may have one name.
		hashes[name] = [2]uint64{other[0] + hash.fields, other[1] + hash.encoding}
	}
	return hashes
}

// hiddenShares has the second hashes of the row that a rowCodec has last hashed.
type hiddenShares struct {
	hasher  hiddenHasher
	decoded reflect.Value // the latest value that hides data
	shares  []hiddenShare
}

type hiddenShare struct {
	column *column
	hash   hiddenHash
}

// addDecoded adds the share of s.decoded.
func (s *hiddenShares) addDecoded(n *node, in *column, place uint64) {
	s.shares = append(s.shares, hiddenShare{in, s.hasher.hash(n, s.decoded, place)})
	s.decoded = reflect.Value{}
}
