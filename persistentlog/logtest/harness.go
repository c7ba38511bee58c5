package logtest

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// harness drives the log of one store, and tracks the expected state of every group.
type harness struct {
	store  Store
	log    persistentlog.PersistentLog  // nil while the log is closed
	groups map[raft.GroupID]*groupModel // every group that was saved and not destroyed

	// tracked lists blocks that were passed to the log or returned by it, each with a copy of its bytes. The bytes must
	// never change.
	tracked      []trackedBlock
	trackedBytes int
}

type trackedBlock struct {
	block         raft.Block
	originalBytes []byte
}

const trackedBytesMax = 32 << 20

func newHarness(factory Factory) (*harness, error) {
	store, err := factory()
	if err != nil {
		return nil, fmt.Errorf("the factory failed: %w", err)
	}
	s := &harness{store: store, groups: make(map[raft.GroupID]*groupModel)}
	return s, s.open()
}

func (s *harness) open() error {
	log, err := s.store.Open()
	if err != nil {
		return fmt.Errorf("open: %w", err)
	}
	s.log = log
	for _, m := range s.groups {
		m.markReopened()
	}
	return nil
}

// finish closes the log and verifies that the bytes of the tracked blocks are unchanged.
func (s *harness) finish(err error) error {
	if s.log != nil {
		if closed := s.log.Close(); closed != nil && err == nil {
			err = fmt.Errorf("close: %w", closed)
		}
		s.log = nil
	}
	return errors.Join(err, s.checkTrackedBlocks())
}

func (s *harness) reopen() error {
	err := s.log.Close()
	s.log = nil
	if err != nil {
		return fmt.Errorf("close: %w", err)
	}
	return s.open()
}

func (s *harness) crash() error {
	crasher, ok := s.store.(Crasher)
	if !ok {
		return unsupportedByStore("crashes")
	}
	s.log = nil
	if err := crasher.Crash(); err != nil {
		return fmt.Errorf("crash: %w", err)
	}
	return s.open()
}

// verifyAcrossRestarts verifies the log as it is, again after closing and reopening it, and again after a crash if the
// store can simulate one.
func (s *harness) verifyAcrossRestarts() error {
	if err := s.verify(); err != nil {
		return err
	}
	if err := s.reopen(); err != nil {
		return err
	}
	if err := s.verify(); err != nil {
		return fmt.Errorf("after closing and reopening: %w", err)
	}
	switch err := s.crash(); {
	case errors.Is(err, errUnsupportedByStore):
		return nil
	case err != nil:
		return err
	}
	if err := s.verify(); err != nil {
		return fmt.Errorf("after a crash: %w", err)
	}
	return nil
}

// modelOf returns the model of a group, or an empty model if the group was never saved.
func (s *harness) modelOf(id raft.GroupID) *groupModel {
	if m, ok := s.groups[id]; ok {
		return m
	}
	return newGroupModel()
}

// builderAt returns a builder for blocks of a group that start at the given index.
func (s *harness) builderAt(id raft.GroupID, index raft.Index) *Builder {
	return &Builder{Group: id, Next: index, Chain: s.modelOf(id).chainBefore(index)}
}

// builderAtEnd returns a builder for blocks that are appended to a group's log.
func (s *harness) builderAtEnd(id raft.GroupID) *Builder {
	return s.builderAt(id, s.modelOf(id).nextIndex())
}

// localSnapshot returns the metadata of a snapshot taken at the given index of the group's log.
func (s *harness) localSnapshot(id raft.GroupID, index raft.Index) *raft.SnapshotMeta {
	m := s.modelOf(id)
	meta := snapshotMeta(id, index, m.termAt(index))
	meta.Chain, meta.Time = m.chainBefore(index+1), m.entryAt(index).time
	// Sometimes return a sync point, which is a snapshot without a file. At the current snapshot's index, switch to the
	// other kind, to test that each can replace the other.
	if index == m.snapshot.Index && !m.snapshot.IsSyncPoint() || index != m.snapshot.Index && index%3 == 0 {
		meta = meta.AsSyncPoint()
	}
	return &meta
}

