package logtest

import (
	"bytes"
	"fmt"
	"math"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

func testCompaction(s *harness) error {
	for through := raft.Index(1); through <= 20; through++ {
		id := raft.GroupID(through)
		if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
			return err
		}
		if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, through), Commit: through}); err != nil {
			return err
		}
		if err := s.verify(); err != nil {
			return fmt.Errorf("before compaction through %d: %w", through, err)
		}
		// Compact in two steps, and then repeat compactions that are already done.
		for _, step := range []raft.Index{through / 2, through, through, 1} {
			if err := s.compact(id, step); err != nil {
				return err
			}
			if err := s.verifyGroup(id, s.groups[id]); err != nil {
				return fmt.Errorf("after compaction through %d: %w", step, err)
			}
		}
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	for through := raft.Index(1); through <= 20; through++ {
		id := raft.GroupID(through)
		// The compacted entries may reappear after a crash, so compact them again.
		if err := s.compact(id, through); err != nil {
			return err
		}
		next := max(through+1, 19) // Replace some of the remaining entries, if there are any.
		if err := s.save(s.builderAt(id, next).Commands(9, 10, 20).Single(10, raft.KindMembership).Update()); err != nil {
			return err
		}
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	return checkFullCompaction(s, 30)
}

// checkFullCompaction repeatedly compacts a whole log and appends to it again.
func checkFullCompaction(s *harness, id raft.GroupID) error {
	for range 3 {
		if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
			return err
		}
		last := s.modelOf(id).nextIndex() - 1
		if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, last), Commit: last}); err != nil {
			return err
		}
		if err := s.compact(id, last); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
		if err := s.save(addLongerBlocks(s.builderAtEnd(id), 30).Update()); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
		id++
	}
	return nil
}

func testLocalSnapshot(s *harness) error {
	const id = raft.DefaultGroup
	if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
		return err
	}
	for _, index := range []raft.Index{1, 4, 4, 13, 20} {
		u := persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, index)}
		u.Snapshot.Size++ // A snapshot that is taken again at the same index may differ.
		if err := s.save(u); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
	}
	return nil
}

func testInstalledSnapshot(s *harness) error {
	installs := []struct {
		name   string
		index  raft.Index
		blocks func(*Builder) *Builder
	}{
		{"within the log", 10, nil},
		{"within the log, with blocks", 10, func(b *Builder) *Builder { return b.Commands(9, 5, 5).Single(9, raft.KindMembership) }},
		{"at the end of the log", 20, nil},
		{"after the end of the log", 1000, nil},
		{"after the end of the log, with blocks", 1000, func(b *Builder) *Builder { return b.Single(9, raft.KindNoOp) }},
		{"far after the end of the log", math.MaxUint64 >> 2, func(b *Builder) *Builder { return b.Commands(9, 1, 2, 3) }},
	}
	for i, install := range installs {
		for _, begun := range []bool{true, false} { // Test both a log with entries and an empty one.
			id := raft.GroupID(2*i + 1)
			if begun {
				id++
				if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
					return err
				}
			}
			meta := snapshotMeta(id, install.index, 8)
			u := persistentlog.Update{Group: id, Snapshot: &meta, Installed: true, Commit: install.index, Hard: &raft.HardState{Term: 9}}
			if install.blocks != nil {
				u.Blocks = install.blocks(&Builder{Group: id, Next: install.index + 1, Chain: meta.Chain}).Blocks
			}
			if err := s.save(u); err != nil {
				return fmt.Errorf("%s: %w", install.name, err)
			}
			if err := s.verifyAcrossRestarts(); err != nil {
				return fmt.Errorf("%s: %w", install.name, err)
			}
			if err := s.save(s.builderAtEnd(id).Commands(9, 7, 7).Update()); err != nil {
				return fmt.Errorf("%s: %w", install.name, err)
			}
		}
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	return checkRepeatedInstalls(s)
}

