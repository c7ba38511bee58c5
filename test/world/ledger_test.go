//go:build linux

package world

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// history has a word from before the era, an acknowledged write, a refused one, and two with unknown outcomes.
func history(t *testing.T) *era {
	e := newEra(0, "base..")
	require.NoError(t, e.acknowledge(e.begin("acked.", 10), 2*wordBytes, 20))
	require.NoError(t, e.refuse(e.begin("never.", 30)))
	e.begin("maybe.", 30)
	e.begin("later.", 50)
	return e
}

func TestLedgerExplainsExactlyThePossibleValues(t *testing.T) {
	for _, c := range []struct {
		value    string
		from, to moment
		wrong    string
	}{
		{"base..", 15, 60, ""},
		{"base..acked.", 40, 45, ""},
		{"base..acked.later.maybe.", 40, 60, ""},
		{"base..", 25, 60, "lacks 1 of 2"},
		{"", 0, 60, "lacks 1 of 1"},
		{"base..acked.never.", 0, 60, "refused"},
		{"base..acked.later.", 0, 45, "began 5ns later"},
		{"base..acked.acked.", 0, 60, "positions 2 and 3"},
		{"base..acked.maybe.maybe.", 0, 60, "twice"},
		{"base..maybe.", 0, 60, `it had "acked."`},
		{"base..acked.other.", 0, 60, "no write"},
	} {
		if err := history(t).explain(c.value, c.from, c.to); c.wrong == "" {
			require.NoError(t, err, c.value)
		} else {
			require.ErrorContains(t, err, c.wrong, c.value)
		}
	}
}

func TestLedgerHoldsLaterCallsToWhatAReadHasShown(t *testing.T) {
	e := history(t)
	require.NoError(t, e.observe("base..acked.maybe.", 35, 40, 40))
	require.ErrorContains(t, e.explain("base..acked.", 45, 60), "lacks 1 of 3")
	require.ErrorContains(t, e.refuse(e.writes["maybe."]), "is at position 3")
	require.ErrorContains(t, e.acknowledge(e.writes["later."], 3*wordBytes, 60), `it had "maybe."`)
}

func TestLedgerRefusesAWriteThatOvertakesAFinishedOne(t *testing.T) {
	e := history(t)
	require.NoError(t, e.acknowledge(e.writes["maybe."], 4*wordBytes, 40))
	require.ErrorContains(t, e.acknowledge(e.writes["later."], 3*wordBytes, 60), "4 words were known")
}

func TestOnlyAnOldReadMayShowAnEarlierEra(t *testing.T) {
	l := &ledger{eras: []*era{history(t), newEra(100, "base..")}}
	require.NoError(t, l.observeRead("base..acked.", 90, 110))
	require.Error(t, l.observeRead("base..acked.", 105, 110))
}
