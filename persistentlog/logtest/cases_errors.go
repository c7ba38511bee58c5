package logtest

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// testBadUpdates saves each kind of invalid update, both alone and after a valid update.
func testBadUpdates(s *harness) error {
	const id, compacted = raft.GroupID(1), raft.GroupID(2)
	bootstrap := &raft.Birth{Membership: testMembership(3), Complete: true}
	for _, g := range []raft.GroupID{id, compacted} {
		u := addMixedBlocks(s.builderAtEnd(g)).Update()
		u.Hard, u.Birth = &raft.HardState{Term: 7, Vote: 2}, bootstrap
		if err := s.save(u); err != nil {
			return err
		}
		if err := s.save(persistentlog.Update{Group: g, Snapshot: s.localSnapshot(g, 6), Commit: 9}); err != nil {
			return err
		}
	}
	if err := s.compact(compacted, 6); err != nil {
		return err
	}
	if err := s.verifyAcrossRestarts(); err != nil {
		return err
	}
	for _, bad := range s.badUpdateCases(id, compacted) {
		good := s.builderAtEnd(3).Commands(1, 4).Update()
		for _, updates := range [][]persistentlog.Update{bad.updates, append([]persistentlog.Update{good}, bad.updates...)} {
			err := s.log.Save(updates)
			if !errors.Is(err, persistentlog.ErrBadUpdate) {
				return fmt.Errorf("%s: got error %v, want one that matches %q", bad.name, err, persistentlog.ErrBadUpdate) //nolint:errorlint // Do not wrap: these are the actual and expected errors.
			}
			if err := s.verify(); err != nil {
				return fmt.Errorf("after a refused save (%s): %w", bad.name, err)
			}
		}
		if err := s.verifyAcrossRestarts(); err != nil {
			return fmt.Errorf("after a refused save (%s): %w", bad.name, err)
		}
	}
	return nil
}

type badUpdateCase struct {
	name    string
	updates []persistentlog.Update
}

func (s *harness) badUpdateCases(id, compacted raft.GroupID) []badUpdateCase {
	one := func(name string, u persistentlog.Update) badUpdateCase {
		return badUpdateCase{name, []persistentlog.Update{u}}
	}
	next := s.modelOf(id).nextIndex()
	hole := s.builderAtEnd(id).Commands(8, 1)
	hole.Next++
	hole.Commands(8, 1)
	wrongGroup := s.builderAtEnd(id).Commands(8, 1).Update()
	wrongGroup.Group = compacted
	blank := persistentlog.Update{Group: id, Blocks: []raft.Block{
		raft.Blank(raft.BlockMeta{Group: id, First: next, Count: 1, Term: 8, Kind: raft.KindNoOp}),
	}}
	otherBootstrap := &raft.Birth{Membership: testMembership(5)}
	incomplete := &raft.Birth{Membership: testMembership(3)}
	foreign := snapshotMeta(compacted, 7, 2)
	beyond, nowhere := snapshotMeta(id, next, 8), snapshotMeta(id, 0, 0)
	wrongTerm := *s.localSnapshot(id, 7)
	wrongTerm.Term++
	installed := snapshotMeta(id, 100, 8)
	afterInstall := &Builder{Group: id, Next: 102}
	beforeInstall := &Builder{Group: id, Next: 100}
	gap := &Builder{Group: id, Next: next + 1}
	return []badUpdateCase{
		one("group 0", persistentlog.Update{Hard: &raft.HardState{Term: 8}}),
		one("blocks that leave a gap", gap.Commands(8, 1).Update()),
		one("blocks of a new group that begin at 2", (&Builder{Group: 5, Next: 2}).Commands(1, 1).Update()),
		one("blocks with a hole between them", hole.Update()),
		one("blocks of another group", wrongGroup),
		one("a blank block", blank),
		one("blocks before the first log index", (&Builder{Group: compacted, Next: 1}).Commands(8, 1).Update()),
		one("blocks that overwrite committed entries", s.builderAt(id, 9).Commands(8, 1).Update()),
		one("blocks with a lower term", s.builderAtEnd(id).Commands(6, 1).Update()),
		one("blocks with decreasing terms within one update", s.builderAtEnd(id).Commands(9, 1).Commands(8, 1).Update()),
		one("Installed set without Snapshot", persistentlog.Update{Group: id, Installed: true}),
		one("a gap after an installed snapshot", persistentlog.Update{
			Group: id, Snapshot: &installed, Installed: true, Blocks: afterInstall.Commands(8, 1).Blocks,
		}),
		one("a block that overlaps an installed snapshot", persistentlog.Update{
			Group: id, Snapshot: &installed, Installed: true, Blocks: beforeInstall.Commands(8, 1).Blocks,
		}),
		one("a snapshot of another group", persistentlog.Update{Group: id, Snapshot: &foreign}),
		one("a snapshot after the end of the log", persistentlog.Update{Group: id, Snapshot: &beyond}),
		one("a snapshot with the wrong term", persistentlog.Update{Group: id, Snapshot: &wrongTerm}),
		one("a snapshot without an index", persistentlog.Update{Group: id, Snapshot: &nowhere}),
		one("an older snapshot", persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, 5)}),
		one("a lower commit index", persistentlog.Update{Group: id, Commit: 8}),
		one("a commit index after the end of the log", persistentlog.Update{Group: id, Commit: next}),
		one("a lower term", persistentlog.Update{Group: id, Hard: &raft.HardState{Term: 6}}),
		one("a second vote", persistentlog.Update{Group: id, Hard: &raft.HardState{Term: 7, Vote: 3}}),
		one("a vote that was withdrawn", persistentlog.Update{Group: id, Hard: &raft.HardState{Term: 7}}),
		one("a different bootstrap record", persistentlog.Update{Group: id, Birth: otherBootstrap}),
		one("a bootstrap record that is no longer complete", persistentlog.Update{Group: id, Birth: incomplete}),
		one("a bootstrap record without voters", persistentlog.Update{Group: 5, Birth: &raft.Birth{}}),
		{"an update that clears Hard.Lost", []persistentlog.Update{
			{Group: id, Hard: &raft.HardState{Term: 9, Lost: true}}, {Group: id, Hard: &raft.HardState{Term: 10}},
		}},
		{"a lower term than in an earlier update of the same save", []persistentlog.Update{
			{Group: id, Hard: &raft.HardState{Term: 9}}, {Group: id, Hard: &raft.HardState{Term: 8}},
		}},
		{"a vote that differs from an earlier update of the same save", []persistentlog.Update{
			{Group: id, Hard: &raft.HardState{Term: 9, Vote: 1}}, {Group: id, Commit: 10}, {Group: id, Hard: &raft.HardState{Term: 9, Vote: 2}},
		}},
		{"a lower commit index than in an earlier update of the same save", []persistentlog.Update{{Group: id, Commit: 11}, {Group: id, Commit: 10}}},
		{"a second update with a gap after the first", []persistentlog.Update{
			s.builderAt(id, next-1).Commands(8, 1).Update(), (&Builder{Group: id, Next: next + 2}).Commands(8, 1).Update(),
		}},
	}
}