// checkRepeatedInstalls installs several snapshots in turn, and compacts the entries appended after them.
func checkRepeatedInstalls(s *harness) error {
	const id = 50
	for _, index := range []raft.Index{5, 6, 40} {
		meta := snapshotMeta(id, index, 3)
		if err := s.save(persistentlog.Update{Group: id, Snapshot: &meta, Installed: true}); err != nil {
			return err
		}
		if err := s.save(addLongerBlocks(s.builderAtEnd(id), 3).Update()); err != nil {
			return err
		}
		if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, index+7)}); err != nil {
			return err
		}
		if err := s.compact(id, index+7); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
	}
	return nil
}

func testTermsAndMemberships(s *harness) error {
	const id = raft.DefaultGroup
	for term := raft.Term(1); term <= 40; term++ {
		b := s.builderAtEnd(id)
		if term%3 == 0 {
			b = s.builderAt(id, b.Next-2) // This replaces the previous membership.
		}
		b.Single(term, raft.KindNoOp).Single(term, raft.KindMembership).Commands(term, 4, 4).Single(term, raft.KindMembership)
		if err := s.save(b.Update()); err != nil {
			return err
		}
		if term%7 == 0 {
			at := b.Next - 8
			if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, at), Commit: at}); err != nil {
				return err
			}
			if err := s.compact(id, at-raft.Index(term%5)); err != nil {
				return err
			}
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return fmt.Errorf("term %d: %w", term, err)
		}
	}
	return nil
}

func testDestroy(s *harness) error {
	for id := raft.GroupID(1); id <= 3; id++ {
		u := addMixedBlocks(s.builderAtEnd(id)).Update()
		u.Hard, u.Birth = &raft.HardState{Term: 7, Vote: 2}, &raft.Birth{Membership: testMembership(3)}
		u.Commit = 19
		if err := s.save(u); err != nil {
			return err
		}
		if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, 6)}); err != nil {
			return err
		}
	}
	if err := s.compact(2, 3); err != nil {
		return err
	}
	for range 2 { // The second call finds no such group.
		if err := s.destroy(2); err != nil {
			return err
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return err
		}
	}
	if err := s.expectReadError(2, 1, 2, persistentlog.ErrUnavailable); err != nil {
		return err
	}
	// A recreated group starts at index 1, and may use lower terms than before.
	if err := s.save(s.builderAtEnd(2).Commands(1, 3, 3).Update()); err != nil {
		return err
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	for _, id := range []raft.GroupID{1, 2, 3} {
		if err := s.destroy(id); err != nil {
			return err
		}
	}
	return s.verifyAcrossRestarts()
}

// testBlockBytesAreImmutable checks that the bytes of a block never change. It retains blocks across every operation that
// could make a log reuse their memory.
func testBlockBytesAreImmutable(s *harness) error {
	const id = raft.DefaultGroup
	if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
		return err
	}
	for round := raft.Term(10); round < 40; round++ {
		m := s.groups[id]
		if _, err := s.readAndCheck(id, m, m.firstMin, m.nextIndex(), math.MaxInt); err != nil {
			return err
		}
		next := m.nextIndex()
		if err := s.save(s.builderAt(id, next-2).Commands(round, 20, 20).Single(round, raft.KindMembership).Commands(round, 900, 900).Update()); err != nil {
			return err
		}
		if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, next-4)}); err != nil {
			return err
		}
		if err := s.compact(id, next-6); err != nil {
			return err
		}
		if err := s.verify(); err != nil {
			return err
		}
		if err := s.checkTrackedBlocks(); err != nil {
			return err
		}
	}
	// The bytes must stay valid after the log is closed.
	blocks, err := s.readAndCheck(id, s.groups[id], s.groups[id].firstMin, s.groups[id].nextIndex(), math.MaxInt)
	if err != nil {
		return err
	}
	want := bytes.Clone(blocks[0].Bytes())
	if err := s.reopen(); err != nil {
		return err
	}
	if !bytes.Equal(blocks[0].Bytes(), want) {
		return fmt.Errorf("the bytes of a block changed when the log was closed")
	}
	return nil
}
