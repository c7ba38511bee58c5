package smtest_test

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestPanicOnATruncatedCommandIsFoundWithEverySeed(t *testing.T) {
	for seed := range uint64(20) {
		report := check(t, "plain", "panics on a command without its value", smtest.Options{Command: ledgerCommand, Seed: seed + 1})
		require.Len(t, report.Findings, 1, "seed %d", seed+1)
		f := report.Findings[0]
		require.Equal(t, "every command is executed", f.Check)
		require.Len(t, f.Script, 1)
		require.Equal(t, "cut", f.Script[0].Damage)
		require.Equal(t, f.Script[0], *f.Command)
	}
}

// commandRecorder counts the commands that it receives.
type commandRecorder struct {
	statemachine.StateMachine
	seen  map[string]int
	total *int
}

func (s commandRecorder) Apply(e statemachine.Entry) []byte {
	s.seen[string(e.Command)]++
	*s.total++
	return s.StateMachine.Apply(e)
}

func TestPrefixesOfEveryKindOfCommandAreTried(t *testing.T) {
	const rare = "rare command with a name"
	long, total, seen := strings.Repeat("long", 1000), 0, map[string]int{}
	made := 0
	o := smtest.Options{Commands: 50, Command: func(r *rand.Rand) []byte {
		made++
		switch made {
		case 20:
			return []byte(rare)
		case 30:
			return []byte(long)
		}
		return ledgerCommand(r)
	}}
	report, err := smtest.Check(func() statemachine.StateMachine { return commandRecorder{newLedger(""), seen, &total} }, o)
	require.NoError(t, err)
	require.NoError(t, report.Err())
	for n := range rare {
		require.NotZero(t, seen[rare[:n]], "%q is not tried", rare[:n])
	}
	require.NotZero(t, seen[long[:1]])
	require.NotZero(t, seen[long[:len(long)-1]])
}

func TestNumberOfDamagedCommandsIsLimited(t *testing.T) {
	slowtest.Mark(t)
	var totals []*int
	_, err := smtest.Check(func() statemachine.StateMachine {
		totals = append(totals, new(int))
		return commandRecorder{newLedger(""), map[string]int{}, totals[len(totals)-1]}
	}, smtest.Options{Commands: 1000, Command: func(r *rand.Rand) []byte {
		command := make([]byte, 2+r.IntN(3000))
		command[0] = byte(r.Uint32())
		return command
	}})
	require.NoError(t, err)
	require.Equal(t, 1000, *totals[0], "the first machine executes the script and nothing else")
	require.Equal(t, 1000+400, *totals[1])
}

// wordCounter counts its commands. Its snapshots use JSON, which corrupts commands that are not valid UTF-8.
type wordCounter map[string]int

func (w wordCounter) Apply(e statemachine.Entry) []byte {
	w[string(e.Command)]++
	return fmt.Append(nil, w[string(e.Command)])
}

func (w wordCounter) Query(q []byte) ([]byte, error) { return fmt.Append(nil, w[string(q)]), nil }

func (w wordCounter) Snapshot() (statemachine.Snapshot, error) {
	b, err := json.Marshal(w)
	return statemachine.Encoded(b), err
}

func (w wordCounter) Restore(r io.Reader) error {
	restored := wordCounter{}
	if err := json.NewDecoder(r).Decode(&restored); err != nil {
		return err
	}
	clear(w)
	for k, v := range restored {
		w[k] = v
	}
	return nil
}

func TestDamagedCommandsExposeALossySnapshotFormat(t *testing.T) {
	slowtest.Mark(t)
	for seed := range uint64(20) {
		report, err := smtest.Check(func() statemachine.StateMachine { return wordCounter{} }, smtest.Options{
			Command:            func(r *rand.Rand) []byte { return fmt.Appendf(nil, "word %d", r.IntN(30)) },
			SnapshotsUnchecked: true, Seed: seed + 1, Commands: 50,
		})
		require.NoError(t, err)
		require.NotEmpty(t, report.Findings, "seed %d", seed+1)
		require.Equal(t, "a restored snapshot equals replay", report.Findings[0].Check)
		require.LessOrEqual(t, len(report.Findings[0].Script), 3)
		require.NotEmpty(t, report.Findings[0].Script[0].Damage)
	}
}
