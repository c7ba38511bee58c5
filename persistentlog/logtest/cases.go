package logtest

import (
	"fmt"
	"math"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

func testEmptyStore(s *harness) error {
	for range 2 {
		if err := s.verify(); err != nil {
			return err
		}
		state, err := s.log.Load(9)
		if err != nil {
			return fmt.Errorf("loading a group that was never saved: %w", err)
		}
		if err := newGroupModel().checkState(state); err != nil {
			return fmt.Errorf("loading a group that was never saved: %w", err)
		}
		if err := s.expectReadError(9, 1, 2, persistentlog.ErrUnavailable); err != nil {
			return err
		}
		if err := s.expectReadError(9, 0, 1, persistentlog.ErrCompacted); err != nil {
			return err
		}
		if err := s.save(); err != nil {
			return fmt.Errorf("empty save: %w", err)
		}
		if err := s.compact(9, 0); err != nil {
			return err
		}
		if err := s.destroy(9); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
	}
	return nil
}

func testGroupOrder(s *harness) error {
	// These ids sort differently if a log encodes them as text, little endian or varints.
	for _, id := range []raft.GroupID{300, 1, 255, 256, 2, 1 << 40, 10, math.MaxUint64, 65536, 127, 128} {
		if err := s.save(persistentlog.Update{Group: id, Hard: &raft.HardState{Term: raft.Term(id), Vote: 1}}); err != nil {
			return err
		}
		if err := s.verify(); err != nil {
			return err
		}
	}
	// Groups with adjacent ids must not see each other's entries.
	for _, id := range []raft.GroupID{255, 256, 1, 2, math.MaxUint64} {
		if err := s.save(s.builderAtEnd(id).Commands(1, 10, 10).Commands(2, 10).Update()); err != nil {
			return err
		}
	}
	return s.verifyAcrossRestarts()
}

func testRecordsPersist(s *harness) error {
	const id = raft.DefaultGroup
	bootstrap := raft.Birth{Membership: testMembership(3), Limits: raft.GroupLimits{SessionsMax: 5, ResultBytesMax: 1 << 20}}
	complete := bootstrap
	complete.Complete = true
	steps := []persistentlog.Update{
		{Hard: &raft.HardState{Term: 1}},
		{Hard: &raft.HardState{Term: 1, Vote: 2}},
		{Birth: &bootstrap},
		{Hard: &raft.HardState{Term: math.MaxUint64 - 1, Vote: math.MaxUint64}},
		{Birth: &complete},
		s.builderAtEnd(id).Single(3, raft.KindNoOp).Commands(4, 1, 2, 3).Update(),
		{Commit: 2},
		{Hard: &raft.HardState{Term: math.MaxUint64}, Commit: 4},
		{Hard: &raft.HardState{Term: math.MaxUint64, Lost: true}},
	}
	for i, u := range steps {
		u.Group = id
		if err := s.save(u); err != nil {
			return fmt.Errorf("step %d: %w", i, err)
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return fmt.Errorf("step %d: %w", i, err)
		}
	}
	everything := s.builderAtEnd(id).Commands(5, 9).Update()
	everything.Commit, everything.Snapshot = 5, s.localSnapshot(id, 3)
	if err := s.save(everything); err != nil {
		return err
	}
	return s.verifyAcrossRestarts()
}

func testBlockSizes(s *harness) error {
	const id = raft.DefaultGroup
	thousand := make([]int, 1000)
	for i := range thousand {
		thousand[i] = i
	}
	const big = 4<<20 - raft.BlockHeaderSize - 5
	for range 2 {
		if err := s.save(s.builderAtEnd(id).Commands(1, 0).Single(1, raft.KindNoOp).Update()); err != nil {
			return err
		}
	}
	for _, sizes := range [][]int{thousand, {big}, {255, 256}, {65535, 65536}, {1 << 20, 1 << 20, 2 << 20}} {
		if err := s.save(s.builderAtEnd(id).Commands(2, sizes...).Update()); err != nil {
			return err
		}
		if err := s.verify(); err != nil {
			return err
		}
	}
	// This update has many blocks, and is about as large as the largest save of a server.
	many := s.builderAtEnd(id).Commands(3, big/2, big/2-16).Commands(3, thousand...).Single(4, raft.KindMembership).Single(4, raft.KindClock)
	for term := raft.Term(5); term < 8; term++ {
		many.Commands(term, big).Single(term, raft.KindSession)
	}
	if err := s.save(many.Update()); err != nil {
		return err
	}
	return s.verifyAcrossRestarts()
}

func testManyGroups(s *harness) error {
	for round := range 3 {
		var updates []persistentlog.Update
		for id := raft.GroupID(1); id <= 200; id++ {
			u := s.builderAtEnd(id).Commands(raft.Term(round+1), 20, int(id)).Single(raft.Term(round+1), raft.KindNoOp).Update()
			u.Hard = &raft.HardState{Term: raft.Term(round + 1), Vote: raft.ServerID(id)}
			u.Commit = s.modelOf(id).nextIndex() - 1
			updates = append(updates, u)
		}
		if err := s.save(updates...); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
	}
	return nil
}

func testUpdateOrder(s *harness) error {
	const id = raft.DefaultGroup
	first := s.builderAtEnd(id).Commands(1, 10, 10, 10).Commands(2, 10, 10)
	second := &Builder{Group: id, Next: first.Next, Chain: first.Chain}
	second.Commands(2, 10)
	// The third update replaces the entries of the second, and some of the first.
	third := &Builder{Group: id, Next: 3, Chain: first.Blocks[0].Clip(1, 3).ChainAfter()}
	third.Commands(3, 11).Single(3, raft.KindMembership)
	other := s.builderAtEnd(2).Commands(1, 5)
	last := third.Update()
	last.Hard = &raft.HardState{Term: 3}
	if err := s.save(first.Update(), other.Update(), second.Update(), last); err != nil {
		return err
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	return s.checkRecordOrder(id)
}

// checkRecordOrder saves several updates for one group, with and without blocks, in a single call.
func (s *harness) checkRecordOrder(id raft.GroupID) error {
	bootstrap := raft.Birth{Membership: testMembership(3)}
	complete := raft.Birth{Membership: testMembership(3), Complete: true}
	installed := snapshotMeta(id, 100, 5)
	behind := &Builder{Group: id, Next: 101, Chain: installed.Chain}
	behind.Commands(5, 7).Single(6, raft.KindMembership)
	for _, updates := range []func() []persistentlog.Update{
		func() []persistentlog.Update {
			return []persistentlog.Update{{Hard: &raft.HardState{Term: 4}}, {Hard: &raft.HardState{Term: 4, Vote: 2}}, {Commit: 2}}
		},
		func() []persistentlog.Update {
			return []persistentlog.Update{
				{Birth: &bootstrap}, s.builderAtEnd(id).Commands(4, 9, 9).Update(), {Birth: &complete, Hard: &raft.HardState{Term: 5}}, {Commit: 4},
			}
		},
		func() []persistentlog.Update {
			return []persistentlog.Update{
				{Snapshot: s.localSnapshot(id, 3)}, {Commit: 5}, s.builderAtEnd(id).Commands(5, 1).Update(), {Snapshot: s.localSnapshot(id, 4)},
			}
		},
		func() []persistentlog.Update {
			return []persistentlog.Update{
				s.builderAtEnd(id).Commands(5, 2).Update(),
				{Snapshot: &installed, Installed: true},
				behind.Update(),
				{Commit: 101, Hard: &raft.HardState{Term: 6}},
			}
		},
	} {
		updates := updates()
		for i := range updates {
			updates[i].Group = id
		}
		if err := s.save(updates...); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
	}
	return nil
}

// addMixedBlocks adds 20 entries in blocks of various sizes, terms and kinds.
func addMixedBlocks(b *Builder) *Builder {
	return b.Single(1, raft.KindMembership).Commands(1, 8, 80, 800).Commands(1, 8).Single(2, raft.KindNoOp).
		Commands(2, 30, 30, 30, 30, 30).Single(2, raft.KindMembership).Single(2, raft.KindClock).
		Commands(5, 100, 200, 300, 400).Single(7, raft.KindMembership).Commands(7, 1, 2)
}

func testReplacement(s *harness) error {
	id := raft.GroupID(1)
	var ids []raft.GroupID
	with := []func(*Builder) *Builder{
		func(b *Builder) *Builder { return b.Commands(8, 5) },
		func(b *Builder) *Builder { return b.Single(8, raft.KindMembership) },
		func(b *Builder) *Builder { return b.Commands(8, 5, 6, 7, 8).Single(9, raft.KindNoOp).Commands(9, 5, 6) },
		func(b *Builder) *Builder { return addLongerBlocks(b, 8) },
	}
	for from := raft.Index(1); from <= 21; from++ {
		for _, replace := range with {
			if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
				return err
			}
			if err := s.save(replace(s.builderAt(id, from)).Update()); err != nil {
				return err
			}
			if err := s.verifyGroup(id, s.groups[id]); err != nil {
				return fmt.Errorf("after overwriting entries from index %d: %w", from, err)
			}
			// The truncated entries must not reappear when more entries are appended.
			if err := s.save(s.builderAtEnd(id).Commands(20, 3).Update()); err != nil {
				return err
			}
			ids = append(ids, id)
			id++
		}
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	// Replace entries twice more, each time starting inside the previous replacement.
	for _, id := range ids {
		next := s.modelOf(id).nextIndex()
		if err := s.save(s.builderAt(id, next-1).Commands(21, 1, 2, 3).Update()); err != nil {
			return err
		}
		if err := s.save(s.builderAt(id, next).Commands(22, 1).Update()); err != nil {
			return err
		}
	}
	return s.verifyAcrossRestarts()
}

// addLongerBlocks adds more entries than addMixedBlocks, so that a replacement is longer than the entries that it
// replaces.
func addLongerBlocks(b *Builder, term raft.Term) *Builder {
	for range 6 {
		b.Commands(term, 10, 20, 30, 40).Single(term, raft.KindMembership)
		term++
	}
	return b
}

func testEveryRange(s *harness) error {
	const id = raft.DefaultGroup
	if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
		return err
	}
	// Replace from the middle of a block, so that one stored block ends with entries that were replaced.
	if err := s.save(s.builderAt(id, 18).Commands(8, 64, 64, 64).Update()); err != nil {
		return err
	}
	if err := s.checkAllRanges(id); err != nil {
		return err
	}
	u := s.builderAtEnd(id).Commands(8, 64).Update()
	u.Snapshot = s.localSnapshot(id, 3)
	if err := s.save(u); err != nil {
		return err
	}
	if err := s.compact(id, 3); err != nil {
		return err
	}
	if err := s.verify(); err != nil {
		return err
	}
	if err := s.checkAllRanges(id); err != nil {
		return fmt.Errorf("after compaction: %w", err)
	}
	if err := s.reopen(); err != nil {
		return err
	}
	if err := s.verify(); err != nil {
		return err
	}
	return s.checkAllRanges(id)
}

// checkAllRanges reads every range of a log, with size limits close to the sizes of its blocks.
func (s *harness) checkAllRanges(id raft.GroupID) error {
	m := s.groups[id]
	for from := m.firstMin; from < m.nextIndex(); from++ {
		for to := from + 1; to <= m.nextIndex(); to++ {
			whole, err := s.readAndCheck(id, m, from, to, math.MaxInt)
			if err != nil {
				return err
			}
			size := 0
			limits := []int{-1, 0, 1}
			for _, b := range whole {
				size += b.Size()
				limits = append(limits, size-1, size, size+1)
			}
			for _, limit := range limits {
				if _, err := s.readAndCheck(id, m, from, to, limit); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
