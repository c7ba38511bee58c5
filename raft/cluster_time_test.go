package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestNewLeaderContinuesTheTimeOfItsLastEntrysLeader(t *testing.T) {
	for _, receivesEntry := range []bool{true, false} {
		p := startScripted(t, 3, nil, nil)
		n, term := p.h.node, p.becomeLeader(2, 3)
		shared := n.ClusterTime(p.now)
		p.runFor(2 * n.config.ElectionTimeoutMax) // The leader is cut off, and counts on until it steps down.
		want := n.ClusterTime(p.now)
		require.Greater(t, want, shared+int64(n.config.ElectionTimeoutMin))

		successorTime := int64(time.Hour)
		if receivesEntry {
			p.receiveAppend(2, term+1, 1, term, 1, entry{term: term + 1, kind: KindNoOp, time: shared})
			successorTime, want = shared+1, shared+1
		}
		p.receive(2, Message{Type: MessageHeartbeatRequest, Term: term + 1, Time: successorTime})
		p.becomeLeader(2, 3)
		require.Equal(t, want, n.clock.baseClusterTime)
	}
}
