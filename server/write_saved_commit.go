package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/raft"
)

const (
	// savedPollInterval is how often awaitSaved checks the progress of the log.
	savedPollInterval = 20 * time.Millisecond
	// savedWaitMax is how long a backup waits in awaitSaved.
	savedWaitMax = time.Minute
)

// SavedCommit returns the last index up to which Options.Log holds only committed entries. Code outside the replica's
// turns must not read the log beyond it.
//
// The commit index is not such a bound. A follower executes committed entries from memory before it has saved them.
// Until that save ends, a former leader's log still holds its discarded entries at the same indexes. They continue the
// chain hash correctly, so no later check can detect them.
func (r *replica) SavedCommit() raft.Index {
	return min(r.commit, max(r.tail.SavedEnd, 1)-1)
}

// awaitSaved waits until SavedCommit has reached index, which must be committed.
func (s *Server) awaitSaved(g *group, index raft.Index, timeout time.Duration) error {
	for deadline := s.clock.Now() + timeout; g.replica.logState().savedCommit < index; {
		if s.clock.Now() >= deadline {
			return fmt.Errorf("entry %d is committed, but this server has not saved it within %v: check its disk", index, timeout)
		}
		if !g.sleep(savedPollInterval) {
			return g.stopCause()
		}
	}
	return nil
}
