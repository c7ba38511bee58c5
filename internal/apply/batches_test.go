package apply

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// openedSessions is an applier that has opened some sessions, with the ids 1 to n, and default limits.
func openedSessions(t *testing.T, m statemachine.StateMachine, n int) *Applier {
	a := New(t.Context(), Config{Group: 1, Machine: m})
	for id := range n {
		buf := raft.AppendEntry(make([]byte, raft.BlockHeaderSize), wire.AppendSessionEntry(nil, wire.SessionEntry{Op: wire.SessionOpen}))
		meta := raft.BlockMeta{Group: 1, First: raft.Index(id + 1), Count: 1, Term: 1, Kind: raft.KindSession, Chain: a.chain}
		require.NoError(t, executed(a, raft.NewBlock(meta, buf)))
	}
	return a
}

// executed has a job execute a block.
func executed(a *Applier, b raft.Block) error {
	_, err := a.Execute(&Batch{From: b.First(), To: b.Next(), Blocks: []ChainedBlock{{b, b.ChainAfter()}}})
	return err
}

// proposed is a block of commands whose results have one byte.
func proposed(a *Applier, commands []wire.Command) raft.Block {
	buf := make([]byte, raft.BlockHeaderSize)
	for _, c := range commands {
		c.Command = []byte{1}
		buf = raft.AppendEntry(buf, wire.AppendCommand(nil, c))
	}
	return raft.NewBlock(raft.BlockMeta{
		Group: 1, First: a.index + 1, Count: uint32(len(commands)), Term: 1, Kind: raft.KindCommand, Chain: a.chain,
	}, buf)
}

func TestCommandsOfClientsThatWaitForEachAnswerAreOneBatch(t *testing.T) {
	const clients, each = 40, 100
	m := new(batchSizer)
	a := openedSessions(t, m, clients)
	var commands []wire.Command
	for sequence := range uint64(each) {
		for id := range uint64(clients) { // what a client has an answer to, its next command acknowledges
			commands = append(commands, wire.Command{Session: id + 1, Sequence: sequence + 1, Floor: sequence + 1})
		}
	}
	require.NoError(t, executed(a, proposed(a, commands)))
	require.Len(t, m.executed, clients*each)
	require.Equal(t, 1, m.calls)
}

// pipelined are the commands of one client that has up to 256 of them under way.
func pipelined(n uint64) (commands []wire.Command) {
	for sequence := uint64(1); sequence <= n; sequence++ {
		commands = append(commands, wire.Command{Session: 1, Sequence: sequence, Floor: max(sequence, 256) - 255})
	}
	return commands
}

func TestCommandsThatOneClientHasUnderWayAreOneBatchIfResultsAreKnownToBeShort(t *testing.T) {
	m := &boundedSizer{batchSizer{sizer{bound: 4000}}}
	a := openedSessions(t, m, 1)
	require.NoError(t, executed(a, proposed(a, pipelined(4000))))
	require.Len(t, m.executed, 4000)
	require.Equal(t, 1, m.calls)
}

func TestResultThatIsLongerThanPromisedStopsTheReplica(t *testing.T) {
	a := openedSessions(t, new(boundedSizer), 1) // promises results without a byte, and gives one
	err := executed(a, proposed(a, pipelined(2)))
	require.ErrorIs(t, err, statemachine.ErrResultTooLong)
	require.ErrorContains(t, err, "entry 2")
}
