package wire

import (
	"github.com/oarlock/oarlock/feed"
)

// FeedRequest holds the parameters of feed_read. feed_snapshot has only From.
type FeedRequest struct {
	// From is the first index, or feed.Now. For feed_snapshot, it is the lowest index that the snapshot may have.
	From  uint64
	Chain uint64 // the chain hash of the log through entry From-1, or 0 if unknown
	Wait  bool   // wait until there is an entry at From
}

// FeedBatch is the result of feed_read: [next, chain, members, items]. Each item is
// [kind, index, term, time, chain, command]. A refused command has a seventh value, which says whether it was undone.
type FeedBatch struct {
	Next, Chain uint64 // the values of From and Chain to pass in the next FeedRequest
	Members     bool   // the membership has changed in the entries that the batch covers
	Items       []feed.Item
}

// FeedItemOverhead is the largest size of an encoded item without its command.
const FeedItemOverhead = 1 + 1 + 4*9 + 5 + 1

const (
	feedBatchValues = 4
	feedItemValues  = 6
)

// EncodeFeedBatch returns the encoding of b.
func EncodeFeedBatch(b *FeedBatch) []byte {
	size := FeedItemOverhead
	for i := range b.Items {
		size += FeedItemOverhead + len(b.Items[i].Command)
	}
	buf := appendUint(appendUint(appendArray(make([]byte, 0, size), feedBatchValues), b.Next), b.Chain)
	buf = appendArray(appendBool(buf, b.Members), len(b.Items))
	for i := range b.Items {
		item, values := &b.Items[i], feedItemValues
		if item.Refused {
			values++
		}
		buf = appendUint(appendUint(appendArray(buf, values), uint64(item.Kind)), item.Index)
		buf = appendUint(appendUint(appendUint(buf, item.Term), uint64(item.Time)), item.Chain)
		buf = rpcAppendBytes(buf, item.Command)
		if item.Refused {
			buf = appendBool(buf, item.Undone)
		}
	}
	return buf
}

// AppendClientFeedHead appends the header of a feed_read response. The output of EncodeFeedBatch must follow it.
func AppendClientFeedHead(buf []byte, id uint32) []byte { return appendResponseHead(buf, id) }

// DecodeFeedBatch decodes the result of a feed_read request that started at index from. The returned commands share
// memory with encoded. Errors match ErrMalformed.
func DecodeFeedBatch(encoded []byte, from uint64) (b FeedBatch, err error) {
	c := rpcCursor{b: encoded}
	values := c.array()
	b.Next, b.Chain, b.Members = c.uint(), c.uint(), c.bool()
	count := c.array()
	b.Items = make([]feed.Item, 0, min(count, len(c.b)/(feedItemValues+2)))
	for ; count > 0 && !c.failed; count-- {
		var item feed.Item
		n, kind := c.array(), c.uint()
		item.Kind, item.Index, item.Term, item.Time, item.Chain = feed.Kind(kind), c.uint(), c.uint(), int64(c.uint()), c.uint()
		if command := c.bytes(); item.Kind == feed.KindCommand {
			item.Command = command
		}
		known := feedItemValues
		if n > known {
			known++
			if !c.skipNil() { // A later release can add values to a command that was not refused.
				item.Refused, item.Undone = true, c.bool()
			}
		}
		c.skipRest(n, known)
		c.failed = c.failed || item.Index < from || kind != uint64(feed.KindCommand) && kind != uint64(feed.KindRollback)
		b.Items, from = append(b.Items, item), item.Index+1
	}
	c.skipRest(values, feedBatchValues)
	c.failed = c.failed || b.Next == 0 || b.Next < from && from != feed.Now
	return b, c.checkResult("the next items of a feed")
}

// skipRest skips the elements of an array that follow the known ones. It fails if the array has too few.
func (c *rpcCursor) skipRest(length, known int) {
	c.failed = c.failed || length < known
	for ; length > known && !c.failed; length-- {
		c.skip()
	}
}

// FeedSnapshot is the result of feed_snapshot.
type FeedSnapshot struct {
	Snapshot uint64 `msgpack:"snapshot"` // the id to pass to feed_snapshot_read
	Index    uint64 `msgpack:"index"`
	Term     uint64 `msgpack:"term"`
	Time     int64  `msgpack:"time"`
	Chain    uint64 `msgpack:"chain"`
}

// Item returns the item for the snapshot, without its State.
func (s FeedSnapshot) Item() feed.Item {
	item := feed.Item{Kind: feed.KindSnapshot, Chain: s.Chain}
	item.Index, item.Term, item.Time = s.Index, s.Term, s.Time
	return item
}
