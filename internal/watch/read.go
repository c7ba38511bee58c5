package watch

import (
	"bytes"
	"cmp"
	"iter"
	"slices"

	"github.com/cespare/xxhash/v2"

	"github.com/oarlock/oarlock/internal/rows"
)

// A Past is a history at one moment between two batches. Any goroutines may read it, while the history changes.
type Past struct {
	of             *History
	changes        []change
	floor, applied uint64
	sum, marked    uint64
	reach          int
}

// Past takes constant time.
func (h *History) Past() *Past {
	h.budget.mu.Lock()
	defer h.budget.mu.Unlock()
	return &Past{of: h, changes: h.changes, floor: h.floor, applied: h.applied, sum: h.sum, marked: h.marked, reach: h.budget.reach(h)}
}

// A Request asks for what follows a position.
type Request struct {
	Span  rows.Span // must be ascending
	After string    // the Position of an Answer, or empty
	Waits bool      // the reader prefers topics to an answer without news
	// List yields the rows of a span at the moment of the Past.
	List func(rows.Span) iter.Seq2[[]byte, []byte]
}

// A Batch collects the rows of one answer.
type Batch interface {
	// Add takes a change, or a row of a listing with the index 0. A missing row is empty, and the bytes are valid only during
	// the call. Add returns false if the change does not fit, which it must not do for the first one.
	Add(index uint64, key, old, row []byte) bool
	// IsHalfFull reports whether the batch should rather end than begin another entry.
	IsHalfFull() bool
}

// An Answer describes a Batch. oarlock.Changes documents its fields.
type Answer struct {
	Reset, Exact bool
	Index        uint64
	Position     string
	Topics       []string // if there are any, the reader must wait for them, and the other fields are zero
}

const (
	// renewalShare is the part of a history's reach after which all readers are woken. Those that have skipped half as much
	// get a new position.
	renewalShare = 8
	// skippedMax changes of other ranges also earn a new position. Otherwise each run of the query would scan them again.
	skippedMax = 64
)

// Read fills a batch: first with the changes of the rows that the reader has, and then with further rows of its listing. So
// no moment must be kept for a listing. It fails only if the position is malformed.
func (p *Past) Read(r Request, batch Batch) (Answer, error) {
	at, err := parsePosition(r.After)
	if err != nil {
		return Answer{}, err
	}
	isKnown := at.index > p.floor && at.index <= p.applied+1 && at.check == p.checkOf(r.Span, at)
	if !isKnown {
		at = position{index: p.applied + 1, isListing: true}
	}
	wasListing := at.isListing
	read := p.readChanges(r.Span, &at, batch)
	if at.isListing && at.index > p.applied {
		list(r, &at, batch)
	}
	hasAged := read.skipped >= skippedMax || read.skippedBytes > p.reach/renewalShare/2
	if r.Waits && read.added == 0 && !wasListing && !hasAged {
		return Answer{Topics: p.topicsOf(r.Span)}, nil
	}
	at.check = p.checkOf(r.Span, at)
	return Answer{Reset: !isKnown, Exact: !at.isListing && len(at.key) == 0, Index: at.index - 1, Position: at.text()}, nil
}

type readCounts struct{ added, skipped, skippedBytes int }

// readChanges advances a position until the batch is full.
func (p *Past) readChanges(span rows.Span, at *position, batch Batch) (read readCounts) {
	var begun uint64 // the last entry of which the reader has a change
	if len(at.key) > 0 {
		begun = at.index
	}
	later := p.from(at.index, at.key)
	for i := range later {
		c := &later[i]
		isListed := !at.isListing || bytes.Compare(c.key(), at.unlisted) < 0
		if !isListed || !contains(span, c.key()) {
			read.skipped++
			read.skippedBytes += c.bytes()
			continue
		}
		beginsEntry := c.index != begun
		if beginsEntry && batch.IsHalfFull() || !batch.Add(c.index, c.key(), c.old(), c.row()) {
			at.index, at.key = c.index, c.key()
			if beginsEntry {
				at.key = nil
			}
			return read
		}
		begun = c.index
		read.added++
	}
	at.index, at.key = p.applied+1, nil
	return read
}

func contains(span rows.Span, key []byte) bool {
	return bytes.Compare(key, span.From) >= 0 && (span.To == nil || bytes.Compare(key, span.To) < 0)
}

// list adds the next page of a listing.
func list(r Request, at *position, batch Batch) {
	span := r.Span
	if bytes.Compare(at.unlisted, span.From) > 0 { // A position comes from the caller, so it must not widen the range.
		span.From = at.unlisted
	}
	if contains(span, span.From) {
		for key, row := range r.List(span) {
			if !batch.Add(0, key, nil, row) {
				at.unlisted = bytes.Clone(key)
				return
			}
		}
	}
	at.isListing, at.unlisted = false, nil
}

// from returns the changes at and after a key of an entry.
func (p *Past) from(index uint64, key []byte) []change {
	i, _ := slices.BinarySearchFunc(p.changes, index, func(c change, index uint64) int {
		return cmp.Or(cmp.Compare(c.index, index), bytes.Compare(c.key(), key))
	})
	return p.changes[i:]
}

func (p *Past) sumBefore(index uint64) uint64 {
	if later := p.from(index, nil); len(later) > 0 {
		return later[0].sumBefore
	}
	return p.sum
}

// checkOf hashes a range, and the table at a position. So a position of another range, shard or cluster is valid only where
// the reader has the right rows anyway.
func (p *Past) checkOf(span rows.Span, at position) uint64 {
	check := xxhash.Sum64String(p.of.name) + 3*xxhash.Sum64(span.From) + 5*xxhash.Sum64(span.To) + p.sumBefore(at.index)
	if len(at.key) > 0 {
		check += 7 * p.sumBefore(at.index+1)
	}
	return check
}

// topicsOf returns what a reader of a span waits for. Until later batches are certain to mark the topics of that length, it
// waits for all keys.
func (p *Past) topicsOf(span rows.Span) []string {
	length := min(commonLength(span), topicKeyBytesMax)
	if p.marked&(1<<length) == 0 {
		p.of.wanted.Or(1 << length)
		length = 0
	}
	return []string{tableTopic(p.of.name), keysTopic(p.of.name) + string(span.From[:length])}
}

// commonLength returns a number of bytes in which all keys of a span agree.
func commonLength(span rows.Span) int {
	length := 0
	for length < min(len(span.From), len(span.To)) && span.From[length] == span.To[length] {
		length++
	}
	for _, longer := range [...]int{len(span.From), min(length+1, len(span.From))} { // The end of a prefix differs from it.
		if bytes.Equal(span.To, rows.After(span.From[:longer])) {
			return longer
		}
	}
	return length
}
