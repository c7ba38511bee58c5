package server

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// busyClock advances between two readings as if other goroutines had used a whole time slice.
type busyClock struct {
	Clock
	readings int
}

func (c *busyClock) Now() time.Duration {
	c.readings++
	return time.Duration(c.readings) * 10 * time.Millisecond
}

func TestJobQueueYieldsOnlyOnceIfTheProcessorsAreBusy(t *testing.T) {
	for _, callers := range []int{2, 16, 100} {
		clock := &busyClock{}
		yieldForProposals(newTestInbox(t), callers, clock)
		require.Equal(t, 2, clock.readings, "one before the yield, and one after it")
	}
}

// newTestInbox returns the inbox of a replica that never gets a turn.
func newTestInbox(t *testing.T) *replica.Inbox {
	log := memlog.New(persistentlog.Identity{Cluster: raft.ClusterID{1}, Server: 1, Store: raft.StoreID{1}})
	shared, err := replica.NewShared(replica.Config{Log: log, Snapshots: blockedSnapshots{}, Transport: instantTransport{}})
	require.NoError(t, err)
	var view replica.View
	require.NoError(t, view.Load(shared, replica.GroupOptions{ID: 1, StateMachine: kv.New()}, time.Hour, nil))
	return view.Inbox
}
