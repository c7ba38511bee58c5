package servertest_test

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// Every other run begins at level 0, and rises to the highest level under load.
func TestClientWithFullCachesHasEachCommandExecutedOnce(t *testing.T) {
	slowtest.Mark(t)
	first := testcluster.Seed(t)
	for seed := first; seed < first+6; seed++ {
		bubble.Test(t, func(t *testing.T) {
			random := rand.New(rand.NewPCG(seed, 0))
			limit := 1 + random.Uint32N(12)
			var keepsLevel atomic.Bool
			keepsLevel.Store(seed%2 == 0)
			c := startLocalCluster(t, seed, func(_ raft.ServerID, o *server.Options) {
				o.Group.Limits.SessionResultBytes, o.Group.InternalKeepsLevel = limit, keepsLevel.Load()
			})
			require.NoError(t, c.Settle(t.Context()))
			want := map[string]int{}
			var callers sync.WaitGroup
			for round := range 6 {
				for caller := range 60 {
					name, delay := fmt.Sprint(round, "/", caller), time.Duration(random.IntN(20))*time.Millisecond
					want[name] = 1
					callers.Go(func() {
						time.Sleep(delay)
						result, err := c.client.Propose(t.Context(), []byte(name))
						assert.NoError(t, err, "seed %d: %s", seed, name)
						assert.Equal(t, "1", string(result), "seed %d: %s", seed, name)
					})
				}
				if round == 1 && keepsLevel.Swap(false) {
					for _, id := range c.IDs() {
						require.NoError(t, c.Crash(id))
						require.NoError(t, c.Start(id))
					}
				}
				c.injectFault(t, random)
			}
			callers.Wait()
			for c.Server(1).Status().Groups[0].Upgrade.Level < wire.LevelMax { // The faults may have postponed the rise.
				time.Sleep(time.Second)
			}
			require.NoError(t, c.Settle(t.Context()))
			for _, id := range c.IDs() {
				require.Equal(t, want, c.Machine(id).(*awaitingMachine).counts, "seed %d", seed)
			}
		})
	}
}
