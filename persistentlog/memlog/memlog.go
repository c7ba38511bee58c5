// Package memlog implements PersistentLog in memory, for tests and simulations. All data is lost when the process
// exits. To simulate power failures and failed writes, see CrashCopy, HoldSyncs and Fail.
package memlog

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"
	"sync"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Log is an in-memory PersistentLog. It is safe for concurrent use. Create one with New or Disk.Open.
type Log struct {
	identity persistentlog.Identity

	mu sync.RWMutex
	// current is the state that Load and Blocks see.
	current map[raft.GroupID]*groupState
	// synced is the state that survives a crash while syncs are held (see HoldSyncs). Otherwise it is nil, and all of
	// current is durable.
	synced map[raft.GroupID]*groupState
	// unsynced lists the changes that are in current but not in synced, in order.
	unsynced []change

	closed  bool
	failure error // the error after which the log refuses writes, or nil
	faults  map[Call]*scheduledFault
}

var _ persistentlog.PersistentLog = (*Log)(nil)

// New returns an empty log with the given ids.
func New(identity persistentlog.Identity) *Log {
	return &Log{identity: identity, current: make(map[raft.GroupID]*groupState)}
}

// groupState is the log of one group. The blocks are in index order. The first block may begin before the log's first
// index, if a compaction ended inside it.
type groupState struct {
	meta   persistentlog.GroupMetadata
	blocks []raft.Block
}

// change is an update or a compaction. Each change becomes durable atomically.
type change struct {
	update  persistentlog.Update
	compact bool // if true, this change is the call Compact(update.Group, through)
	through raft.Index
}

// Identity implements persistentlog.PersistentLog.
func (l *Log) Identity() (persistentlog.Identity, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return persistentlog.Identity{}, errClosed("identity")
	}
	return l.identity, nil
}

// Groups implements persistentlog.PersistentLog.
func (l *Log) Groups() ([]raft.GroupID, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return nil, errClosed("groups")
	}
	return slices.Sorted(maps.Keys(l.current)), nil
}

// Load implements persistentlog.PersistentLog.
func (l *Log) Load(id raft.GroupID) (persistentlog.State, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return persistentlog.State{}, errClosed("load")
	}
	g, ok := l.current[id]
	if !ok {
		return new(persistentlog.GroupMetadata).State(raft.Block{}), nil
	}
	var last raft.Block
	if n := len(g.blocks); n > 0 {
		last = g.blocks[n-1]
	}
	return g.meta.State(last), nil
}

// Save implements persistentlog.PersistentLog. After HoldSyncs, the updates are durable only after Sync.
func (l *Log) Save(updates []persistentlog.Update) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable("save"); err != nil {
		return err
	}
	err := persistentlog.Validate(updates, func(id raft.GroupID) *persistentlog.GroupMetadata {
		if g, ok := l.current[id]; ok {
			return &g.meta
		}
		return nil
	})
	if err != nil {
		return fmt.Errorf("memlog: save: %w", err)
	}
	if err := l.takeFault(CallSave); err != nil {
		// Keep the updates as unsynced, because part of a failed write may still reach the disk.
		l.startHoldingSyncs()
		l.failure = err
		for _, u := range updates {
			l.unsynced = append(l.unsynced, change{update: cloneUpdate(u)})
		}
		return fmt.Errorf("memlog: save: %w", err)
	}
	for _, u := range updates {
		c := change{update: cloneUpdate(u)}
		c.applyTo(l.current)
		if l.synced != nil {
			l.unsynced = append(l.unsynced, c)
		}
	}
	return nil
}

// Blocks implements persistentlog.PersistentLog.
func (l *Log) Blocks(id raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	if err := l.takeBlocksFault(); err != nil {
		return nil, fmt.Errorf("memlog: cannot read blocks of group %d from index %d: %w", id, from, err)
	}
	found, err := l.findBlocks(id, from, to, maxBytes)
	if err != nil {
		return nil, err
	}
	// Clipping copies data, so do it without the lock. That is safe because blocks are immutable.
	size := 0
	for i, b := range found {
		found[i] = b.Clip(from, to)
		if size += found[i].Size(); size >= maxBytes {
			return found[:i+1], nil
		}
	}
	return found, nil
}

// findBlocks returns the whole blocks that contain the range [from, to). It stops once they add up to maxBytes.
func (l *Log) findBlocks(id raft.GroupID, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if l.closed {
		return nil, errClosed("blocks")
	}
	g, ok := l.current[id]
	if !ok {
		g = new(groupState)
	}
	first, next := g.meta.First(), g.meta.Next()
	switch {
	case from < first:
		return nil, fmt.Errorf("memlog: group %d: %w: index %d is before the first log index %d: send a snapshot", id, persistentlog.ErrCompacted, from, first)
	case from >= next || from >= to:
		return nil, fmt.Errorf("memlog: group %d: %w: range %d to %d was requested, but the log ends before %d", id, persistentlog.ErrUnavailable, from, to, next)
	}
	at := sort.Search(len(g.blocks), func(i int) bool { return g.blocks[i].Next() > from })
	var found []raft.Block
	size := 0
	for _, b := range g.blocks[at:] {
		if b.First() >= to || len(found) > 0 && size >= maxBytes {
			break
		}
		found = append(found, b)
		if b.First() >= from {
			// Count only blocks that begin at or after the requested index. An earlier block will be clipped, so its size is
			// not known yet.
			size += b.Size()
		}
	}
	return found, nil
}