// testFailedSave makes a save fail and checks the state of the log afterwards.
func testFailedSave(factory Factory) error {
	for round := range 4 {
		err := withOneStore(func(s *harness) error { return s.checkOneFailedSave(round) })(factory)
		if err != nil {
			return err
		}
	}
	return nil
}

func (s *harness) checkOneFailedSave(round int) error {
	failer, ok := s.store.(Failer)
	if !ok {
		return unsupportedByStore("failing writes")
	}
	for id := raft.GroupID(1); id <= 2; id++ {
		if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
			return err
		}
	}
	for range round {
		if err := s.save(s.builderAtEnd(1).Commands(8, 5).Update()); err != nil {
			return err
		}
	}
	if err := failer.FailNextSave(); err != nil {
		return fmt.Errorf("FailNextSave: %w", err)
	}
	updates := []persistentlog.Update{s.builderAt(1, 18).Commands(9, 5).Update(), s.builderAtEnd(2).Commands(9, 5, 5).Update()}
	err := s.log.Save(updates)
	if err == nil || errors.Is(err, persistentlog.ErrBadUpdate) {
		return fmt.Errorf("a save on a failing disk returned %v, want a write error", err) //nolint:errorlint // Do not wrap: the error is only quoted.
	}
	again := s.builderAtEnd(2).Commands(10, 6).Update()
	for call, err := range map[string]error{
		"save":                   s.log.Save([]persistentlog.Update{again}),
		"retry of the same save": s.log.Save(updates),
		"destroy":                s.log.Destroy(1),
	} {
		if !errors.Is(err, persistentlog.ErrFenced) {
			return fmt.Errorf("%s after a failed save returned %v, want an error that matches %q", call, err, persistentlog.ErrFenced) //nolint:errorlint // Do not wrap: these are the actual and expected errors.
		}
	}
	// The log has stopped, so Close is allowed to fail.
	_ = s.log.Close()
	s.log = nil
	if err := s.open(); err != nil {
		return err
	}
	return s.adoptUnfinishedSave(updates)
}

// adoptUnfinishedSave determines which updates of an unfinished save took effect, and applies them to the models. For
// each group, they must be a prefix of its updates.
func (s *harness) adoptUnfinishedSave(updates []persistentlog.Update) error {
	byGroup := make(map[raft.GroupID][]persistentlog.Update)
	for _, u := range updates {
		byGroup[u.Group] = append(byGroup[u.Group], u)
	}
	ids, err := s.log.Groups()
	if err != nil {
		return fmt.Errorf("groups: %w", err)
	}
	found := make(map[raft.GroupID]bool)
	for _, id := range ids {
		found[id] = true
	}
	for id, sequence := range byGroup {
		m := s.modelOf(id)
		err := s.verifyGroup(id, m)
		settled := err == nil && (found[id] == (s.groups[id] != nil))
		for _, u := range sequence {
			if settled {
				break
			}
			m = m.clone()
			m.apply(u)
			m.markReopened()
			if now := s.verifyGroup(id, m); now == nil {
				s.groups[id], settled = m, true
			} else {
				err = errors.Join(err, now)
			}
		}
		if !settled {
			return fmt.Errorf("group %d: an interrupted update (%s) was neither stored completely nor discarded completely: %w", id, describeUpdates(sequence), err)
		}
	}
	return s.verify()
}
