package server

import (
	"testing"
	"time"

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
		_, err := b.addProposal(Proposal{Group: 1, Kind: raft.KindCommand, Command: make([]byte, 10)}, nil)
		require.NoError(t, err)
	}
	_, refused := b.addQuery(query{query: make([]byte, 10)})
	require.NoError(t, refused)
	in := b.drain()
	in.proposalsHandled, in.queriesHandled = 1, true // the turn leaves two proposals for the next one
	b.finishTurn(false, in)
	require.Equal(t, 2*proposalSize(10), b.groupLimits.inbox.bytes.Load())
	for _, p := range in.proposals[:3] {
		require.Nil(t, p.Command)
	}
	for _, q := range in.queries[:1] {
		require.Nil(t, q.query)
	}
	require.Len(t, b.pending.proposals, 2)
	require.NotNil(t, b.pending.proposals[1].Command)
}

// busyClock advances between two readings as if other goroutines had used a whole time slice.
type busyClock struct {
	Clock
	readings int
}

func (c *busyClock) Now() time.Duration {
	c.readings++
	return time.Duration(c.readings) * 10 * time.Millisecond
}

func TestJobQueueYieldsOnlyOnceIfTheProcessorsAreBusy(t *testing.T) {
	for _, callers := range []int{2, 16, 100} {
		clock := &busyClock{}
		yieldForProposals(new(inbox), callers, clock)
		require.Equal(t, 2, clock.readings, "one before the yield, and one after it")
	}
}
