package logtest

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// crashScenario returns a short sequence of steps on two groups that includes every kind of call. Each step depends on
// the previous ones.
func crashScenario() []func(*harness) error {
	save := func(update func(*harness) persistentlog.Update) func(*harness) error {
		return func(s *harness) error { return s.save(update(s)) }
	}
	return []func(*harness) error{
		save(func(*harness) persistentlog.Update {
			return persistentlog.Update{Group: 1, Birth: &raft.Birth{Membership: testMembership(3)}}
		}),
		save(func(*harness) persistentlog.Update {
			return persistentlog.Update{Group: 1, Hard: &raft.HardState{Term: 1, Vote: 3}}
		}),
		save(func(s *harness) persistentlog.Update { return addMixedBlocks(s.builderAtEnd(1)).Update() }),
		save(func(s *harness) persistentlog.Update { return addMixedBlocks(s.builderAtEnd(2)).Update() }),
		save(func(s *harness) persistentlog.Update { return s.builderAt(1, 12).Commands(8, 4, 4).Update() }),
		save(func(s *harness) persistentlog.Update {
			return persistentlog.Update{Group: 1, Snapshot: s.localSnapshot(1, 8), Commit: 9}
		}),
		func(s *harness) error { return s.compact(1, 8) },
		save(func(s *harness) persistentlog.Update { return s.builderAt(1, 11).Commands(9, 50).Update() }),
		save(func(*harness) persistentlog.Update {
			meta := snapshotMeta(2, 15, 5)
			return persistentlog.Update{Group: 2, Snapshot: &meta, Installed: true, Hard: &raft.HardState{Term: 9}}
		}),
		save(func(s *harness) persistentlog.Update { return s.builderAtEnd(2).Commands(9, 5).Update() }),
		func(s *harness) error { return s.compact(1, 4) },
		func(s *harness) error { return s.destroy(1) },
		save(func(s *harness) persistentlog.Update { return s.builderAtEnd(1).Commands(1, 5).Update() }),
	}
}

// testCrashBetweenCalls runs the scenario once for each possible crash point, and once more with a crash after every
// step.
func testCrashBetweenCalls(factory Factory) error {
	steps := crashScenario()
	for at := 0; at <= len(steps)+1; at++ {
		err := withOneStore(func(s *harness) error {
			for i, step := range steps {
				if i == at || at > len(steps) {
					if err := s.crash(); err != nil {
						return err
					}
					if err := s.verify(); err != nil {
						return fmt.Errorf("a crash before call %d: %w", i, err)
					}
				}
				if err := step(s); err != nil {
					return fmt.Errorf("call %d: %w", i, err)
				}
			}
			if err := s.crash(); err != nil {
				return err
			}
			return s.verify()
		})(factory)
		if err != nil {
			return err
		}
	}
	return nil
}

// testCrashWithinSave simulates power failures at many points within a save of several groups.
func testCrashWithinSave(factory Factory) error {
	for seed := range uint64(32) {
		err := withOneStore(func(s *harness) error {
			for id := raft.GroupID(1); id <= 3; id++ {
				if err := s.save(addMixedBlocks(s.builderAtEnd(id)).Update()); err != nil {
					return err
				}
			}
			for round := range raft.Term(3) {
				if err := s.crashInSave(s.updatesToInterrupt(10+2*round), seed<<8|uint64(round)); err != nil {
					return fmt.Errorf("seed %d: %w", seed, err)
				}
			}
			return s.verifyAcrossRestarts()
		})(factory)
		if err != nil {
			return err
		}
	}
	return nil
}

