package server_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// lockedLedger executes each command for 10 ms, under a lock that all groups share.
type lockedLedger struct {
	statemachine.StateMachine
	lock chan struct{}
}

func (l lockedLedger) Apply(e statemachine.Entry) []byte {
	l.lock <- struct{}{}
	time.Sleep(10 * time.Millisecond)
	<-l.lock
	return l.StateMachine.Apply(e)
}

func TestWaitingForOtherGroupsCausesNoSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s, lock := c.members[0].server, make(chan struct{}, 1)
		const first, last = raft.GroupID(2), raft.GroupID(21)
		for id := first; id <= last; id++ {
			require.NoError(t, s.OpenGroup(server.GroupOptions{ID: id, StateMachine: lockedLedger{&ledger{}, lock}, Founders: c.initialMembers()}))
		}
		time.Sleep(2 * time.Second)
		var writers sync.WaitGroup
		for id := first; id <= last; id++ {
			writers.Go(func() {
				for range 10 { // Each group executes for 0.1 s, and waits for 1.9 s.
					_, err := s.Propose(t.Context(), id, []byte("command"))
					assert.NoError(t, err)
				}
				status, _ := s.GroupStatus(id)
				assert.Zero(t, status.Snapshot, "group %d", id)
			})
		}
		writers.Wait()
	})
}
