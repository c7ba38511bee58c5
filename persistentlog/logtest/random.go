package logtest

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// randomStep is one call in a random sequence: choice selects the call, and seed generates its arguments. A step is
// valid in any state of the log, so a failing sequence can be shortened by removing steps.
type randomStep struct {
	choice uint8
	seed   uint64
}

const (
	randomRuns  = 40
	randomSteps = 60
)

// testRandomCalls compares the log with the model during random sequences of calls. It shortens a failing sequence
// before reporting it.
func testRandomCalls(factory Factory) error {
	for seed := range uint64(randomRuns) {
		rng := rand.New(rand.NewPCG(seed, 2))
		steps := make([]randomStep, randomSteps)
		for i := range steps {
			steps[i] = randomStep{uint8(rng.IntN(100)), rng.Uint64()}
		}
		err := replaySteps(factory, steps, nil)
		if err == nil || errors.Is(err, errUnsupportedByStore) {
			continue
		}
		steps = shrinkSteps(steps, func(steps []randomStep) bool { return replaySteps(factory, steps, nil) != nil })
		var transcript strings.Builder
		err = replaySteps(factory, steps, &transcript)
		return fmt.Errorf("seed %d: %w\nafter %d calls:\n%s", seed, err, len(steps), transcript.String())
	}
	return nil
}

// shrinkSteps removes as many steps as possible from a failing sequence while it still fails. It tries large groups of
// steps first and single steps last.
func shrinkSteps(steps []randomStep, fails func([]randomStep) bool) []randomStep {
	for size := len(steps) / 2; size > 0; size /= 2 {
		for at := 0; at+size <= len(steps); {
			if without := slices.Concat(steps[:at], steps[at+size:]); fails(without) {
				steps = without
			} else {
				at += size
			}
		}
	}
	return steps
}

func replaySteps(factory Factory, steps []randomStep, transcript *strings.Builder) error {
	return withOneStore(func(s *harness) error {
		for i, st := range steps {
			what, err := s.runStep(st)
			if transcript != nil {
				fmt.Fprintf(transcript, "  %d: %s\n", i, what)
			}
			if err == nil {
				err = s.verify()
			}
			if err != nil {
				return fmt.Errorf("%s: %w", what, err)
			}
		}
		return s.verifyAcrossRestarts()
	})(factory)
}

// runStep makes one call and returns a description of it.
func (s *harness) runStep(st randomStep) (what string, err error) {
	rng := rand.New(rand.NewPCG(st.seed, 3))
	id := raft.GroupID(1 + rng.IntN(3))
	switch {
	case st.choice < 55:
		updates := s.randomUpdates(rng)
		return "save of " + describeUpdates(updates), s.save(updates...)
	case st.choice < 65:
		through := raft.Index(rng.Uint64N(uint64(s.modelOf(id).snapshot.Index) + 1))
		return fmt.Sprintf("compact of group %d through %d", id, through), s.compact(id, through)
	case st.choice < 75:
		return s.runRandomRead(rng, id)
	case st.choice < 83:
		return "close and open", s.reopen()
	case st.choice < 90:
		return "crash", ignoreUnsupported(s.crash())
	case st.choice < 97:
		updates := s.randomUpdates(rng)
		return "crash during the save of " + describeUpdates(updates), ignoreUnsupported(s.tryCrashInSave(updates, rng.Uint64()))
	}
	return fmt.Sprintf("destroy of group %d", id), s.destroy(id)
}

func ignoreUnsupported(err error) error {
	if errors.Is(err, errUnsupportedByStore) {
		return nil
	}
	return err
}

// tryCrashInSave is like crashInSave, but leaves the log open if the store cannot simulate the crash.
func (s *harness) tryCrashInSave(updates []persistentlog.Update, seed uint64) error {
	if _, ok := s.store.(SaveCrasher); !ok {
		return errUnsupportedByStore
	}
	return s.crashInSave(updates, seed)
}

func (s *harness) runRandomRead(rng *rand.Rand, id raft.GroupID) (string, error) {
	m := s.modelOf(id)
	if m.firstMin == m.nextIndex() {
		return fmt.Sprintf("read of the empty group %d", id), s.expectReadError(id, m.nextIndex(), m.nextIndex()+1, persistentlog.ErrUnavailable)
	}
	from := m.firstMin + raft.Index(rng.Uint64N(uint64(m.nextIndex()-m.firstMin)))
	to := from + 1 + raft.Index(rng.Uint64N(uint64(m.nextIndex()-from)))
	limit := rng.IntN(2000)
	_, err := s.readAndCheck(id, m, from, to, limit)
	return fmt.Sprintf("blocks of group %d from %d to %d, %d bytes", id, from, to, limit), err
}

