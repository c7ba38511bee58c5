package server

import (
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/bubble"
)

func TestNoFunctionOfThePoolWaitsForOneThatBlocks(t *testing.T) {
	for seed := range uint64(20) {
		bubble.Test(t, func(t *testing.T) {
			var pool workerPool
			var begun atomic.Int64
			random, release, want := rand.New(rand.NewPCG(seed, 0)), make(chan struct{}), int64(0)
			for range 20 {
				for range random.IntN(40) {
					want++
					blocks, nested := random.IntN(4) == 0, random.IntN(4) == 0
					f := func() {
						begun.Add(1)
						if blocks {
							<-release
						}
					}
					if nested {
						pool.run(func() { pool.run(f) })
					} else {
						pool.run(f)
					}
				}
				synctest.Wait()
				require.Equal(t, want, begun.Load(), "seed %d", seed)
			}
			pool.close()
			close(release)
			pool.done.Wait()
		})
	}
}
