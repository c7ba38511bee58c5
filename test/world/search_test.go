//go:build linux

package world

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/system/clock"
)

// searchFor does a search from seed 100 with two workers, and interrupts it after the given time. Each seed takes a minute,
// unless lengths has it, and has the result in special, or an ordinary one.
func searchFor(t *testing.T, s search, interrupt time.Duration, special map[uint64]result, lengths map[uint64]time.Duration) (passed bool, output string) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), interrupt)
		defer cancel()
		var out strings.Builder
		s.first, s.workers, s.out = 100, 2, &out
		s.run = func(ctx context.Context, seed uint64) result {
			if !clock.Sleep(ctx, max(time.Minute, lengths[seed])) {
				return result{Failure: &failure{Rule: ruleCrash, What: "the run has no result"}}
			}
			r := special[seed]
			r.Commands, r.Extended = 20, 10
			return r
		}
		passed = s.do(ctx)
		output = out.String()
	})
	return passed, output
}

func failing(rule, what string) result {
	return result{Failure: &failure{Move: "grow", Rule: rule, What: what}}
}

func TestSearchContinuesAfterFailuresAndGroupsThemByRule(t *testing.T) {
	special := map[uint64]result{
		100: failing(ruleTruth, "first"), 103: failing(ruleLedger, "second"), 109: failing(ruleTruth, "third"),
		104: {Late: []string{"oarlock member add", "oarlock member wait"}}, 107: {Late: []string{"oarlock member add"}},
		105: {Exceptions: []exception{onlyLearnerHasState, onlyLearnerHasState}}, 108: {Exceptions: []exception{onlyLearnerHasState}},
	}
	passed, output := searchFor(t, search{count: 10, only: "fast"}, time.Hour, special, nil)
	require.False(t, passed)
	require.Contains(t, output, "\nseed 103 FAILED: grow: ledger: second: \n")
	_, summary, _ := strings.Cut(output, "\n\n")
	require.Equal(t, `10 seeds from 100 in 5m0s, 3 failed: 0 steps, 200 commands, 0 restores, 0 acknowledged writes
late: 3 of the 100 commands with a longer --timeout (3.0%)
  oarlock member add: 2, first in seed 104
  oarlock member wait: 1, first in seed 104
exception: only a learner has the state: 2 seeds, first 105
rule ledger: 1 failed
  make long SEED=103 ONLY=fast  # grow: second
rule truth: 2 failed
  make long SEED=100 ONLY=fast  # grow: first
  make long SEED=109 ONLY=fast  # grow: third
To shorten a failed run, add STEPS=fewest.
`, summary)
}

func TestLateCommandsDoNotFailASearch(t *testing.T) {
	passed, output := searchFor(t, search{length: 150 * time.Second}, time.Hour, map[uint64]result{101: {Late: []string{"oarlock member add"}}}, nil)
	require.True(t, passed)
	require.Contains(t, output, "\n6 seeds from 100 in 3m0s, 0 failed")
	require.NotContains(t, output, "To continue")
}

func TestInterruptedSearchContinuesAtItsFirstUnfinishedSeed(t *testing.T) {
	slow := map[uint64]time.Duration{102: time.Hour}
	for rest, s := range map[string]search{"RUNS=8": {count: 10}, "LONG=450s": {length: 10 * time.Minute}} {
		passed, output := searchFor(t, s, 150*time.Second, nil, slow)
		require.False(t, passed)
		require.Contains(t, output, "\n3 seeds from 100 in 2m30s, 0 failed")
		require.Contains(t, output, "\nThe run was interrupted.\nTo continue: make long FROM=102 "+rest+"\n")
	}
}

func TestSearchForAPlantedBugStopsAtItsFirstFailure(t *testing.T) {
	slow := map[uint64]time.Duration{101: 90 * time.Second}
	passed, output := searchFor(t, search{length: time.Hour, stopsAtFailure: true}, time.Hour, map[uint64]result{100: failing(ruleTruth, "bug")}, slow)
	require.False(t, passed)
	require.Contains(t, output, "\n2 seeds from 100 in 1m30s, 1 failed")
}
