package rows

import (
	"bytes"
	"encoding/binary"
	"math"
	"slices"
)

const (
	recordsMax = headGroup * headGroup
	// headGroup is the number of heads that each of the two steps of a search compares.
	headGroup = 8
	// pageBytesMax limits what a write must move, or copy beside a reader.
	pageBytesMax = 4 << 10
	// inlineBytesMax is the size of the largest record in page.data.
	inlineBytesMax = pageBytesMax / 8
)

// A page has the records of a range of keys, in their order (design/tables.md#rows-in-memory). A record is the length of a key as
// a varint, that key, and its row.
type page struct {
	data []byte // the small records, without pointers for the collector to follow
	// large has an element for each record, or is nil. That is the record, if its part of data is empty. Copies of the page share it.
	large      [][]byte
	generation uint64 // that of the tree when the page was made
	count      int32
	shared     int32 // the length of a prefix that all keys have

	heads [recordsMax]uint32 // the four bytes of each key after that prefix, so that a search reads few records; then noHead
	ends  [recordsMax]uint16 // in data
}

// noHead is below no head.
const noHead = math.MaxUint32

func newPage(generation uint64, dataBytes int) *page {
	p := &page{generation: generation, data: withCapacity(nil, dataBytes)}
	for i := range p.heads {
		p.heads[i] = noHead
	}
	return p
}

// withCapacity returns a copy of data, which also gets the space that the allocator would waste otherwise.
func withCapacity(data []byte, size int) []byte {
	return append(slices.Grow([]byte(nil), size), data...)
}

// withRoom adds space for a few more records.
func withRoom(size int) int { return size + size/8 }

func (p *page) len() int { return int(p.count) }

func (p *page) start(i int) int {
	if i == 0 {
		return 0
	}
	return int(p.ends[i-1])
}

func (p *page) record(i int) (key, row []byte) {
	record := p.data[p.start(i):p.ends[i]]
	if len(record) == 0 {
		record = p.large[i]
	}
	length, at := uint64(record[0]), 1
	if length > math.MaxInt8 {
		length, at = binary.Uvarint(record)
	}
	end := at + int(length)
	return record[at:end:end], slices.Clip(record[end:])
}

func (p *page) key(i int) []byte {
	key, _ := p.record(i)
	return key
}

// headOf pads a short key with zeros, so a key with a lower head is always lower.
func (p *page) headOf(key []byte) uint32 {
	rest := key[min(int(p.shared), len(key)):]
	if len(rest) >= 4 {
		return binary.BigEndian.Uint32(rest)
	}
	var head uint32
	for i, b := range rest {
		head |= uint32(b) << (24 - 8*i)
	}
	return head
}

// search returns the position of the first key that is not less than key.
func (p *page) search(key []byte) (position int, found bool) {
	if p.count == 0 {
		return 0, false
	}
	head := p.headOf(key)
	low := p.headsBelow(head)
	high := low
	for high < p.len() && p.heads[high] == head {
		high++
	}
	for low < high {
		middle := (low + high) / 2
		switch order := bytes.Compare(p.key(middle), key); {
		case order == 0:
			return middle, true
		case order < 0:
			low = middle + 1
		default:
			high = middle
		}
	}
	// The heads mean nothing for a key without the shared prefix. Checking that first would read a further record in each search.
	prefix := p.key(min(low, p.len()-1))[:p.shared]
	if order := bytes.Compare(key[:min(len(key), len(prefix))], prefix); order != 0 {
		return max(order, 0) * p.len(), false
	}
	return low, false
}

// headsBelow counts the heads that are less than head. Unlike a binary search, it waits for memory only once, and mispredicts no branch.
func (p *page) headsBelow(head uint32) int {
	isBelow := func(other uint32) int { return int((uint64(other) - uint64(head)) >> 63) }
	first := 0
	for last := headGroup - 1; last < recordsMax-1; last += headGroup {
		first += headGroup * isBelow(p.heads[last])
	}
	count := first
	for _, other := range p.heads[first : first+headGroup] {
		count += isBelow(other)
	}
	return count
}

// resize gives record i another size in data, and returns that space.
func (p *page) resize(i, size int) []byte {
	start, end := p.start(i), int(p.ends[i])
	if growth := size - (end - start); growth != 0 {
		old, length := p.data, len(p.data)+growth
		if length > cap(old) || growth < 0 && length < cap(old)/2 {
			p.data = withCapacity(old[:start], withRoom(length))
		}
		p.data = p.data[:length]
		copy(p.data[start+size:], old[end:])
		later := p.ends[i:p.count]
		for j := range later {
			later[j] += uint16(growth)
		}
	}
	return p.data[start : start+size]
}

