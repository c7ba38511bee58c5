package replica

import (
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// heldReads drives an inbox as a group does, and knows which reads the inbox must still deliver.
type heldReads struct {
	t       *testing.T
	random  *rand.Rand
	inbox   *Inbox
	hold    readHold
	woken   bool // a turn is scheduled
	callers int  // the callers whose reads no turn has received yet
	urgent  bool // one of those reads is not a local, linearizable one
	kept    int  // the number of turns that have left reads in the inbox
}

func (h *heldReads) addRead() {
	q := Query{InProcess: true, Body: make([]byte, h.random.IntN(100))}
	switch h.random.IntN(12) {
	case 0:
		q.InProcess = false
	case 1:
		q.LeaderOnly = true
	case 2:
		q.Consistency.Level = raft.Lease
	}
	isLocal := q.InProcess && !q.LeaderOnly
	mayWait := q.Consistency.Level == raft.Linearizable && (h.hold == holdAllReads || h.hold == holdLocalReads && isLocal)
	wake, err := h.inbox.AddQuery(q)
	require.NoError(h.t, err)
	require.Equal(h.t, !mayWait, wake)
	h.woken, h.callers = h.woken || wake, h.callers+1
	h.urgent = h.urgent || !isLocal || q.Consistency.Level != raft.Linearizable
}

func (h *heldReads) addSharedReads() {
	for range 1 + h.random.IntN(20) {
		_, wake, err := h.inbox.JoinSharedRead()
		require.NoError(h.t, err)
		h.woken, h.callers = h.woken || wake, h.callers+1
	}
}

// runTurn runs a turn, during which another read may arrive.
func (h *heldReads) runTurn(withMessage bool) {
	if withMessage {
		h.inbox.AddMessage(raft.Message{Type: raft.MessageHeartbeatResponse}, false)
	}
	h.woken = false
	in := h.inbox.drain()
	if in == nil {
		require.Zero(h.t, h.callers)
		return
	}
	delivered := len(in.queries) + in.sharedRead.extraCallers()
	if withMessage && h.hold != holdNoReads && !h.urgent && h.callers <= CallersPerYield {
		require.Zero(h.t, delivered, "a few local reads wait for the next turn")
		h.kept += min(h.callers, 1)
	} else {
		require.Equal(h.t, h.callers, delivered)
		h.callers, h.urgent = 0, false
	}
	if h.random.IntN(3) == 0 {
		h.addRead()
	}
	h.hold = readHold(h.random.IntN(3))
	h.woken = h.inbox.setReadHold(h.hold) || h.woken
	h.inbox.finishTurn(false, in)
}

func TestEveryHeldReadGetsATurnOnceItsHoldEnds(t *testing.T) {
	limits := func() *queueLimits { return &queueLimits{inbox: bound{Max: 1 << 20}, unapplied: bound{Max: 1 << 20}} }
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	kept := 0
	for range 200 {
		h := &heldReads{t: t, random: random, inbox: newInbox(limits(), limits())}
		for range 50 {
			switch random.IntN(4) {
			case 0:
				h.addRead()
			case 1:
				h.addSharedReads()
			default:
				h.runTurn(random.IntN(4) > 0)
			}
			mayAllWait := h.hold == holdAllReads || h.hold == holdLocalReads && !h.urgent
			require.True(t, h.woken || h.callers == 0 || mayAllWait, "a read is forgotten")
		}
		kept += h.kept

		h.inbox.AddMessage(raft.Message{Type: raft.MessageHeartbeatResponse}, false)
		h.inbox.Stop(wire.ErrClosed)
		last := h.inbox.drain()
		require.Equal(t, h.callers, len(last.queries)+last.sharedRead.extraCallers(), "the last turn gets every read")
		h.inbox.finishTurn(false, last)
		require.Zero(t, h.inbox.groupLimits.inbox.bytes.Load())
	}
	require.Greater(t, kept, 100)
}
