package server_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// A slow state machine needs its own event, because from outside it looks like a slow cluster.
func TestSlowApplyEmitsEvents(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.leader().server
		events := s.Events(256)
		defer events.Close()
		l := ledgerOf(c.members[0].machine)
		l.hold, l.holding = make(chan struct{}), make(chan struct{}, 1)
		held := make(chan error, 1)
		s.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("hold")}, completion(func(_ []byte, err error) { held <- err }))
		<-l.holding
		time.Sleep(3 * time.Second)
		close(l.hold)
		require.NoError(t, <-held)
		time.Sleep(time.Second)
		var slow []server.Event
		for len(events.Events()) > 0 {
			if e := <-events.Events(); e.Kind == server.EventSlowApply {
				slow = append(slow, e)
			}
		}
		require.Greater(t, len(slow), 2, "it is told while it lasts")
		last := len(slow) - 1
		for k, e := range slow {
			require.Equal(t, group, e.Group)
			require.Equal(t, slow[last].Index, e.Index)
			require.Equal(t, k == last, e.Err == nil, "what it means as long as it lasts")
		}
		require.GreaterOrEqual(t, slow[last].Elapsed, 3*time.Second)
	})
}
