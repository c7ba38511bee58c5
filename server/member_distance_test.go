package server_test

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// The time is virtual, so only the network's delay counts.
func TestReadAtADistanceTakesAboutOneRoundTrip(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const roundTrip = 10 * time.Millisecond
		c := newCluster(t, 3)
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: roundTrip / 2, DelayMax: roundTrip / 2}))
		leader := c.start().leader().server
		require.NoError(t, leader.Barrier(t.Context(), raft.DefaultGroup))
		var readers sync.WaitGroup
		for reader := range uint64(16) {
			readers.Go(func() {
				random := rand.New(rand.NewPCG(reader, 0))
				for range 10 {
					time.Sleep(time.Duration(random.Int64N(int64(roundTrip))))
					began := time.Now()
					assert.NoError(t, leader.Barrier(t.Context(), raft.DefaultGroup))
					assert.GreaterOrEqual(t, time.Since(began), roundTrip, "the round must start after the read")
					assert.Less(t, time.Since(began), roundTrip*9/8)
				}
			})
		}
		readers.Wait()
	})
}

// slowLog takes a fixed time for each save.
type slowLog struct {
	persistentlog.PersistentLog
	sync time.Duration
}

func (l slowLog) Save(updates []persistentlog.Update) error {
	time.Sleep(l.sync)
	return l.PersistentLog.Save(updates)
}

// A write needs a round trip and a follower's sync. It can also wait for one save on the leader and one on the follower.
// Waiting for a larger batch (design/server.md#batching) must add nothing to that.
func TestWritesAtADistanceOrWithASlowSyncWaitForAtMostTwoSaves(t *testing.T) {
	slowtest.Mark(t)
	const us = time.Microsecond
	for _, slow := range []struct{ delay, sync time.Duration }{{5000 * us, 100 * us}, {250 * us, 100 * us}, {10 * us, 2000 * us}, {250 * us, 2000 * us}, {5000 * us, 2000 * us}} {
		for _, callers := range []int{1, 16, 256} {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, func(c *cluster) {
					plain := c.options
					c.options = func(o *server.Options) { plain(o); o.Log = slowLog{o.Log, slow.sync} }
				})
				require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: slow.delay, DelayMax: slow.delay}))
				c.start().propose("first")
				leader, began := c.leader().server, time.Now()
				const writes = 20
				var writers sync.WaitGroup
				for range callers {
					writers.Go(func() {
						for range writes {
							_, err := leader.Propose(t.Context(), raft.DefaultGroup, []byte("x"))
							assert.NoError(t, err)
						}
					})
				}
				writers.Wait()
				require.LessOrEqual(t, time.Since(began)/writes, 2*slow.delay+3*slow.sync, "%+v, %d callers", slow, callers)
			})
		}
	}
}
