package apply

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// newApplierWithSessions returns an Applier with default limits and open sessions with the ids 1 to n.
func newApplierWithSessions(t *testing.T, m statemachine.StateMachine, n int) *Applier {
	a := New(t.Context(), Config{Group: 1, Machine: m})
	for id := range n {
		buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), wire.AppendSessionEntry(nil, wire.SessionEntry{Op: wire.SessionOpen}))
		meta := raft.BlockMeta{Group: 1, First: raft.Index(id + 1), Count: 1, Term: 1, Kind: raft.KindSession, Chain: a.chain}
		require.NoError(t, executeOneBlock(a, raft.NewBlock(meta, buf)))
	}
	return a
}

// executeOneBlock executes a batch that consists of one block.
func executeOneBlock(a *Applier, b raft.Block) error {
	_, err := a.Execute(&Batch{From: b.First(), To: b.Next(), Blocks: []ChainedBlock{{b, b.ChainAfter()}}})
	return err
}

// commandBlock returns the next block for a. Each of its commands has a result of one byte.
func commandBlock(a *Applier, commands []wire.Command) raft.Block {
	buf := make([]byte, raft.BlockHeaderSize)
	for _, c := range commands {
		c.Command = []byte{1}
		buf = raft.AppendEntry(buf, wire.AppendCommand(nil, c))
	}
	return raft.NewBlock(raft.BlockMeta{
		Group: 1, First: a.index + 1, Count: uint32(len(commands)), Term: 1, Kind: raft.KindCommand, Chain: a.chain,
	}, buf)
}

func TestSequentialClientsShareOneBatch(t *testing.T) {
	const clients, each = 40, 100
	m := new(batchSizedResults)
	a := newApplierWithSessions(t, m, clients)
	var commands []wire.Command
	for sequence := range uint64(each) {
		for id := range uint64(clients) { // each command raises the floor past the previous result
			commands = append(commands, wire.Command{Session: id + 1, Sequence: sequence + 1, Floor: sequence + 1})
		}
	}
	require.NoError(t, executeOneBlock(a, commandBlock(a, commands)))
	require.Len(t, m.executed, clients*each)
	require.Equal(t, 1, m.calls)
}

// pipelinedCommands returns n commands of one client that keeps up to 256 in flight.
func pipelinedCommands(n uint64) (commands []wire.Command) {
	for sequence := uint64(1); sequence <= n; sequence++ {
		commands = append(commands, wire.Command{Session: 1, Sequence: sequence, Floor: max(sequence, 256) - 255})
	}
	return commands
}

func TestPipelinedCommandsShareOneBatchIfResultsAreBounded(t *testing.T) {
	m := &boundedSizedResults{batchSizedResults{sizedResults{bound: 4000}}}
	a := newApplierWithSessions(t, m, 1)
	require.NoError(t, executeOneBlock(a, commandBlock(a, pipelinedCommands(4000))))
	require.Len(t, m.executed, 4000)
	require.Equal(t, 1, m.calls)
}

func TestResultAboveTheDeclaredBoundStopsTheReplica(t *testing.T) {
	a := newApplierWithSessions(t, new(boundedSizedResults), 1) // declares empty results, but returns one byte
	err := executeOneBlock(a, commandBlock(a, pipelinedCommands(2)))
	require.ErrorIs(t, err, statemachine.ErrResultTooLong)
	require.ErrorContains(t, err, "entry 2")
}

func TestPipelinedCommandsShareOneBatchIfTheMachineCanEndItEarly(t *testing.T) {
	m := &partialSizedResults{limit: 3000}
	a := newApplierWithSessions(t, m, 1)
	require.NoError(t, executeOneBlock(a, commandBlock(a, pipelinedCommands(4000))))
	require.Len(t, m.executed, 4000)
	require.Equal(t, 2, m.calls)
}

func TestBatchThatDoesNotEndAtItsLimitStopsTheReplica(t *testing.T) {
	a := newApplierWithSessions(t, &partialSizedResults{limit: 2, overrun: true}, 1)
	require.ErrorContains(t, executeOneBlock(a, commandBlock(a, pipelinedCommands(3))), "entry 4: the state machine executed it after 2 bytes")
}
