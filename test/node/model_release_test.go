package oarlock_test

import (
	"archive/zip"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/vmihailenco/msgpack/v5"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
)

// modelMachine lists the interfaces of a model's state machine that a wrapper must pass on.
type modelMachine interface {
	oarlock.StateMachine
	statemachine.Hasher
	statemachine.Typed
	statemachine.Versioned
	statemachine.Admitter
	statemachine.Inspector
}

type journaledMachine struct {
	modelMachine
	journal *depotJournal
}

func (m journaledMachine) Apply(e oarlock.Entry) []byte { return m.journal.apply(m.modelMachine, e) }

// Inspect reports a problem, so that no snapshot follows finalizing, and the next start executes the entries again.
func (journaledMachine) Inspect() statemachine.Inspection {
	return statemachine.Inspection{Problems: []string{"a snapshot does not keep the journal"}}
}

// releasedData holds a store that 0.2.0 wrote, and the result and state that it had at each entry.
const releasedData = "testdata/model-0.2.0"

func releasedSteps(t *testing.T) (steps []depotStep) {
	data, err := os.ReadFile(filepath.Join(releasedData, "steps.jsonl"))
	require.NoError(t, err)
	for line := range bytes.Lines(data) {
		var step depotStep
		require.NoError(t, json.Unmarshal(line, &step))
		steps = append(steps, step)
	}
	return steps
}

func requireSameSteps(t *testing.T, want, got []depotStep) {
	require.Len(t, got, len(want))
	for i, step := range want {
		require.Equal(t, step.Index, got[i].Index)
		require.Equal(t, string(step.State), string(got[i].State), "state after entry %d", step.Index)
		var before, now struct {
			Refusal string
			Receipt depotReceipt
		}
		require.NoError(t, msgpack.Unmarshal(step.Result, &before))
		if len(before.Receipt.Stock) < 2 {
			require.Equal(t, step.Result, got[i].Result, "result of entry %d", step.Index)
			continue
		}
		// 0.2.0 ordered these maps at random.
		require.NoError(t, msgpack.Unmarshal(got[i].Result, &now))
		require.Equal(t, before, now, "result of entry %d", step.Index)
		require.ElementsMatch(t, step.Result, got[i].Result, "bytes in the result of entry %d", step.Index)
	}
}

func TestStoreOfTheReleaseReplaysToTheSameStatesAndResults(t *testing.T) {
	slowtest.Mark(t)
	steps := releasedSteps(t)
	for name, replayed := range map[string][]depotStep{"from the snapshot": steps[len(steps)/2:], "from the first entry": steps} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			defer cancel()
			store, err := zip.OpenReader(filepath.Join(releasedData, "store.zip"))
			require.NoError(t, err)
			defer store.Close()
			o := testOptions(t, t.TempDir(), 1, "", nil)
			o.Cluster, o.Listen = "depot", freeAddress(t)
			require.NoError(t, os.CopyFS(o.Dir, store))
			// The second start finds the entry that finalizes the group, which must not reach back to earlier entries.
			for _, finalized := range []bool{false, true} {
				if len(replayed) == len(steps) {
					require.NoError(t, os.RemoveAll(filepath.Join(o.Dir, "snapshots", "0000000000000001")))
				}
				journal := &depotJournal{}
				o.Machine = journaledMachine{depotModel().New().(modelMachine), journal}
				o.Settings = map[string]string{"testing.keep_level": fmt.Sprint(!finalized)} // A rise would end with a snapshot.
				node, err := oarlock.Start(o)
				require.NoError(t, err)
				closeAtCleanup(t, node)
				state, err := node.Query(ctx, nil)
				require.NoError(t, err)
				require.Equal(t, string(steps[len(steps)-1].State), string(state))
				requireSameSteps(t, replayed, journal.read())
				status, err := node.Upgrade(ctx, oarlock.UpgradeShow)
				require.NoError(t, err)
				require.Equal(t, finalized, status.Finalized)
				_, err = node.Upgrade(ctx, oarlock.UpgradeFinalize)
				require.NoError(t, err)
				require.NoError(t, node.Close())
			}
		})
	}
}
