package edits

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// BenchmarkWritesDuringARollout measures three servers in memory, of which the first ones have a new build. Server 1 leads.
func BenchmarkWritesDuringARollout(b *testing.B) {
	type counter struct{ Sum int }
	model := oarlock.NewModel(&counter{}, func(c *counter, _ oarlock.Entry, n int) (int, error) {
		c.Sum += n
		return c.Sum, nil
	})
	for _, callersPerCore := range []int{1, 128} {
		for upgraded := range raft.ServerID(3) {
			b.Run(fmt.Sprintf("callers-per-core=%d/upgraded=%d", callersPerCore, upgraded), func(b *testing.B) {
				build := 1
				cluster := servertest.Start(b, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine {
					return buildOf(model.New(), build, 0)
				}})
				_, err := model.Propose(b.Context(), cluster, 1)
				require.NoError(b, err)
				build = 2
				for id := range upgraded {
					require.NoError(b, cluster.Stop(id+1))
					require.NoError(b, cluster.Start(id+1))
					require.NoError(b, cluster.Settle(b.Context()))
				}
				require.NoError(b, cluster.Client().TransferLeadership(b.Context(), 1))
				_, err = cluster.Client().Check(b.Context(), client.CheckNow)
				require.NoError(b, err)
				b.SetParallelism(callersPerCore)
				b.ResetTimer()
				b.RunParallel(func(pb *testing.PB) {
					for pb.Next() {
						if _, err := model.Propose(b.Context(), cluster.Client(), 1); err != nil {
							b.Error(err)
						}
					}
				})
			})
		}
	}
}
