package server_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

type batchTally struct{ tally }

func (m *batchTally) ApplyBatch(entries []statemachine.Entry, _ [][]byte) { m.count += len(entries) }

func TestQuietReplicaDoesNotKeepTheMemoryOfABurst(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 2, server.GroupOptions{})
		c.machineOf = func(*member, raft.GroupID) statemachine.StateMachine { return new(batchTally) }
		c.startAll()
		for range 12 { // the history of the state checks is full afterwards
			c.write(2, 1, 100)
			time.Sleep(5 * time.Second)
		}
		synctest.Wait()
		before := map[raft.ServerID]int{}
		for _, m := range c.members {
			before[m.id], _ = server.MemoryOfGroup(m.server, 2)
		}
		c.atLeader(func(ctx context.Context, s *server.Server) error {
			if st, _ := s.GroupStatus(2); st.Role != raft.RoleLeader {
				return server.ErrNotLeader
			}
			var all sync.WaitGroup
			for k := range 1500 {
				all.Go(func() {
					_, err := s.Propose(ctx, 2, make([]byte, 100))
					if err == nil {
						_, err = c.members[k%3].server.Query(ctx, 2, nil)
					}
					if err != nil {
						t.Error(err)
					}
				})
			}
			all.Wait()
			c.written[2] += 1500
			return nil
		})
		time.Sleep(10 * time.Second)
		synctest.Wait()
		for _, m := range c.members {
			require.Zero(t, m.server.Status().TailBytes, "server %d", m.id)
			bytes, largest := server.MemoryOfGroup(m.server, 2)
			t.Logf("server %d: %d bytes, and %d before the burst", m.id, bytes, before[m.id])
			require.Less(t, bytes, before[m.id]+2<<10, "server %d: %v", m.id, largest)
			require.Less(t, bytes, 29<<10, "server %d: %v", m.id, largest)
		}
		c.write(2, 1, 100)
		c.requireNothingLost()
	})
}
