package apply

import (
	"fmt"
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// A slow state machine can have several batches queued when the leader's snapshot replaces the log. The first batch
// finds its entries gone. The later ones hold their entries in memory, and must not execute them across the gap.
func TestBatchAfterAGapWaitsForTheRestore(t *testing.T) {
	for _, gap := range []bool{false, true} {
		a := New(t.Context(), Config{Group: 1, Machine: new(sizedResults)})
		a.awaitsRestore = gap
		block := raft.NewBlock(raft.BlockMeta{Group: 1, First: 7, Count: 1, Term: 3, Kind: raft.KindNoOp},
			raft.AppendEntry(make([]byte, raft.BlockHeaderSize), nil))
		batch := &Batch{From: 7, To: 8, Blocks: []ChainedBlock{{Block: block}}}
		done, err := a.Execute(batch)
		require.True(t, done)
		require.Equal(t, gap, batch.Superseded)
		require.Equal(t, gap, err == nil, "only an installed snapshot explains that entries are missing")
	}
}

// replacedLog is a log whose entries were all replaced by a snapshot.
type replacedLog struct{ persistentlog.PersistentLog }

func (replacedLog) Blocks(_ raft.GroupID, from, _ raft.Index, _ int) ([]raft.Block, error) {
	return nil, fmt.Errorf("%w: index %d", persistentlog.ErrCompacted, from)
}

// Loading a durable machine can take long. Meanwhile a fetched snapshot may replace the log against which the machine
// is checked. That is not an error, because a restore follows (sim seed 15, with slow restores).
func TestSlowDurableLoadSurvivesASnapshotInstall(t *testing.T) {
	j := &startup{a: New(t.Context(), Config{Group: 1, Log: replacedLog{}}), Stored: Stored{First: 1, Next: 50}}
	require.NoError(t, j.checkMatchesLog(14, wire.Applied{Index: 14, Term: 1}))
}

// lastError is a Completion that records its error.
type lastError struct{ err error }

// Complete implements Completion.
func (l *lastError) Complete(_ []byte, err error) { l.err = err }

func TestWaiterNeverReceivesTheResultOfAReplacementEntry(t *testing.T) {
	var earlier, otherTerm, matching lastError
	batch := &Batch{Waiters: []Waiter{
		{Index: 6, Term: 3, Done: &earlier}, {Index: 7, Term: 2, Done: &otherTerm}, {Index: 8, Term: 3, Done: &matching},
	}}
	require.Nil(t, batch.takeWaiter(7, 3))
	require.ErrorIs(t, otherTerm.err, wire.ErrUnknown)
	require.ErrorIs(t, earlier.err, wire.ErrUnknown)
	batch.takeWaiter(8, 3).Complete(nil, io.EOF)
	require.Same(t, io.EOF, matching.err)
	require.Nil(t, batch.takeWaiter(8, 3))
}