// randomUpdates returns the updates for one save. They cover one to three groups, and sometimes include several updates
// for the same group.
func (s *harness) randomUpdates(rng *rand.Rand) []persistentlog.Update {
	ahead := &harness{groups: maps.Clone(s.groups)} // the models after the updates generated so far
	var updates []persistentlog.Update
	for _, n := range rng.Perm(3)[:1+rng.IntN(3)] {
		id := raft.GroupID(n + 1)
		for {
			u := ahead.randomUpdate(rng, id)
			updates = append(updates, u)
			if rng.IntN(4) > 0 {
				break
			}
			m := ahead.modelOf(id).clone()
			m.apply(u)
			ahead.groups[id] = m
		}
	}
	return updates
}

func (s *harness) randomUpdate(rng *rand.Rand, id raft.GroupID) persistentlog.Update {
	m := s.modelOf(id)
	u := persistentlog.Update{Group: id}
	if rng.IntN(3) == 0 {
		u.Hard = &raft.HardState{Term: m.hard.Term + 1, Vote: raft.ServerID(rng.IntN(4)), Lost: m.hard.Lost || rng.IntN(20) == 0}
	}
	if rng.IntN(10) == 0 && len(m.bootstrap.Membership.Voters) == 0 {
		u.Birth = &raft.Birth{Membership: testMembership(3), Complete: rng.IntN(2) == 0}
	}
	if rng.IntN(12) == 0 {
		meta := snapshotMeta(id, m.snapshot.Index+1+raft.Index(rng.IntN(30)), m.lastTerm()+raft.Term(rng.IntN(2)))
		meta.Term = max(meta.Term, 1)
		u.Snapshot, u.Installed = &meta, true
		if rng.IntN(2) == 0 {
			u.Blocks = (&Builder{Group: id, Next: meta.Index + 1, Chain: meta.Chain}).Commands(meta.Term, 3, 3).Blocks
		}
		return u
	}
	if rng.IntN(4) > 0 {
		u.Blocks = s.randomBlocks(rng, id).Blocks
	}
	if lowest := max(m.snapshot.Index, m.baseIndex); len(u.Blocks) == 0 && lowest < m.nextIndex() && rng.IntN(3) == 0 {
		u.Snapshot = s.localSnapshot(id, lowest+raft.Index(rng.Uint64N(uint64(m.nextIndex()-lowest))))
	}
	if next := m.nextIndex(); len(u.Blocks) == 0 && m.commit+1 < next && rng.IntN(2) == 0 {
		u.Commit = m.commit + 1 + raft.Index(rng.Uint64N(uint64(next-m.commit-1)))
	}
	return u
}

func (m *groupModel) lastTerm() raft.Term {
	if len(m.entries) > 0 {
		return m.entries[len(m.entries)-1].term
	}
	return m.snapshot.Term
}

// randomBlocks returns blocks that either extend the log or replace some of its uncommitted entries.
func (s *harness) randomBlocks(rng *rand.Rand, id raft.GroupID) *Builder {
	m := s.modelOf(id)
	from := m.nextIndex()
	if lowest := max(m.baseIndex, m.firstMin, m.commit+1, m.snapshot.Index+1); lowest < from && rng.IntN(3) == 0 {
		from = lowest + raft.Index(rng.Uint64N(uint64(from-lowest)))
	}
	term := max(m.lastTerm(), 1)
	if from < m.nextIndex() || rng.IntN(4) == 0 {
		term++
	}
	b := s.builderAt(id, from)
	for range 1 + rng.IntN(3) {
		switch rng.IntN(4) {
		case 0:
			b.Single(term, raft.KindMembership)
		case 1:
			b.Single(term, raft.KindNoOp)
			term += raft.Term(rng.IntN(2))
		default:
			sizes := make([]int, 1+rng.IntN(6))
			for i := range sizes {
				sizes[i] = rng.IntN(300)
			}
			b.Commands(term, sizes...)
		}
	}
	return b
}