func (l *Log) takeBlocksFault() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	err := l.takeFault(CallBlocks)
	if errors.Is(err, persistentlog.ErrDamaged) {
		l.failure = err
	}
	return err
}

// Compact implements persistentlog.PersistentLog. It removes all entries up to and including the given index.
func (l *Log) Compact(id raft.GroupID, through raft.Index) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable("compact"); err != nil {
		return err
	}
	g, ok := l.current[id]
	if !ok {
		return nil
	}
	if err := g.meta.Clone().Compact(through); err != nil {
		return fmt.Errorf("memlog: group %d: %w", id, err)
	}
	if err := l.takeFault(CallCompact); err != nil {
		l.failure = err
		return fmt.Errorf("memlog: cannot compact group %d: %w", id, err)
	}
	c := change{update: persistentlog.Update{Group: id}, compact: true, through: through}
	c.applyTo(l.current)
	if l.synced != nil {
		l.unsynced = append(l.unsynced, c)
	}
	return nil
}

// Destroy implements persistentlog.PersistentLog. It also makes all earlier saves durable.
func (l *Log) Destroy(id raft.GroupID) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkWritable("destroy"); err != nil {
		return err
	}
	if err := l.takeFault(CallDestroy); err != nil {
		l.failure = err
		return fmt.Errorf("memlog: cannot destroy group %d: %w", id, err)
	}
	delete(l.current, id)
	if l.synced != nil {
		l.syncAll()
		delete(l.synced, id)
	}
	return nil
}

// Close implements persistentlog.PersistentLog. Reopen then returns a new Log with the same data.
func (l *Log) Close() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return errClosed("close")
	}
	if l.failure == nil {
		l.syncAll()
	}
	l.closed = true
	return nil
}

func (l *Log) checkWritable(call string) error {
	if l.closed {
		return errClosed(call)
	}
	if l.failure != nil {
		return fmt.Errorf("memlog: %s: %w: %w", call, persistentlog.ErrFenced, l.failure)
	}
	return nil
}

func errClosed(call string) error { return fmt.Errorf("memlog: %s: %w", call, persistentlog.ErrClosed) }

// cloneUpdate copies an update, because the caller may reuse its slice and records. The bytes of the blocks are shared.
func cloneUpdate(u persistentlog.Update) persistentlog.Update {
	u.Blocks = slices.Clone(u.Blocks)
	if u.Hard != nil {
		hard := *u.Hard
		u.Hard = &hard
	}
	if u.Birth != nil {
		bootstrap := *u.Birth
		u.Birth = &bootstrap
	}
	if u.Snapshot != nil {
		snapshot := *u.Snapshot
		u.Snapshot = &snapshot
	}
	return u
}

func (c change) applyTo(groups map[raft.GroupID]*groupState) {
	g, ok := groups[c.update.Group]
	if !ok {
		g = new(groupState)
		groups[c.update.Group] = g
	}
	if c.compact {
		g.compact(c.through)
		return
	}
	g.apply(c.update)
}

func (g *groupState) apply(u persistentlog.Update) {
	if u.Installed {
		g.blocks = nil
	}
	if len(u.Blocks) > 0 {
		g.truncate(u.Blocks[0].First())
		g.blocks = append(g.blocks, u.Blocks...)
	}
	g.meta.Apply(u)
}

func (g *groupState) truncate(from raft.Index) {
	keep := sort.Search(len(g.blocks), func(i int) bool { return g.blocks[i].Next() > from })
	rest := g.blocks[keep:]
	if len(rest) > 0 && rest[0].First() < from {
		g.blocks[keep] = rest[0].Clip(rest[0].First(), from)
		keep++
	}
	clear(g.blocks[keep:])
	g.blocks = g.blocks[:keep]
}

// compact removes the entries up to and including the given index. It ignores an invalid compaction, which Log.Compact
// has already reported.
func (g *groupState) compact(through raft.Index) {
	if g.meta.Compact(through) != nil {
		return
	}
	first := g.meta.First()
	drop := sort.Search(len(g.blocks), func(i int) bool { return g.blocks[i].Next() > first })
	g.blocks = slices.Delete(g.blocks, 0, drop)
}

func (g *groupState) clone() *groupState {
	return &groupState{meta: *g.meta.Clone(), blocks: slices.Clone(g.blocks)}
}
