package apply

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// The log does not show which commands the session table dropped, or which step of a rollback replaced the state. The
// Applier marks those entries, and stores the marks in a local record (design/server.md#feed). Re-executing an entry
// recreates its mark, so the record is needed only for entries that a restarted replica does not execute again.

const (
	// feedRecordName is the name of the local record that stores the feed's marks.
	feedRecordName = "feed"
	// A record has the second version only if it has refusals.
	feedRecordVersion, feedRecordVersionWithRefusals = 1, 2
	// feedMarksMax limits the marks of a replica to 800 KB of memory. At the limit, the oldest mark is dropped, and the
	// feed then begins after that entry.
	feedMarksMax = 100_000
)

// feedCoverage holds the feed's marks: the indexes of dropped commands, and of rollback steps that replaced the state.
// It also holds the refused commands. Both lists are complete starting at index first.
type feedCoverage struct {
	store  raft.StoreID
	origin raft.Index   // the initial value of first; log compaction does not advance it
	first  raft.Index   // the index from which marks is complete
	latest raft.Index   // the highest marked index, even if it has been trimmed from marks
	marks  []raft.Index // marked indexes, ascending; never modified in place, so readers can share them

	refusals refusalList
}

// stamp returns a checksum of the store, the origin and the latest mark. A durable machine saves it with each
// transaction. If the feed's record has the same stamp, the record has every mark up to that transaction, however old
// the record is. The stamp is kept in wire.Applied.Sessions, which earlier releases ignore and overwrite.
func (c *feedCoverage) stamp() uint32 {
	b := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(c.store[:], uint64(c.origin)), uint64(c.latest))
	return crc32.Checksum(b, castagnoli) | 1<<31
}

// restart drops all marks, and makes the coverage begin after index.
func (c *feedCoverage) restart(index raft.Index) {
	*c = feedCoverage{store: c.store, origin: index + 1, first: index + 1}
}

func (c *feedCoverage) trim(first raft.Index) {
	c.first = max(c.first, first)
	c.refusals.trim(c.first)
	k, _ := slices.BinarySearch(c.marks, c.first)
	if c.marks = c.marks[k:]; len(c.marks) == 0 {
		c.marks = nil
	}
}

// encode returns the record for the entries up to through: the version, the store, any refusals, and then varints.
func (c *feedCoverage) encode(through raft.Index, stored []storedRun) []byte {
	b := append([]byte{feedRecordVersion}, c.store[:]...)
	if !c.refusals.isEmpty() {
		b[0] = feedRecordVersionWithRefusals
		b = appendRefusals(b, stored, c.refusals.open)
	}
	for _, v := range [...]raft.Index{c.origin, c.first, through, c.latest} {
		b = binary.AppendUvarint(b, uint64(v))
	}
	previous := c.first
	for _, mark := range c.marks {
		b, previous = binary.AppendUvarint(b, uint64(mark-previous)), mark
	}
	return b
}

func decodeFeedRecord(b []byte) (c feedCoverage, through raft.Index, stored []storedRun, err error) {
	if len(b) < 1+len(c.store) || b[0] != feedRecordVersion && b[0] != feedRecordVersionWithRefusals {
		return c, 0, nil, fmt.Errorf("%w: it has an unknown version", wire.ErrMalformed)
	}
	hasRefusals, isComplete := b[0] == feedRecordVersionWithRefusals, true
	b = b[1+copy(c.store[:], b[1:]):]
	if hasRefusals {
		stored, c.refusals.open, b, isComplete = cutRefusals(b)
	}
	var values []raft.Index
	for len(b) > 0 {
		v, n := binary.Uvarint(b)
		if n <= 0 {
			break
		}
		values, b = append(values, raft.Index(v)), b[n:]
	}
	if !isComplete || len(b) > 0 || len(values) < 4 {
		return c, 0, nil, fmt.Errorf("%w: it is incomplete", wire.ErrMalformed)
	}
	c.origin, c.first, through, c.latest, c.marks = values[0], values[1], values[2], values[3], values[4:]
	previous := c.first
	for k := range c.marks {
		c.marks[k] += previous
		previous = c.marks[k]
	}
	return c, through, stored, nil
}

