package main

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// fakeSimulator has a function for each bug's name, which says what a seed does. The name of the control is empty.
type fakeSimulator struct {
	outcomes map[string]func(seed uint64) error

	mu  sync.Mutex
	ran map[string][]uint64
}

// errBroken is the outcome of a seed that breaks a rule.
var errBroken = errors.New("a rule is broken")

func brokenAt(seeds ...uint64) func(uint64) error {
	return func(seed uint64) error {
		if slices.Contains(seeds, seed) {
			return errBroken
		}
		return nil
	}
}

func (f *fakeSimulator) simulate(_ string, with *bug, from, to uint64) (*detection, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	name := ""
	if with != nil {
		name = with.name
	}
	for seed := from; seed < to; seed++ {
		f.ran[name] = append(f.ran[name], seed)
		if outcome := f.outcomes[name]; outcome == nil {
			continue
		} else if err := outcome(seed); errors.Is(err, errBroken) {
			return &detection{Seed: seed, Check: 1}, nil
		} else if err != nil {
			return nil, err
		}
	}
	return nil, nil
}

// search searches the seeds 1 to 100 for some bugs, which all change the same file, and returns the verdict.
func (f *fakeSimulator) search(t *testing.T, file string, workers int, names ...string) error {
	seeds, err := readSeeds(file)
	require.NoError(t, err)
	var bugs []bug
	for _, name := range names {
		bugs = append(bugs, bug{name: name, edits: []edit{{file: "a.go"}}})
	}
	f.ran = map[string][]uint64{}
	r := &report{out: io.Discard, total: len(bugs)}
	newSearch(bugs, 1, 100, seeds, f.simulate, r).run(workers)
	return r.finish()
}

func newSeedsFile(t *testing.T, content string) string {
	file := filepath.Join(t.TempDir(), "seeds.txt")
	require.NoError(t, os.WriteFile(file, []byte(content), 0o600))
	return file
}

func contentOf(t *testing.T, file string) string {
	content, err := os.ReadFile(file)
	require.NoError(t, err)
	return string(content)
}

func TestOnlyAMissingOrStaleSeedStartsASearch(t *testing.T) {
	file := newSeedsFile(t, "fresh 5000\nstale 7\nunselected 9\n")
	f := fakeSimulator{outcomes: map[string]func(uint64) error{"fresh": brokenAt(1, 5000), "stale": brokenAt(100), "new": brokenAt(1)}}
	require.NoError(t, f.search(t, file, 2, "fresh", "stale", "new"))
	require.Equal(t, []uint64{5000}, f.ran["fresh"])
	require.ElementsMatch(t, []uint64{1, 100, 5000}, f.ran[""])
	require.Equal(t, "fresh 5000\nnew 1\nstale 100\nunselected 9\n", contentOf(t, file))

	require.NoError(t, f.search(t, file, 2, "fresh", "stale", "new"))
	require.Equal(t, []uint64{100, 1}, append(f.ran["stale"], f.ran["new"]...))
}

func TestHardBugFailsTheRunButDelaysNoOtherSeed(t *testing.T) {
	file := newSeedsFile(t, "")
	f := fakeSimulator{}
	f.outcomes = map[string]func(uint64) error{
		"easy": func(uint64) error { return errBroken },
		"hard": func(uint64) error {
			if len(f.ran["hard"]) > batchSeeds && contentOf(t, file) == "" {
				t.Error("an interruption would lose the seed of the easy bug")
			}
			return nil
		},
	}
	require.ErrorContains(t, f.search(t, file, 1, "hard", "easy"), "hard was not found in 100 seeds")
	slices.Sort(f.ran["hard"])
	require.Len(t, slices.Compact(f.ran["hard"]), 100)
	require.Regexp(t, `^easy \d+\n$`, contentOf(t, file))
}

func TestRelatedBugTriesAFindingSeedFirst(t *testing.T) {
	f := fakeSimulator{outcomes: map[string]func(uint64) error{"a": brokenAt(42), "b": brokenAt(42)}}
	require.NoError(t, f.search(t, newSeedsFile(t, "a 42\n"), 1, "a", "b"))
	require.Equal(t, map[string][]uint64{"a": {42}, "b": {42}, "": {42}}, f.ran)
}

func TestSeedThatFailsWithoutTheBugFindsNothing(t *testing.T) {
	file := newSeedsFile(t, "a 3\n")
	f := fakeSimulator{outcomes: map[string]func(uint64) error{"": brokenAt(3), "a": brokenAt(3, 4)}}
	require.ErrorContains(t, f.search(t, file, 1, "a"), "without a bug, seed 3 of sim/internal/engine fails")
	require.Equal(t, "a 4\n", contentOf(t, file))
}

func TestCrashesAndFailedBuildsFindNothing(t *testing.T) {
	crashes := func(seed uint64) error { return &crashError{seed: seed} }
	for want, outcomes := range map[string]map[string]func(uint64) error{
		"3 seeds have no verdict": {"a": crashes},
		"seed 9 has no verdict":   {"a": brokenAt(9), "": crashes},
		"does not compile":        {"a": func(uint64) error { return errors.New("does not compile") }},
	} {
		file := newSeedsFile(t, "")
		f := fakeSimulator{outcomes: outcomes}
		err := f.search(t, file, 2, "a")
		require.ErrorContains(t, err, want)
		require.ErrorContains(t, err, "1 of 1 bugs were not found")
		require.Empty(t, contentOf(t, file))
	}
}

func TestBatchWithoutALastLineHasNoVerdict(t *testing.T) {
	found, err := parseBatch("seed 7\nseed 8\n"+`found {"Seed":8,"Check":3}`+"\nPASS\n", 7, "")
	require.NoError(t, err)
	require.Equal(t, &detection{Seed: 8, Check: 3}, found)
	found, err = parseBatch("seed 7\nnone\nPASS\n", 7, "")
	require.NoError(t, err)
	require.Nil(t, found)
	for out, seed := range map[string]uint64{"": 7, "seed 7\n": 7, "seed 7\nseed 8\n": 8} {
		_, err = parseBatch(out, 7, "killed")
		require.Equal(t, &crashError{seed: seed, why: "killed"}, err)
	}
}

func TestSampleDependsOnTheStartAndHasOnlyBugsOfTheSimulators(t *testing.T) {
	sample := func(from uint64) []bug {
		bugs, err := selectBugs("../..", options{from: from, sample: 10})
		require.NoError(t, err)
		require.Len(t, inFolders(bugs, simulatorBugs), 10)
		return bugs
	}
	require.Equal(t, sample(5), sample(5))
	require.NotEqual(t, sample(5), sample(6))
}

func TestEachPatternMustMatchABug(t *testing.T) {
	bugs, err := selectBugs("../..", options{only: "tests/*,vote-given-twice"})
	require.NoError(t, err)
	require.Len(t, inFolders(bugs, simulatorBugs), 1)
	require.NotEmpty(t, inFolders(bugs, testBugs))
	_, err = selectBugs("../..", options{only: "vote-given-twice,misspelt"})
	require.ErrorContains(t, err, `"misspelt" matches no bug`)
}
