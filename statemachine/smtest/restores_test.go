package smtest_test

import (
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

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
