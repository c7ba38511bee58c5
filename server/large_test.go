package server_test

import (
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// sizeRecordingLog records the largest save and the largest block.
type sizeRecordingLog struct {
	persistentlog.PersistentLog
	mu                        sync.Mutex
	largestSave, largestBlock int // the largest sizes so far
	gate                      chan struct{}
}

func (s *sizeRecordingLog) Save(updates []persistentlog.Update) error {
	call := 0
	s.mu.Lock()
	for _, u := range updates {
		for _, b := range u.Blocks {
			call += b.Size()
			s.largestBlock = max(s.largestBlock, b.Size())
		}
	}
	s.largestSave = max(s.largestSave, call)
	gate := s.gate
	s.mu.Unlock()
	if gate != nil && call > 0 {
		<-gate
	}
	return s.PersistentLog.Save(updates)
}

// A log's memory use grows with its largest block and its largest save. So a backlog behind a blocked disk must still
// be saved in small pieces, on the leader and on followers.
func TestBlocksAndSavesStaySmallUnderABacklog(t *testing.T) {
	const size, n, blockBytesMax = 64 << 10, 300, 256<<10 + 64<<10
	inBubble(t, func(t *testing.T) {
		var all []*sizeRecordingLog
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) {
				s := &sizeRecordingLog{PersistentLog: o.Log}
				o.Log, all = s, append(all, s)
			}
		}).start()
		leader := c.leader()
		gate := make(chan struct{})
		for _, s := range all {
			s.mu.Lock()
			s.gate = gate
			s.mu.Unlock()
		}
		answers := make(chan error, n)
		for range n {
			leader.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: make([]byte, size)},
				completion(func(_ []byte, err error) { answers <- err }))
		}
		synctest.Wait()
		close(gate)
		for range n {
			require.NoError(t, <-answers)
		}
		c.awaitSameState()
		for k, s := range all {
			s.mu.Lock()
			require.LessOrEqual(t, s.largestSave, persistentlog.SaveBytesMax, "server %d", k+1)
			require.LessOrEqual(t, s.largestBlock, blockBytesMax, "server %d", k+1)
			require.Greater(t, s.largestSave, persistentlog.SaveBytesMax/2, "server %d: nothing has piled up", k+1)
			s.mu.Unlock()
		}
	})
}
