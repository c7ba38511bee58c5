package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

func TestInboxDropsReferencesToHandledRequests(t *testing.T) {
	all := func() *queueLimits {
		b := new(queueLimits)
		b.inbox.Max, b.uncommitted.Max, b.unapplied.Max = 1000, 1000, 1000
		return b
	}
	b := newInbox(all(), all())
	for range 3 {
		_, err := b.AddProposal(Proposal{Group: 1, Kind: raft.KindCommand, Command: make([]byte, 10)}, nil)
		require.NoError(t, err)
	}
	_, refused := b.AddQuery(Query{Body: make([]byte, 10)})
	require.NoError(t, refused)
	in := b.drain()
	in.proposalsHandled, in.queriesHandled = 1, true // the turn leaves two proposals for the next one
	b.finishTurn(false, in)
	require.Equal(t, 2*proposalSize(10), b.groupLimits.inbox.bytes.Load())
	for _, p := range in.proposals[:3] {
		require.Nil(t, p.Command)
	}
	for _, q := range in.queries[:1] {
		require.Nil(t, q.Body)
	}
	require.Len(t, b.pending.proposals, 2)
	require.NotNil(t, b.pending.proposals[1].Command)
}
