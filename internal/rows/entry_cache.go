package rows

import (
	"hash/maphash"
	"math"
	"math/bits"
)

// An entryCache finds entries of a tree by the hash of their keys. A search of a large tree would wait for memory at each of
// its last ten comparisons. The cache may lack any entry, but never has an outdated one. Its zero value is empty.
type entryCache struct{ buckets []cacheBucket }

// A cacheBucket fills one line of the processor's cache.
type cacheBucket [4]cacheSlot

// A cacheSlot has an entry and some bits of its hash, which save reading the keys of the other slots.
type cacheSlot struct {
	data          *byte
	spaceBytes    uint32
	keyBytes, tag uint16
}

func (s *cacheSlot) entry() entry { return entry{s.data, uint32(s.keyBytes), s.spaceBytes} }

// cachedRowsMin is the size below which the processor's cache holds the whole tree.
const cachedRowsMin = 1024

// cacheSeed differs between processes, which changes no result.
var cacheSeed = maphash.MakeSeed()

// locate requires that the cache has buckets.
func (c *entryCache) locate(key []byte) (bucket *cacheBucket, tag uint16) {
	hash := maphash.Bytes(cacheSeed, key)
	i, _ := bits.Mul64(hash, uint64(len(c.buckets)))
	return &c.buckets[i], uint16(hash)
}

// find returns the slot that has a key, or nil.
func (c *entryCache) find(key []byte) *cacheSlot {
	if len(c.buckets) == 0 {
		return nil
	}
	bucket, tag := c.locate(key)
	for i := range bucket {
		if slot := &bucket[i]; slot.tag == tag && slot.entry().has(key) {
			return slot
		}
	}
	return nil
}

// add adds an entry that the cache lacks. rows is the size of the tree.
func (c *entryCache) add(e entry, rows int) {
	isIndex := e.spaceBytes == 0 // An index reads an entry only to delete it.
	if isIndex || rows < cachedRowsMin || e.keyBytes > math.MaxUint16 {
		return
	}
	if slots := c.slots(); rows > slots+slots/2 {
		c.buckets = make([]cacheBucket, rows/len(cacheBucket{}))
	}
	bucket, tag := c.locate(e.key())
	chosen := int(tag) % len(bucket)
	for i := range bucket {
		if bucket[i].data == nil {
			chosen = i
		}
	}
	bucket[chosen] = cacheSlot{e.data, e.spaceBytes, uint16(e.keyBytes), tag}
}

// replace must follow each replacement of an entry in the tree.
func (c *entryCache) replace(e entry) {
	if slot := c.find(e.key()); slot != nil {
		slot.data, slot.spaceBytes = e.data, e.spaceBytes
	}
}

// remove must follow each deletion from the tree, which leaves it the given number of rows.
func (c *entryCache) remove(key []byte, rows int) {
	if rows < c.slots()/4 {
		c.buckets = nil
	} else if slot := c.find(key); slot != nil {
		*slot = cacheSlot{}
	}
}

func (c *entryCache) slots() int { return len(c.buckets) * len(cacheBucket{}) }