// write replaces record i, which has the same key or is new. isRead says that a reader may have a copy of the page.
func (p *page) write(i int, key, row []byte, isRead bool) {
	var buffer [binary.MaxVarintLen64]byte
	length := binary.AppendUvarint(buffer[:0], uint64(len(key)))
	var space []byte
	if size := len(length) + len(key) + len(row); size > inlineBytesMax {
		space = p.largeSpace(i, size, isRead)
	} else {
		space = p.resize(i, size)
		if p.large != nil {
			p.large[i] = nil
		}
	}
	_ = append(append(append(space[:0], length...), key...), row...)
}

// largeSpace reuses the memory of record i if it can, and if that wastes little.
func (p *page) largeSpace(i, size int, isRead bool) []byte {
	var space []byte
	if p.large != nil && !isRead {
		space = p.large[i]
	}
	if unused := cap(space) - size; unused < 0 || unused > size/4 {
		space = withCapacity(nil, size)
	}
	p.setLarge(i, space[:size])
	return space
}

func (p *page) setLarge(i int, record []byte) {
	if p.large == nil {
		p.large = make([][]byte, p.count)
	}
	p.resize(i, 0)
	p.large[i] = record
}

// open inserts an empty record.
func (p *page) open(i int) {
	copy(p.heads[i+1:], p.heads[i:p.count])
	copy(p.ends[i+1:], p.ends[i:p.count])
	p.ends[i] = uint16(p.start(i))
	p.count++
	if p.large != nil {
		p.large = slices.Insert(p.large, i, nil)
	}
}

// insert requires a page that is not full.
func (p *page) insert(i int, key, row []byte) {
	p.open(i)
	p.write(i, key, row, false)
	if isOutermost := i == 0 || i == p.len()-1; isOutermost && p.commonPrefix() != int(p.shared) {
		p.setHeads()
	} else {
		p.heads[i] = p.headOf(key)
	}
}

func (p *page) remove(i int) {
	p.resize(i, 0)
	copy(p.heads[i:], p.heads[i+1:p.count])
	copy(p.ends[i:], p.ends[i+1:p.count])
	p.count--
	p.heads[p.count] = noHead
	if p.large != nil {
		p.large = slices.Delete(p.large, i, i+1)
	}
}

func commonLength(a, b []byte) (length int) {
	for length < min(len(a), len(b)) && a[length] == b[length] {
		length++
	}
	return length
}

func (p *page) commonPrefix() int { return commonLength(p.key(0), p.key(p.len()-1)) }

func (p *page) setHeads() {
	p.shared = int32(p.commonPrefix())
	for i := range p.len() {
		p.heads[i] = p.headOf(p.key(i))
	}
}

func (p *page) clone(generation uint64) *page {
	clone := *p
	clone.data, clone.large, clone.generation = bytes.Clone(p.data), slices.Clone(p.large), generation
	return &clone
}

// A part has the records of a page with the positions [from, to).
type part struct {
	*page
	from, to int
}

func (p *page) whole() part { return part{p, 0, p.len()} }

// joinParts returns a new page with the records of some parts, which it leaves unchanged.
func joinParts(generation uint64, parts ...part) *page {
	size := 0
	for _, of := range parts {
		size += of.start(of.to) - of.start(of.from)
	}
	p := newPage(generation, withRoom(size))
	for _, of := range parts {
		for i := of.from; i < of.to; i++ {
			last := p.len()
			p.open(last)
			if small := of.data[of.start(i):of.ends[i]]; len(small) > 0 {
				copy(p.resize(last, len(small)), small)
			} else {
				p.setLarge(last, of.large[i])
			}
		}
	}
	if p.count > 0 {
		p.setHeads()
	}
	return p
}

// isFull reports whether the page must be split. It then has at least eight records.
func (p *page) isFull() bool { return p.count == recordsMax || len(p.data) > pageBytesMax }

// wouldBeFull reports whether an insert would leave the page without space for its rows to grow a little.
func (p *page) wouldBeFull(key, row []byte) bool {
	size := len(key) + len(row)
	return p.count == recordsMax-1 || size <= inlineBytesMax && len(p.data)+size > pageBytesMax-pageBytesMax/32
}

// middle returns the position at which a full page is split.
func (p *page) middle() int {
	if len(p.data) <= pageBytesMax {
		return p.len() / 2
	}
	i, _ := slices.BinarySearch(p.ends[:p.count], uint16(len(p.data)/2))
	return i
}

// isSparse reports whether the page should join a neighbor.
func (p *page) isSparse() bool { return p.count < recordsMax/4 && len(p.data) < pageBytesMax/4 }

// fitsWith reports whether two pages would make one that is far from full.
func (p *page) fitsWith(other *page) bool {
	return p.count+other.count <= recordsMax*3/4 && len(p.data)+len(other.data) <= pageBytesMax*3/4
}
