package typed

import (
	"maps"
	"slices"
)

// A column is a table, or a field at any depth of its rows.
type column struct {
	item   string // of the schema
	number uint64
	columnSums
}

// columnSums has the sums of the hashes of a column's values.
type columnSums struct {
	sum    uint64
	nested uint64 // the part of sum that recursive fields enclose
	hidden hiddenHash
}

// A numbering has a column for each active schema item of a table, unless the program drops that item.
type numbering struct {
	last    uint64
	columns map[string]*column
}

// codecsUnder returns a codec for each table, or nil for an inactive one. Columns that stay active keep their numbers and
// sums from before.
func (s *tableSet) codecsUnder(active []string, before numbering) (codecs []*rowCodec, after numbering) {
	after = numbering{before.last, map[string]*column{}}
	columnOf := func(item string) *column {
		if !has(active, item) {
			return nil
		}
		c := before.columns[item]
		if c == nil {
			after.last++
			c = &column{item: item, number: after.last}
		}
		after.columns[item] = c
		return c
	}
	for _, t := range s.tables {
		codecs = append(codecs, newRowCodec(t, columnOf))
	}
	if len(after.columns) == 0 {
		after.last = 0
	}
	return codecs, after
}

// TableHashes returns the share of each schema item of a table in Hash. With recursive fields, an item has two shares.
func (s *State) TableHashes() map[string]uint64 {
	sums := make(map[string]uint64, len(s.tables.numbering.columns))
	for _, t := range s.tables.tables {
		if t.codec == nil {
			continue
		}
		suffix := t.codec.nestedSuffix()
		for i, c := range t.codec.columns {
			sums[c.item] = c.sum - c.nested
			if i > 0 && suffix != "" {
				sums[c.item+suffix] = c.nested
			}
		}
	}
	return sums
}

// hashTables returns the tables' share in Hash, and adds what Inspect reports about them.
func (s *State) hashTables() (sum uint64) {
	shares := s.TableHashes()
	for i, name := range slices.Sorted(maps.Keys(shares)) {
		sum += shares[name]
		if i < leavesMax {
			s.fieldHashes[name] = shares[name]
		}
	}
	for _, t := range s.tables.tables {
		if t.codec != nil {
			s.fieldHashes[t.item()] = t.codec.columns[0].sum // It covers the keys, so lost rows show also beyond leavesMax.
			s.hidden.addColumns(t.codec.root, t.codec.columns[0], map[*node]bool{})
			s.partlyHashed = append(s.partlyHashed, t.codec.hasher.partial...)
		}
	}
	return sum
}