func snapshotMeta(id raft.GroupID, index raft.Index, term raft.Term) raft.SnapshotMeta {
	return raft.SnapshotMeta{
		Group: id, Index: index, Term: term, Time: timeAt(index, term), Chain: uint64(index)<<32 | uint64(term)<<8 | 1,
		Membership: testMembership(3), MembershipIndex: 1, Limits: raft.GroupLimits{SessionsMax: 7, SessionExpiryNanos: 3600e9},
		Size: int64(index%(1<<40)) * 100, Checksum: uint32(index) * 31,
	}
}

func testMembership(voters int) raft.Membership {
	var m raft.Membership
	for i := range voters {
		m.Voters = append(m.Voters, raft.Member{
			ID: raft.ServerID(i + 1), Store: raft.StoreID{byte(i + 1), 15: 9}, Address: fmt.Sprintf("10.0.0.%d:7000", i+1),
		})
	}
	return m
}

// save saves the updates, which must succeed, and applies them to the models.
func (s *harness) save(updates ...persistentlog.Update) error {
	for _, u := range updates {
		s.trackBlocks(u.Blocks)
	}
	if err := s.log.Save(updates); err != nil {
		return fmt.Errorf("save of %s: %w", describeUpdates(updates), err)
	}
	s.applyToModels(updates)
	return nil
}

func (s *harness) applyToModels(updates []persistentlog.Update) {
	for _, u := range updates {
		m := s.modelOf(u.Group)
		m.apply(u)
		s.groups[u.Group] = m
	}
}

func describeUpdates(updates []persistentlog.Update) string {
	if len(updates) > 3 {
		return fmt.Sprintf("%d updates", len(updates))
	}
	var text []byte
	for i, u := range updates {
		if i > 0 {
			text = append(text, "; "...)
		}
		text = fmt.Appendf(text, "group %d", u.Group)
		if n := len(u.Blocks); n > 0 {
			text = fmt.Appendf(text, " blocks %d to %d", u.Blocks[0].First(), u.Blocks[n-1].Next())
		}
		if u.Snapshot != nil {
			text = fmt.Appendf(text, " snapshot %d (installed %v)", u.Snapshot.Index, u.Installed)
		}
	}
	return string(text)
}

func (s *harness) compact(id raft.GroupID, through raft.Index) error {
	if err := s.log.Compact(id, through); err != nil {
		return fmt.Errorf("cannot compact group %d through index %d: %w", id, through, err)
	}
	if m, ok := s.groups[id]; ok {
		m.markCompacted(through)
	}
	return nil
}

func (s *harness) destroy(id raft.GroupID) error {
	if err := s.log.Destroy(id); err != nil {
		return fmt.Errorf("cannot destroy group %d: %w", id, err)
	}
	delete(s.groups, id)
	return nil
}

// verify compares the whole contents of the log with the models.
func (s *harness) verify() error {
	identity, err := s.log.Identity()
	if err != nil || identity != s.store.Identity() {
		return fmt.Errorf("identity is %+v (error %v), want %+v", identity, err, s.store.Identity()) //nolint:errorlint // Do not wrap: the error is only quoted.
	}
	ids, err := s.log.Groups()
	if err != nil {
		return fmt.Errorf("groups: %w", err)
	}
	var want []raft.GroupID
	for id := range s.groups {
		want = append(want, id)
	}
	slices.Sort(want)
	if !slices.Equal(ids, want) {
		return fmt.Errorf("groups are %d, want %d", ids, want)
	}
	for _, id := range want {
		if err := s.verifyGroup(id, s.groups[id]); err != nil {
			return fmt.Errorf("group %d: %w", id, err)
		}
	}
	return nil
}

