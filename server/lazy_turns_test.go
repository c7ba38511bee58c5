package server_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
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

// Bursts over many groups queue their turns, so inputs wait and memory is prefetched. The pauses
// between the bursts let some groups go quiet.
func TestRandomBurstsOverManyGroupsMissNoTurnAndLoseNothing(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3+2*random.IntN(2), 8+random.IntN(12), server.GroupOptions{})
		c.wrap = func(_ *member, o *server.Options) { o.Workers = 1 + random.IntN(2) }
		c.startAll()
		time.Sleep(3 * time.Second)
		for range 6 {
			leaders := make([]*server.Server, c.groups)
			for k := range leaders {
				c.atLeader(func(ctx context.Context, s *server.Server) error {
					leaders[k] = s
					_, err := s.Propose(ctx, raft.GroupID(k+1), nil)
					return err
				})
				c.written[raft.GroupID(k+1)]++
			}
			time.Sleep(time.Duration(random.IntN(3000)) * time.Millisecond)
			began := time.Now()
			var all sync.WaitGroup
			for range 2 * c.groups {
				k, commands, readEvery, size := random.IntN(c.groups), random.IntN(12), 1+random.IntN(12), 1<<random.IntN(12)
				c.written[raft.GroupID(k+1)] += commands
				all.Go(func() {
					for n := range commands {
						_, err := leaders[k].Propose(t.Context(), raft.GroupID(k+1), make([]byte, size))
						if err == nil && (n+1)%readEvery == 0 {
							_, err = leaders[k].Query(t.Context(), raft.GroupID(k+1), nil)
						}
						if err != nil {
							t.Error(err)
						}
					}
				})
			}
			all.Wait()
			require.Zero(t, time.Since(began), "a call has waited for a timer")
			k := random.IntN(c.groups)
			require.NoError(t, leaders[k].TransferLeadership(t.Context(), raft.GroupID(k+1), 0))
		}
		c.requireNothingLost()
	})
}
