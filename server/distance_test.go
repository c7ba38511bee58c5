package server_test

import (
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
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
