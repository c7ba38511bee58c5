package smtest_test

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"runtime"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// quirkyLedger is a versionedLedger whose admission and queries depend on a quirk.
type quirkyLedger struct {
	versionedLedger
	quirk string
}

func (q quirkyLedger) Admit([]byte) error {
	if q.quirk == "rejects always" || q.quirk == "rejects in version 1" && q.active == 1 {
		return errors.New("not now")
	}
	return nil
}

func (q quirkyLedger) Query(query []byte) ([]byte, error) {
	// The answers begin with more bytes than a report shows.
	answer := append(bytes.Repeat([]byte("-"), 200), q.encode()...)
	switch {
	case q.quirk == "panics":
		panic("no such query")
	case q.quirk == "exits":
		runtime.Goexit()
	case q.quirk == "fails", q.quirk == "fails in version 1" && q.active == 1:
		return nil, errors.New("no such query")
	case q.quirk == "answers otherwise",
		q.quirk == "answers otherwise in version 2" && q.active == 2,
		q.quirk == "answers damaged queries otherwise" && string(query) != "everything":
		return append(answer, '!'), nil
	}
	return answer, nil
}

func TestUpgradeListsSkippedCommandsAndDifferingQueriesWithoutFailing(t *testing.T) {
	program := func(quirk string, highest uint64) func() statemachine.StateMachine {
		return func() statemachine.StateMachine {
			return quirkyLedger{newVersionedLedger("", 1, highest).(versionedLedger), quirk}
		}
	}
	for _, c := range []struct{ previous, next, want string }{
		{"", "", ""},
		{"rejects always", "rejects in version 1", `^commands that are rejected until the activation: \d+ of 20 were not compared`},
		{"rejects always", "rejects always", ""},
		{"rejects always", "", ""},
		{"", "answers otherwise", `^queries before the activation: \d+ of \d+ get different answers; for example, the query "everything"`},
		{"", "answers otherwise in version 2", ""},
		{"", "answers damaged queries otherwise", ""},
		{"fails", "", ""},
		{"", "fails in version 1", `the error "no such query" in the new one`},
		{"exits", "", `^calls before the activation: Query of "everything" did not return`},
		{"panics", "", `^queries before the activation: in the previous program, .* panicked`},
	} {
		t.Run(c.previous+", then "+c.next, func(t *testing.T) {
			options := smtest.Options{
				Command: ledgerCommand, Commands: 40, SnapshotsUnchecked: true,
				Query: func(*rand.Rand) []byte { return []byte("everything") },
			}
			alone, err := smtest.Check(program(c.next, 2), options)
			require.NoError(t, err)
			require.Empty(t, alone.Unchecked)
			options.Previous = program(c.previous, 1)
			report, err := smtest.Check(program(c.next, 2), options)
			require.NoError(t, err)
			require.NoError(t, report.Err())
			if c.want == "" {
				require.Empty(t, report.Unchecked)
			} else {
				require.Len(t, report.Unchecked, 1)
				require.Regexp(t, c.want, report.Unchecked[0])
			}
		})
	}
}
