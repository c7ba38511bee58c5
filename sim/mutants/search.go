package main

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
)

const (
	batchSeeds    = 20  // the most seeds that one process runs
	progressSeeds = 500 // a bug that is not found gets a line of progress after this many seeds
	crashesMax    = 3   // the search for a bug ends after this many seeds without a verdict
)

// A simulate function runs the seeds in [from, to) until one breaks a rule, and returns nil if none does. If with is nil,
// it runs them without a bug. If a seed has no verdict, the error is a *crashError. Calls may overlap.
type simulate func(simulator string, with *bug, from, to uint64) (*detection, error)

// search finds a seed for each bug of the simulators. The bug that has had the fewest seeds always gets the next batch,
// so that a hard bug delays no other.
type search struct {
	simulate simulate
	report   *report

	mu       sync.Mutex
	seeds    rememberedSeeds
	pending  []*target
	controls map[control]func() error
}

// control is a run of one seed without a bug.
type control struct {
	simulator string
	seed      uint64
}

// target is a bug that is not found yet. The search's mutex guards busy and untried. The other fields belong to the worker
// that has set busy.
type target struct {
	*bug
	busy    bool
	untried []uint64 // in the order in which they will run
	tried   int
	crashes int
}

// newSearch prepares a search in the seeds [from, from+runs).
func newSearch(bugs []bug, from, runs uint64, seeds rememberedSeeds, run simulate, r *report) *search {
	s := &search{simulate: run, report: r, seeds: seeds, controls: map[control]func() error{}}
	for i := range bugs {
		t := &target{bug: &bugs[i]}
		// Each search begins at a random place and wraps around, which cannot change its verdict. So a run that follows
		// an interrupted one seldom repeats its seeds, and related bugs try different seeds and share the good ones.
		offset := rand.Uint64N(runs)
		for k := range runs {
			t.untried = append(t.untried, from+(offset+k)%runs)
		}
		s.pending = append(s.pending, t)
	}
	return s
}

// run returns when each bug is found or has failed.
func (s *search) run(workers int) {
	var group sync.WaitGroup
	for range workers {
		group.Go(func() {
			for {
				t, from, to := s.nextBatch()
				if t == nil {
					return
				}
				last, ended := s.runBatch(t, from, to)
				s.endBatch(t, from, last+1, ended)
			}
		})
	}
	group.Wait()
}

// nextBatch reserves a bug, and returns its next seeds. It returns nil if each pending bug has a worker.
func (s *search) nextBatch() (next *target, from, to uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.pending {
		if !t.busy && (next == nil || t.tried < next.tried) {
			next = t
		}
	}
	if next == nil {
		return nil, 0, 0
	}
	next.busy = true
	if seed := s.seeds.byBug[next.name]; seed != 0 && next.tried == 0 {
		return next, seed, seed + 1
	}
	from, to = next.untried[0], next.untried[0]
	for _, seed := range next.untried[:min(len(next.untried), batchSeeds)] {
		if seed != to {
			break
		}
		to++
	}
	return next, from, to
}

// runBatch returns the last seed that has run, and whether the search for the bug has ended.
func (s *search) runBatch(t *target, from, to uint64) (last uint64, ended bool) {
	found, err := s.simulate(t.simulator(), t.bug, from, to)
	var crash *crashError
	switch {
	case errors.As(err, &crash) && t.crashes+1 < crashesMax:
		t.crashes++
		s.report.note("%s: %v", t.name, err)
		return crash.seed, false
	case crash != nil:
		s.report.fail(fmt.Errorf("%s: %d seeds have no verdict, so the search ends: %w", t.name, crashesMax, err))
		return crash.seed, true
	case err != nil:
		s.report.fail(err)
		return from, true
	case found == nil:
		return to - 1, false
	}
	if err := s.runControl(control{t.simulator(), found.Seed}); err != nil {
		s.report.fail(err)
		return found.Seed, false
	}
	if err := s.remember(t, found.Seed); err != nil {
		s.report.fail(err)
	}
	s.report.pass(t.bug, fmt.Sprintf("seed %d, try %d: %s", found.Seed, t.tried+int(found.Seed-from)+1, found.rule()))
	return found.Seed, true
}

// endBatch records that the seeds in [from, to) have run, and releases the bug.
func (s *search) endBatch(t *target, from, to uint64, ended bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	before := t.tried
	t.tried += int(to - from)
	t.untried = slices.DeleteFunc(t.untried, func(seed uint64) bool { return from <= seed && seed < to })
	t.busy = false
	switch {
	case ended:
	case len(t.untried) == 0:
		ended = true
		s.report.fail(fmt.Errorf("%s was not found in %d seeds: the simulator cannot detect it, or the patch is not a bug", t.name, t.tried))
	case t.tried/progressSeeds > before/progressSeeds:
		s.report.note("%s is not found after %d seeds; the search continues", t.name, t.tried)
	}
	if ended {
		s.pending = slices.DeleteFunc(s.pending, func(other *target) bool { return other == t })
	}
}

// runControl returns nil if a seed passes without a bug. Each seed runs only once.
func (s *search) runControl(c control) error {
	s.mu.Lock()
	result := s.controls[c]
	if result == nil {
		result = sync.OnceValue(func() error {
			found, err := s.simulate(c.simulator, nil, c.seed, c.seed+1)
			if found != nil {
				return fmt.Errorf("without a bug, seed %d of %s fails: %s: %s", c.seed, c.simulator, found.rule(), found.Text)
			}
			return err
		})
		s.controls[c] = result
	}
	s.mu.Unlock()
	return result()
}

// remember saves a bug's seed. Related bugs try that seed next, because they often need the same rare situation.
func (s *search) remember(found *target, seed uint64) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.pending {
		if at := slices.Index(t.untried, seed); at > 0 && t.isRelatedTo(found.bug) {
			t.untried = slices.Insert(slices.Delete(t.untried, at, at+1), 0, seed)
		}
	}
	return s.seeds.save(found.name, seed)
}

// isRelatedTo reports whether two bugs of one simulator change the same file.
func (b *bug) isRelatedTo(other *bug) bool {
	return b.simulator() == other.simulator() && slices.ContainsFunc(b.edits, func(e edit) bool {
		return slices.ContainsFunc(other.edits, func(o edit) bool { return o.file == e.file })
	})
}
