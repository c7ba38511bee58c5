package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// search is one search for all known bugs. It runs in rounds with growing numbers of seeds, so that easy bugs are
// reported early and do not wait for hard ones.
type search struct {
	options  options
	builder  builder
	began    time.Time
	seedsRun atomic.Uint64 // number of seeds started

	mu             sync.Mutex
	targets        []*target
	errs           []error
	found          int    // number of bugs that were found from every starting seed
	baselineResult string // a summary of the runs on the unchanged code
	isTerminal     bool
}

// target is a known bug and the progress of the search for it.
type target struct {
	bug
	binary     string
	combined   bool         // the binary contains other bugs too
	detections []*detection // the result for each starting seed; nil until the bug is found
	seedsTried []uint64
	failed     bool
}

// roundSeedLimits holds the number of seeds for each round except the last, which runs up to the full limit.
var roundSeedLimits = []uint64{10, 60, 300}

func newSearch(o options, b builder, bugs []bug) *search {
	h := &search{options: o, builder: b, began: time.Now()}
	for i := range bugs {
		h.targets = append(h.targets, &target{bug: bugs[i], detections: make([]*detection, o.starts), seedsTried: make([]uint64, o.starts)})
	}
	if info, err := os.Stderr.Stat(); err == nil {
		h.isTerminal = info.Mode()&os.ModeCharDevice != 0
	}
	return h
}

func (h *search) firstSeed(k int) uint64 { return uint64(k)*startGap + 1 }

// run searches for every bug, and then runs the same seeds on the unchanged code. The error lists all failures and all
// bugs that were not found.
func (h *search) run() error {
	h.printProgress("searching for %d known bugs from %d starting seeds, with up to %d seeds per search and %d workers", len(h.targets), h.options.starts, h.options.runs, h.options.workers)
	if !h.options.keep {
		h.runParallel([]func() error{
			func() error { return h.buildCombination(groupsSimulator) },
			func() error { return h.buildCombination(shardsSimulator) },
		})
		if len(h.errs) > 0 {
			h.baselineResult = "no search has run"
			return errors.Join(h.errs...)
		}
	}
	for _, depth := range append(slices.Clone(roundSeedLimits), h.options.runs) {
		h.runRound(min(depth, h.options.runs))
	}
	failed := len(h.errs)
	h.baselineResult = fmt.Sprintf("the unchanged code breaks no rule in %d seeds", h.checkBaseline(groupsSimulator)+h.checkBaseline(shardsSimulator))
	if len(h.errs) > failed {
		h.baselineResult = "the unchanged code breaks a rule"
	}
	for _, s := range h.targets {
		if !s.failed && !s.foundFromAllStarts() {
			h.errs = append(h.errs, fmt.Errorf("%s was not detected by any of %d seeds: either the simulator cannot detect it, or the patch is not a bug", s.name, h.options.runs))
		}
	}
	return errors.Join(h.errs...)
}

func (h *search) runRound(depth uint64) {
	var work []func() error
	for _, s := range h.targets {
		switch {
		case s.failed || s.foundFromAllStarts():
		case s.binary == "":
			work = append(work, func() error { return h.buildAndSearch(s, depth) })
		default:
			for k := range h.options.starts {
				work = append(work, func() error { return h.searchFromStart(s, k, depth) })
			}
		}
	}
	if len(work) > 0 {
		h.printProgress("trying up to %d seeds per search: %d bugs not found yet", depth, len(h.targets)-h.found)
	}
	h.runParallel(work)
}

// runParallel runs the functions on the configured number of workers, and collects their errors.
func (h *search) runParallel(work []func() error) {
	var next atomic.Int64
	var group sync.WaitGroup
	for range h.options.workers {
		group.Go(func() {
			for {
				k := int(next.Add(1)) - 1
				if k >= len(work) {
					return
				}
				if err := work[k](); err != nil {
					h.mu.Lock()
					h.errs = append(h.errs, err)
					h.mu.Unlock()
					h.printProgress("%v", err)
				}
			}
		})
	}
	group.Wait()
}

// buildCombination compiles one binary for all bugs of a simulator that can share one.
func (h *search) buildCombination(simulator string) (err error) {
	all := combination{root: h.builder.root, files: map[string]*sourceFile{}}
	var added []*target
	for _, s := range h.targetsOf(simulator) {
		if s.combined, err = all.add(&s.bug); err != nil {
			return err
		}
		if s.combined {
			added = append(added, s)
		}
	}
	if len(added) == 0 {
		return nil
	}
	h.printProgress("building %s with %d bugs", simulator, len(added))
	binary, err := h.builder.build(simulator, "combined-"+filepath.Base(simulator), all.changedFiles())
	for _, s := range added {
		s.binary = binary
	}
	return err
}