// feedState holds the Applier's marks for the feed, and what is needed to store them.
type feedState struct {
	records persistentlog.Records // where the marks are stored; nil if the snapshot store has no records
	saveMu  sync.Mutex            // held while the record is written
	listed  []storedRun           // the runs of refusals that the stored record lists; guarded by saveMu
	refuser Refuser               // the machine, if it is one

	// Only the apply queue uses these fields.
	marking bool   // whether entries are marked; set by Start, and so false in a backup replay
	stamp   uint32 // the cached result of coverage.stamp()
	offered uint32 // the stamp at the last attempt to save the record, even if the attempt failed

	mu       sync.Mutex // guards coverage; never held during I/O
	coverage feedCoverage

	problem atomic.Pointer[error] // the last error from reading or writing the record; cleared by TakeFeedProblem
}

func (f *feedState) change(change func(*feedCoverage)) {
	f.mu.Lock()
	defer f.mu.Unlock()
	change(&f.coverage)
	f.stamp = f.coverage.stamp()
}

func (f *feedState) setProblem(err error) { f.problem.Store(&err) }

// markEntry records that a command did not reach the machine, or that a step of a rollback replaced the state.
func (a *Applier) markEntry(i raft.Index) {
	if !a.feed.marking {
		return
	}
	a.feed.change(func(c *feedCoverage) {
		c.marks, c.latest = append(c.marks, i), i
		if len(c.marks) > feedMarksMax {
			c.trim(c.marks[0] + 1)
		}
	})
}

// startFeed loads the stored marks up to index, the entry at which the replica starts. If they may be incomplete, the
// feed begins after index. stamp is the stamp that a durable machine has saved with its state, or 0.
func (a *Applier) startFeed(index, logFirst raft.Index, stamp uint32) {
	c, through := a.readFeedRecord()
	a.feed.marking, a.feed.offered = true, c.stamp()
	if index > through && stamp != c.stamp() || index+1 < c.first {
		c.restart(index)
	}
	if c.latest > index {
		k, _ := slices.BinarySearch(c.marks, index+1)
		c.marks, c.latest = c.marks[:k], c.first-1
		if k > 0 {
			c.latest = c.marks[k-1]
		}
	}
	c.refusals.truncate(index)
	c.trim(logFirst)
	a.feed.change(func(to *feedCoverage) { *to = c })
}

// readFeedRecord returns the stored coverage and the last entry that it covers. Without a usable record, it returns the
// empty coverage of a new group, and 0.
func (a *Applier) readFeedRecord() (feedCoverage, raft.Index) {
	none := feedCoverage{store: a.feed.coverage.store, origin: 1, first: 1}
	if a.feed.records == nil {
		return none, 0
	}
	value, err := a.feed.records.ReadRecord(a.group, feedRecordName)
	if err == nil {
		var c feedCoverage
		var through raft.Index
		var stored []storedRun
		if c, through, stored, err = decodeFeedRecord(value); err == nil && c.store == none.store {
			a.feed.saveMu.Lock()
			defer a.feed.saveMu.Unlock()
			a.loadRuns(&c, stored)
			return c, through
		}
	}
	if err != nil && !errors.Is(err, persistentlog.ErrNoRecord) {
		a.feed.setProblem(fmt.Errorf("this server's feed may begin later than its log, because its record cannot be read: %w", err))
	}
	return none, 0
}

// restartFeed drops all marks and makes the feed begin after index. Call it when a snapshot has replaced the log.
func (a *Applier) restartFeed(index raft.Index) {
	a.feed.change(func(c *feedCoverage) { c.restart(index) })
}

// secureFeedMarks saves new marks before a durable machine commits the marked entries. If saving fails, the stamps of
// the machine and the record differ, so the next start detects that the record is incomplete.
func (a *Applier) secureFeedMarks() {
	if f := &a.feed; a.durable != nil && f.offered != f.stamp {
		f.offered = f.stamp
		a.SaveFeedRecord()
	}
}

// stampedRecord describes the last accepted entry for a durable machine to store, with the feed's stamp in Sessions.
func (a *Applier) stampedRecord() wire.Applied {
	at := a.appliedRecord()
	at.Sessions = a.feed.stamp
	return at
}

