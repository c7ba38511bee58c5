package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The response that commits a change can arrive in the same turn as the request for the next change. The end of the
// first change must be reported before the second starts. Otherwise the first caller would see the result of the second
// change.
func TestEndOfAChangeIsReportedBeforeTheNextChangeStarts(t *testing.T) {
	remove := changeRequest(Change{Kind: ChangeRemove, Member: Member{ID: 4}})
	begun := func(t *testing.T) (*scriptedCluster, Index) {
		p := startScripted(t, 3, nil, nil)
		p.becomeLeader(2, 3)
		p.h.changeEnds = nil
		require.NoError(t, p.h.node.ChangeMembership(p.now, changeRequest(Change{Kind: ChangeAddLearner, Member: Member{ID: 4, Store: StoreID{4}}})))
		p.h.endTurn()
		p.runFor(2 * time.Millisecond)
		require.Empty(t, p.h.changeEnds)
		return p, p.h.node.terms.last()
	}
	t.Run("committed in this turn", func(t *testing.T) {
		p, last := begun(t)
		n := p.h.node
		p.h.step(Message{
			Type: MessageAppendResponse, Group: DefaultGroup, From: 2, To: 1, FromStore: storeOf(2, 1), FromRun: 2, Term: n.hardState.Term,
			Match: last, LastIndex: last, Round: n.leadership.round,
		})
		require.Equal(t, last, n.commit)
		require.ErrorIs(t, n.ChangeMembership(p.now, remove), ErrChangeEarly)
		p.h.endTurn()
		require.Len(t, p.h.changeEnds, 1)
		require.Equal(t, last, p.h.changeEnds[0].At.Index)
		require.NoError(t, n.ChangeMembership(p.now, remove))
	})
	t.Run("asked for again", func(t *testing.T) {
		p, last := begun(t)
		n := p.h.node
		p.receiveAck(2, last)
		p.h.changeEnds = nil
		require.NoError(t, n.ChangeMembership(p.now, changeRequest(Change{Kind: ChangeAddLearner, Member: Member{ID: 4, Store: StoreID{4}}})))
		require.ErrorIs(t, n.ChangeMembership(p.now, remove), ErrChangeEarly)
		p.h.endTurn()
		require.Len(t, p.h.changeEnds, 1)
		require.NoError(t, n.ChangeMembership(p.now, remove))
	})
}
