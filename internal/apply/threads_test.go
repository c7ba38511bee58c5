package apply

import (
	"io"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/threadtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// threadProbe records for each method whether its last call was locked to a thread.
type threadProbe struct {
	statemachine.StateMachine
	locked map[string]bool
}

func (p threadProbe) note(method string) error {
	p.locked[method] = threadtest.Locked()
	return nil
}

func (threadProbe) Versions() (lowest, highest uint64)         { return 1, 2 }
func (threadProbe) SetVersion(uint64)                          {}
func (threadProbe) NextDue() (int64, bool)                     { return 0, false }
func (p threadProbe) Expire(uint64, int64)                     { p.locked["Expire"] = threadtest.Locked() }
func (p threadProbe) Migrate(uint64, statemachine.Entry) error { return p.note("Migrate") }

type durableThreadProbe struct {
	threadProbe
	anyThread bool
}

func (p durableThreadProbe) AnyThread() bool                            { return p.anyThread }
func (durableThreadProbe) Load() (uint64, []statemachine.Record, error) { return 0, nil, nil }

func (p durableThreadProbe) ApplyDurable(_ []statemachine.Entry, _ [][]byte, _ uint64, changes func() []statemachine.Record) error {
	changes()
	return p.note("ApplyDurable")
}

func (p durableThreadProbe) RestoreDurable(io.Reader, uint64, []statemachine.Record) error {
	return p.note("RestoreDurable")
}

func TestOnlyTransactionsAreLockedToTheirThread(t *testing.T) {
	one, two := wire.Rules{Version: 1}, wire.Rules{Version: 2}
	for name, transaction := range map[string]func(*Applier) error{
		"commands":  (*Applier).runTransaction,
		"restore":   func(a *Applier) error { return a.restoreMachine(strings.NewReader(""), one, 1, nil) },
		"timers":    func(a *Applier) error { return a.applyClockEntry(raft.Block{}, 1) },
		"migration": func(a *Applier) error { return a.finishMigration(one, two) },
		"trial migration": func(a *Applier) error {
			a.setRules(two)
			return a.runTrialMigration(one, 1)
		},
	} {
		for _, anyThread := range []bool{false, true} {
			probe := durableThreadProbe{threadProbe{locked: map[string]bool{}}, anyThread}
			require.NoError(t, transaction(New(t.Context(), Config{Machine: probe})), name)
			require.NotEmpty(t, probe.locked, name)
			for method, locked := range probe.locked {
				require.Equal(t, !anyThread, locked, "%s: %s", name, method)
			}
			require.False(t, threadtest.Locked(), "%s: an idle group must hold no thread", name)
		}
	}

	ordinary := threadProbe{locked: map[string]bool{}}
	require.NoError(t, New(t.Context(), Config{Machine: ordinary}).applyClockEntry(raft.Block{}, 1))
	require.Equal(t, map[string]bool{"Expire": false}, ordinary.locked)
}