func (s *harness) verifyGroup(id raft.GroupID, m *groupModel) error {
	state, err := s.log.Load(id)
	if err != nil {
		return fmt.Errorf("load: %w", err)
	}
	if err := m.checkState(state); err != nil {
		return fmt.Errorf("load: %w", err)
	}
	s.trackBlocks(state.Memberships)
	first, next := m.firstMin, m.nextIndex()
	if first > 1 {
		if err := s.expectReadError(id, first-1, next+1, persistentlog.ErrCompacted); err != nil {
			return err
		}
	}
	if err := s.expectReadError(id, next, next+1, persistentlog.ErrUnavailable); err != nil {
		return err
	}
	if first == next {
		return nil
	}
	// Also read the log in pieces, so that some reads begin and end inside the range.
	for from := first; from < next; {
		blocks, err := s.readAndCheck(id, m, from, next, 1<<20)
		if err != nil {
			return err
		}
		from = blocks[len(blocks)-1].Next()
	}
	_, err = s.readAndCheck(id, m, first, next, math.MaxInt)
	return err
}

func (s *harness) expectReadError(id raft.GroupID, from, to raft.Index, want error) error {
	blocks, err := s.log.Blocks(id, from, to, math.MaxInt)
	switch {
	case errors.Is(err, want):
		return nil
	case err == nil:
		return fmt.Errorf("reading group %d from %d returned %d blocks, want error %q", id, from, len(blocks), want) //nolint:errorlint // Do not wrap: want is only the expected error.
	}
	return fmt.Errorf("reading blocks of group %d from index %d: want error %q, got: %w", id, from, want, err) //nolint:errorlint // Do not wrap: want is only the expected error.
}

// readAndCheck calls Blocks and verifies the result.
func (s *harness) readAndCheck(id raft.GroupID, m *groupModel, from, to raft.Index, maxBytes int) ([]raft.Block, error) {
	blocks, err := s.log.Blocks(id, from, to, maxBytes)
	if err == nil {
		err = s.checkRead(id, m, blocks, from, to, maxBytes)
	}
	if err != nil {
		return nil, fmt.Errorf("reading blocks of group %d from index %d to %d with a limit of %d bytes: %w", id, from, to, maxBytes, err)
	}
	s.trackBlocks(blocks)
	return blocks, nil
}

func (s *harness) checkRead(id raft.GroupID, m *groupModel, blocks []raft.Block, from, to raft.Index, maxBytes int) error {
	if len(blocks) == 0 {
		return fmt.Errorf("no block was returned, want at least one")
	}
	if err := m.checkBlocks(blocks, from, to); err != nil {
		return err
	}
	size := 0
	for i, b := range blocks {
		if b.Group() != id {
			return fmt.Errorf("got a block of the wrong group, %d", b.Group())
		}
		if i > 0 && size >= maxBytes {
			return fmt.Errorf("size limit exceeded: %d blocks were returned, although the first %d already total %d bytes", len(blocks), i, size)
		}
		size += b.Size()
	}
	if end := blocks[len(blocks)-1].Next(); end < to && size < maxBytes {
		return fmt.Errorf("too few blocks were returned: they end before index %d and total %d bytes, although the size limit allows more", end, size)
	}
	return nil
}

// trackBlocks keeps a copy of the blocks' bytes, for checkTrackedBlocks to compare later.
func (s *harness) trackBlocks(blocks []raft.Block) {
	for _, b := range blocks {
		if s.trackedBytes+b.Size() <= trackedBytesMax {
			s.tracked = append(s.tracked, trackedBlock{b, bytes.Clone(b.Bytes())})
			s.trackedBytes += b.Size()
		}
	}
}

func (s *harness) checkTrackedBlocks() error {
	for _, h := range s.tracked {
		if !bytes.Equal(h.block.Bytes(), h.originalBytes) {
			return fmt.Errorf("the bytes of a block (group %d, index %d to %d) changed after it was returned", h.block.Group(), h.block.First(), h.block.Next())
		}
	}
	return nil
}
