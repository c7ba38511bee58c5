package compat

import (
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/test/messages/pb"
)

// An editStep is a step of the changelog, applied to the program of a log with faulty results.
type editStep struct {
	row            string // the first words of its row
	log            string
	edited         faultyProgram
	changesResults bool
}

func editSteps() map[string]editStep {
	const nilMap = "test a map of the empty state for nil"
	const newEntry = "wrap a model in your own state machine, build a new `Entry`"
	const message = "Go: `Put` a protobuf message"
	stamps := programOf(oarlock.NewModel(&purse{}, (*purse).stamp))
	termAndLevel := func(e oarlock.Entry) oarlock.Entry {
		return oarlock.Entry{Term: e.Term, Level: e.Level, Command: e.Command}
	}
	return map[string]editStep{
		"not-atomic":      {"have a model without a map", "refusal", programOf(oarlock.NewModel(&purse{}, (*purse).move).NotAtomic()), false},
		"collect":         {"change or delete later rows", "loop", programOf(oarlock.NewModel(&purse{}, (*purse).sweepCollected)), false},
		"get":             {"Go: call `Prefix(key, 1)`", "prefix", programOf(oarlock.NewModel(&purse{}, (*purse).eraseOne)), false},
		"nil-pointer":     {"send or return a pointer to a nil slice", "pointer-to-nil", programOf(oarlock.NewModel(&shelf{}, (*shelf).clearToNil)), false},
		"filled-map":      {nilMap, "emptied-map", programOf(oarlock.NewModel(&tally{Counts: map[int]int{0: 100}}, (*tally).spend)), false},
		"length":          {nilMap, "emptied-map", programOf(oarlock.NewModel(&tally{}, (*tally).spendByLength)), true},
		"level":           {newEntry, "goroutine-only-command", stamps.onGoroutine(termAndLevel), false},
		"whole-entry":     {newEntry, "goroutine-only-command", stamps.onGoroutine(wholeEntry), true},
		"discard-unknown": {message, "message", programOf(oarlock.NewModel(&album{}, putLine(1))), false},
		"whole-character": {message, "message", programOf(oarlock.NewModel(&album{}, putLine(0))), true},
	}
}

func (p *purse) sweepCollected(_ oarlock.Entry, n int) (string, error) {
	p.fill(n)
	rows := maps.Collect(p.Coins.All())
	return p.sweepRows(func(yield func(string, int) bool) {
		for _, name := range slices.Sorted(maps.Keys(rows)) {
			if !yield(name, rows[name]) {
				return
			}
		}
	}), nil
}

func (p *purse) eraseOne(_ oarlock.Entry, n int) (string, error) {
	p.fill(n)
	if _, found := p.Coins.Get("a/"); found {
		p.Coins.Delete("a/")
	}
	return p.String(), nil
}

func (s *shelf) clearToNil(e oarlock.Entry, n int) (list, error) {
	result, err := s.clear(e, n)
	if *result.Names == nil {
		result.Names = nil
	}
	return result, err
}

func (t *tally) spendByLength(oarlock.Entry, int) (string, error) {
	return t.spendOrFill(len(t.Counts) == 0), nil
}

// putLine is like album.cut, without unknown fields. Each even command keeps the given number of bytes.
func putLine(bytes int) func(*album, oarlock.Entry, int) (string, error) {
	return func(a *album, _ oarlock.Entry, n int) (string, error) {
		a.Lines.Put(n, &pb.Line{Text: []string{"å"[:bytes], "å"}[n%2]})
		return a.String(), nil
	}
}

func TestStepThatChangesTheResultsOfAnOldLogAsksForANewVersion(t *testing.T) {
	t.Parallel()
	changelog, err := os.ReadFile(filepath.Join(moduleRoot, "CHANGELOG.md"))
	require.NoError(t, err)
	for name, step := range editSteps() {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir, want := unpack[faultRecording](t, "0.10.0", "faults/"+step.log)
			s := startHarbor(t, dir, tablesIn("memory"), step.edited.machine())
			results := runFaulty(t, s, step.edited, want.Session, 0, faultyCommands)
			require.Equal(t, step.changesResults, !slices.Equal(want.Results, results), fmt.Sprint(results))

			_, rest, found := strings.Cut(string(changelog), "\n| "+step.row)
			require.True(t, found)
			row, _, _ := strings.Cut(rest, "\n")
			if step.changesResults {
				require.Contains(t, row[strings.LastIndex(row, " | "):], "new version", "the step changes old results without a version")
			}
		})
	}
}
