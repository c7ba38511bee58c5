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
)

// Virtual time advances only if everything is blocked. So a command that needed a heartbeat has missed a turn.
func TestBusyGroupsNeverWaitForAHeartbeat(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 16, server.GroupOptions{}).startAll()
		time.Sleep(3 * time.Second)
		leaders := make(map[raft.GroupID]*server.Server)
		for id := range raft.GroupID(c.groups) {
			c.atLeader(func(ctx context.Context, s *server.Server) error {
				_, err := s.Propose(ctx, id+1, nil)
				leaders[id+1] = s
				return err
			})
			c.written[id+1] = 61
		}
		began := time.Now()
		var all sync.WaitGroup
		for id, s := range leaders {
			for range 2 {
				all.Go(func() {
					for range 30 {
						if _, err := s.Propose(t.Context(), id, nil); err != nil {
							t.Error(err)
						}
					}
				})
			}
		}
		all.Wait()
		synctest.Wait()
		require.Zero(t, time.Since(began))
		for _, m := range c.members {
			for _, st := range m.server.Status().Groups {
				require.Equal(t, st.Commit, st.Applied, "server %d, group %d", m.id, st.Group)
			}
		}
		c.requireNothingLost()
	})
}
