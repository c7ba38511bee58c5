package server_test

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// outcomeCounter counts successful and failed calls.
type outcomeCounter struct {
	mu           sync.Mutex
	done, failed int
	err          error // the latest error
}

func (o *outcomeCounter) Complete(_ []byte, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil {
		o.done++
		return
	}
	o.failed++
	o.err = err
}

// All proposals can arrive in a single turn during a transfer, while the uncommitted bytes are still zero.
func TestParkedProposalsRespectTheUncommittedLimit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const most = 40_000
		c := newCluster(t, 3, withSmallLimits, func(c *cluster) {
			limits := c.options
			c.options = func(o *server.Options) {
				limits(o)
				o.InboxBytesMax, o.InboxServerBytesMax = 1<<20, 1<<20
			}
		}).start()
		leader := c.leader()
		c.propose("first")
		to := c.others(leader)[0]
		c.net.Partition([]raft.ServerID{to.id}, []raft.ServerID{leader.id, c.others(leader)[1].id})
		var wg sync.WaitGroup
		wg.Go(func() {
			if err := leader.server.TransferLeadership(t.Context(), group, to.id); err == nil {
				t.Error("leadership was transferred to a server that is cut off")
			}
		})
		time.Sleep(time.Millisecond)
		var got outcomeCounter
		batch := make([]server.Submission, 200)
		for i := range batch {
			batch[i] = server.Submission{Proposal: server.Proposal{Group: group, Kind: raft.KindCommand, Command: make([]byte, 900)}, Done: &got}
		}
		leader.server.SubmitBatch(batch)
		time.Sleep(time.Millisecond)
		st, _ := leader.server.GroupStatus(group)
		require.Positive(t, st.Uncommitted.Bytes)
		require.LessOrEqual(t, st.Uncommitted.BytesPeak, int64(most))
		wg.Wait()
		time.Sleep(time.Second)
		got.mu.Lock()
		defer got.mu.Unlock()
		require.Positive(t, got.done)
		require.Equal(t, len(batch), got.done+got.failed)
		require.ErrorIs(t, got.err, server.ErrBusy)
	})
}
