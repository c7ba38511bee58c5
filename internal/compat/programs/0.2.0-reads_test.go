package programs

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// jobs has commands that take as long as they say, and counts them.
var jobs = oarlock.NewModel(map[string]int{}, func(done map[string]int, _ oarlock.Entry, length time.Duration) (int, error) {
	time.Sleep(length)
	done["jobs"]++
	return done["jobs"], nil
})

// A follower could refuse reads while its state machine works through a backlog.
func TestReadsWaitForABusyStateMachine(t *testing.T) {
	ctx := begin(t)
	nodes, all := cluster(t, 3, func() oarlock.StateMachine { return jobs.New() })
	readAtLeast := func(n *oarlock.Node, want int) {
		assert.NoError(t, jobs.Read(ctx, n, func(done map[string]int) { assert.GreaterOrEqual(t, done["jobs"], want) }))
	}
	var callers sync.WaitGroup
	for i := range 90 {
		callers.Go(func() {
			done, err := jobs.Propose(ctx, nodes[0], 25*time.Millisecond)
			assert.NoError(t, err)
			readAtLeast(nodes[i%3], done)
		})
	}
	callers.Wait()

	require.NoError(t, nodes[2].Close())
	done, err := jobs.Propose(ctx, nodes[0], 1500*time.Millisecond)
	require.NoError(t, err)
	all[2].Machine = jobs.New()
	readAtLeast(running(t)(oarlock.Start(all[2])), done)
}