// updatesToInterrupt returns updates that change every field of an Update. Two of them belong to the same group.
func (s *harness) updatesToInterrupt(term raft.Term) []persistentlog.Update {
	replaced := s.builderAt(1, s.modelOf(1).nextIndex()-2).Commands(term, 30, 30, 30).Single(term, raft.KindMembership)
	first := replaced.Update()
	first.Hard = &raft.HardState{Term: term, Vote: 1}
	again := (&Builder{Group: 1, Next: replaced.Next, Chain: replaced.Chain}).Commands(term+1, 3, 3).Update()
	again.Hard = &raft.HardState{Term: term + 1, Vote: 2}
	meta := snapshotMeta(2, s.modelOf(2).nextIndex()+5, term)
	installed := persistentlog.Update{Group: 2, Snapshot: &meta, Installed: true, Commit: meta.Index, Hard: &raft.HardState{Term: term}}
	taken := s.builderAtEnd(3).Commands(term, 100).Single(term, raft.KindMembership).Update()
	taken.Snapshot = s.localSnapshot(3, s.modelOf(3).nextIndex()-1)
	fresh := (&Builder{Group: raft.GroupID(term), Next: s.modelOf(raft.GroupID(term)).nextIndex()}).Commands(1, 8).Update()
	return []persistentlog.Update{first, installed, taken, again, fresh}
}

func (s *harness) crashInSave(updates []persistentlog.Update, seed uint64) error {
	crasher, ok := s.store.(SaveCrasher)
	if !ok {
		return unsupportedByStore("crashes during a save")
	}
	for _, u := range updates {
		s.trackBlocks(u.Blocks)
	}
	s.log = nil
	if err := crasher.CrashInSave(updates, seed); err != nil {
		return fmt.Errorf("crash during a save: %w", err)
	}
	if err := s.open(); err != nil {
		return err
	}
	return s.adoptUnfinishedSave(updates)
}

// reportsLostTail reports whether the log sets Hard.Lost for every group, including one that was never saved.
func (s *harness) reportsLostTail() bool {
	for id := raft.GroupID(1); id <= 4; id++ {
		if st, err := s.log.Load(id); err != nil || !st.Hard.Lost {
			return false
		}
	}
	return true
}

// testDamage corrupts the stored data. The log must then return the original data, return ErrDamaged, or report lost
// saves.
func testDamage(factory Factory) error {
	offered := false
	for _, kind := range []Damage{FlippedBit, LostTail, LostRecord} {
		for seed := range uint64(64) {
			did := false
			err := withOneStore(func(s *harness) (err error) {
				did, err = s.checkOneDamage(kind, seed)
				return err
			})(factory)
			if err != nil {
				return fmt.Errorf("damage of kind %d, seed %d: %w", kind, seed, err)
			}
			if !did {
				break
			}
			offered = true
		}
	}
	if !offered {
		return unsupportedByStore("damage")
	}
	return nil
}

func (s *harness) checkOneDamage(kind Damage, seed uint64) (bool, error) {
	damager, ok := s.store.(Damager)
	if !ok {
		return false, nil
	}
	for id := raft.GroupID(1); id <= 3; id++ {
		u := addLongerBlocks(addMixedBlocks(s.builderAtEnd(id)), 10).Update()
		u.Hard = &raft.HardState{Term: 20, Vote: 1}
		if err := s.save(u); err != nil {
			return false, err
		}
		if err := s.save(persistentlog.Update{Group: id, Snapshot: s.localSnapshot(id, 12), Commit: 15}); err != nil {
			return false, err
		}
	}
	err := s.log.Close()
	s.log = nil
	if err != nil {
		return false, fmt.Errorf("close: %w", err)
	}
	did, err := damager.Damage(kind, seed)
	if err != nil || !did {
		return did, err
	}
	if err := s.open(); err != nil {
		if errors.Is(err, persistentlog.ErrDamaged) {
			return true, nil
		}
		return true, fmt.Errorf("want an error that matches %q, got: %w", persistentlog.ErrDamaged, err) //nolint:errorlint // Do not wrap: ErrDamaged is only the expected error.
	}
	if s.reportsLostTail() {
		return true, s.log.Close()
	}
	if err := s.verify(); err != nil && !errors.Is(err, persistentlog.ErrDamaged) {
		return true, fmt.Errorf("damaged data was accepted as valid: %w", err)
	}
	// Close may fail on a damaged store.
	_ = s.log.Close()
	s.log = nil
	return true, nil
}