// SaveFeedRecord stores the marks of all executed entries. Call it before the log points to a new snapshot. If it fails,
// the only effect is that the feed may begin at a later entry after a restart; TakeFeedProblem reports the error. It is
// safe for concurrent use.
func (a *Applier) SaveFeedRecord() {
	f := &a.feed
	if f.records == nil {
		return
	}
	f.saveMu.Lock()
	defer f.saveMu.Unlock()
	through := a.Applied() // Read this before f.coverage, so that the copy has all marks up to this index.
	f.mu.Lock()
	c := f.coverage
	f.mu.Unlock()
	if f.refuser == nil { // Otherwise a command before the latest mark may still be waiting to be refused.
		through = max(through, c.latest)
	}
	stored, err := a.storeRuns(c.refusals.full)
	if err == nil {
		err = f.records.WriteRecord(a.group, feedRecordName, c.encode(max(through, c.first-1), stored))
	}
	if err != nil {
		f.setProblem(fmt.Errorf("after a restart, this server's feed may begin later than its log; check the disk that holds the snapshots: %w", err))
		return
	}
	f.listed = stored
}

// TakeFeedProblem returns and clears the last error from reading or writing the feed's record. It is safe for concurrent use.
func (a *Applier) TakeFeedProblem() error {
	if err := a.feed.problem.Load(); err != nil && a.feed.problem.CompareAndSwap(err, nil) {
		return *err
	}
	return nil
}

// TrimFeed forgets the marks before the log's first entry. It is safe for concurrent use.
func (a *Applier) TrimFeed(first raft.Index) {
	a.feed.mu.Lock()
	defer a.feed.mu.Unlock()
	a.feed.coverage.trim(first)
}

// FeedView converts the log entries in the range [First, Next) into feed items.
type FeedView struct {
	First, Next raft.Index
	marks       []raft.Index
	refusals    refusalList
}

// FeedView returns the view of the executed entries. Call it only after Start. It is safe for concurrent use.
func (a *Applier) FeedView() FeedView {
	next := a.Applied() + 1 // Read this before the marks, so that the view has all marks below next.
	a.feed.mu.Lock()
	defer a.feed.mu.Unlock()
	c := &a.feed.coverage
	return FeedView{First: c.first, Next: next, marks: c.marks, refusals: c.refusals}
}

// Batch returns the items of consecutive blocks, which must be in the view. It ends after about bytesMax bytes of encoded
// items. The items' commands share memory with the blocks.
func (v FeedView) Batch(blocks []raft.Block, bytesMax int) (batch wire.FeedBatch, err error) {
	i, chain := blocks[0].First(), blocks[0].Chain()
	k, _ := slices.BinarySearch(v.marks, i)
	marks, refusals := v.marks[k:], v.refusals.between(i, blocks[len(blocks)-1].Next())
	for _, b := range blocks {
		batch.Members = batch.Members || b.Kind() == raft.KindMembership
		for body := range b.Entries() {
			marked := len(marks) > 0 && marks[0] == i
			if marked {
				marks = marks[1:]
			}
			item := feed.Item{Chain: raft.ChainNext(chain, b.Term(), b.Kind(), b.Time(), body)}
			item.Index, item.Term, item.Time = uint64(i), uint64(b.Term()), b.Time()
			switch {
			case b.Kind() == raft.KindCommand && !marked:
				c, err := wire.DecodeCommand(body)
				if err != nil {
					return batch, fmt.Errorf("entry %d: %w", i, err)
				}
				item.Kind, item.Command = feed.KindCommand, c.Command
				if len(refusals) > 0 && refusals[0].index == i {
					item.Refused, item.Undone, refusals = true, refusals[0].undone, refusals[1:]
				}
			case b.Kind() == raft.KindRollback && marked:
				item.Kind = feed.KindRollback
			}
			if item.Kind != 0 {
				if bytesMax -= wire.FeedItemOverhead + len(item.Command); bytesMax < 0 && len(batch.Items) > 0 {
					return batch, nil
				}
				batch.Items = append(batch.Items, item)
			}
			i, chain = i+1, item.Chain
			batch.Next, batch.Chain = uint64(i), chain
		}
	}
	return batch, nil
}