func (h *search) targetsOf(simulator string) []*target {
	return slices.DeleteFunc(slices.Clone(h.targets), func(s *target) bool { return s.simulator() != simulator })
}

// buildAndSearch compiles a bug and runs the first round from each starting seed.
func (h *search) buildAndSearch(s *target, depth uint64) error {
	changed, err := s.apply(h.builder.root)
	if err == nil {
		s.binary, err = h.builder.build(s.simulator(), s.name, changed)
	}
	if err != nil {
		s.failed = true
		return err
	}
	for k := range h.options.starts {
		if err := h.searchFromStart(s, k, depth); err != nil {
			return err
		}
	}
	return nil
}

// searchFromStart continues the search from the k-th starting seed, until depth seeds have been tried.
func (h *search) searchFromStart(s *target, k int, depth uint64) error {
	h.mu.Lock()
	skip := s.failed || s.detections[k] != nil || s.seedsTried[k] >= depth
	h.mu.Unlock()
	if skip {
		return nil
	}
	f, err := runSeeds(s.binary, s.name, filepath.Join(h.builder.root, s.simulator()), h.firstSeed(k)+s.seedsTried[k], h.firstSeed(k)+depth, h.countSeed)
	h.mu.Lock()
	defer h.mu.Unlock()
	if err != nil {
		s.failed = true
		return fmt.Errorf("%s: %w", s.name, err)
	}
	s.detections[k], s.seedsTried[k] = f, depth
	if !s.foundFromAllStarts() {
		return nil
	}
	h.found++
	h.printProgressLocked("%3d of %d  %-40s %-22s seed %s", h.found, len(h.targets), s.name, s.formatRules(), s.formatSeedsNeeded(h))
	if h.options.keep || s.combined {
		return nil
	}
	return os.Remove(s.binary)
}

func (s *target) foundFromAllStarts() bool { return !slices.Contains(s.detections, nil) }

// baselineBatchSeeds is the number of seeds that one process runs on the unchanged code.
const baselineBatchSeeds = 25

// checkBaseline runs the given simulator on the unchanged code, with all seeds that the searches have used. Every run
// must pass. It returns the number of seeds.
func (h *search) checkBaseline(simulator string) (total uint64) {
	targets := h.targetsOf(simulator)
	if len(targets) == 0 {
		return 0
	}
	binary, err := h.baselineBinary(simulator)
	if err != nil {
		h.errs = append(h.errs, err)
		return 0
	}
	var work []func() error
	for k := range h.options.starts {
		most := uint64(0)
		for _, s := range targets {
			if s.detections[k] != nil {
				most = max(most, s.detections[k].Seed-h.firstSeed(k)+1)
			} else {
				most = max(most, s.seedsTried[k])
			}
		}
		total += most
		for from := uint64(0); from < most; from += baselineBatchSeeds {
			work = append(work, func() error {
				f, err := runSeeds(binary, "", filepath.Join(h.builder.root, simulator), h.firstSeed(k)+from, h.firstSeed(k)+min(from+baselineBatchSeeds, most), h.countSeed)
				if err == nil && f != nil {
					err = fmt.Errorf("with no bug injected, seed %d fails check %d, %s: %s", f.Seed, f.Check, f.Name, f.Text)
				}
				return err
			})
		}
	}
	h.printProgress("running the same %d seeds on the unchanged code", total)
	h.runParallel(work)
	return total
}

// baselineBinary returns a binary that runs without a bug. It prefers the combination, because a fault in that binary would
// otherwise count as finding every bug.
func (h *search) baselineBinary(simulator string) (string, error) {
	for _, s := range h.targetsOf(simulator) {
		if s.combined {
			return s.binary, nil
		}
	}
	return h.builder.build(simulator, "sound-"+filepath.Base(simulator), nil)
}

// countSeed counts a seed, and updates the progress line if the output is a terminal.
func (h *search) countSeed() {
	n := h.seedsRun.Add(1)
	if h.isTerminal && n%8 == 0 {
		h.mu.Lock()
		defer h.mu.Unlock()
		fmt.Fprintf(os.Stderr, "\r%8v  %d found, %d remaining, %d seeds run\x1b[K", time.Since(h.began).Round(time.Second), h.found, len(h.targets)-h.found, n)
	}
}

// printProgress prints a line of progress.
func (h *search) printProgress(format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.printProgressLocked(format, args...)
}

// printProgressLocked is like printProgress, but the caller holds mu.
func (h *search) printProgressLocked(format string, args ...any) {
	if h.isTerminal {
		fmt.Fprint(os.Stderr, "\r\x1b[K")
	}
	fmt.Fprintf(os.Stderr, "%8v  %s\n", time.Since(h.began).Round(time.Second), fmt.Sprintf(format, args...))
}
