package rows

import (
	"bytes"
	"encoding/binary"

	"github.com/tidwall/btree"
)

// A slot has the page for the keys from least on, up to the next slot. The first slot's least is empty.
type slot struct {
	high, low uint64 // the first bytes of least, which decide most comparisons without a read of memory
	least     []byte
	page      *page
}

// slotAt shares the memory of least.
func slotAt(least []byte, p *page) slot {
	var head [16]byte
	copy(head[:], least)
	return slot{binary.BigEndian.Uint64(head[:]), binary.BigEndian.Uint64(head[8:]), least, p}
}

// slotBetween returns the slot for a page that begins with the key first, and follows the key before.
func slotBetween(before, first []byte, p *page) slot {
	return slotAt(bytes.Clone(first[:commonLength(before, first)+1]), p)
}

func isLess(a, b slot) bool {
	switch {
	case a.high != b.high:
		return a.high < b.high
	case a.low != b.low:
		return a.low < b.low
	}
	return bytes.Compare(a.least, b.least) < 0
}

// A pageTree finds the page of a key. It always has a slot.
type pageTree struct{ *btree.BTreeG[slot] }

func newPageTree() pageTree {
	const degree = 16 // A write beside a reader copies a node of twice as many slots at each level.
	t := pageTree{btree.NewBTreeGOptions(isLess, btree.Options{Degree: degree, NoLocks: true})}
	t.Set(slotAt(nil, newPage(0, 0)))
	return t
}

func (t pageTree) slotOf(key []byte) (found slot) {
	t.Descend(slotAt(key, nil), func(s slot) bool {
		found = s
		return false
	})
	return found
}

// neighbors returns the slots before and after s. One that does not exist is zero.
func (t pageTree) neighbors(s slot) (before, after slot) {
	findOther := func(into *slot) func(slot) bool {
		return func(other slot) bool {
			if other.page != s.page {
				*into = other
			}
			return other.page == s.page
		}
	}
	t.Descend(s, findOther(&before))
	t.Ascend(s, findOther(&after))
	return before, after
}

func (t pageTree) last() slot {
	s, _ := t.Max() // There is one.
	return s
}

// A place is where a key is, or would be inserted.
type place struct {
	slot
	position int
	found    bool
}

func (t pageTree) find(key []byte) (p place) {
	p.slot = t.slotOf(key)
	p.position, p.found = p.page.search(key)
	return p
}

func (p *place) has(key []byte) bool { return p.found && bytes.Equal(p.page.key(p.position), key) }

func (p *place) row() (row []byte, found bool) {
	if p.found {
		_, row = p.page.record(p.position)
	}
	return row, p.found
}

func (t pageTree) visit(span Span, yield func(key, row []byte) bool) {
	visit := func(s slot) bool { return s.page.visit(&span, yield) }
	switch {
	case !span.Backward:
		t.Ascend(t.slotOf(span.From), visit)
	case span.To == nil:
		t.Reverse(visit)
	default:
		t.Descend(slotAt(span.To, nil), visit)
	}
}

// visit yields the page's records in a span, and reports whether the loop continues with the next page.
func (p *page) visit(span *Span, yield func(key, row []byte) bool) bool {
	first, _ := p.search(span.From)
	end := p.len()
	if span.To != nil {
		end, _ = p.search(span.To)
	}
	for done := range end - first {
		i := first + done
		if span.Backward {
			i = end - 1 - done
		}
		if !yield(p.record(i)) {
			return false
		}
	}
	if span.Backward {
		return first == 0
	}
	return end == p.len()
}
