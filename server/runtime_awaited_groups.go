package server

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// openGrace is how long a stored group may stay unopened before clients are told that the server does not have it.
const openGrace = time.Minute

// awaitedGroups are the stored groups that the application has not opened yet in this process run. Clients get a temporary error
// for them. Otherwise, just after all servers have restarted, they would all answer ErrNoGroup, and the client would give up.
type awaitedGroups struct {
	ids   groupSet
	until atomic.Int64 // the end of the openGrace period, in nanoseconds on the server's clock
}

// set adds or removes an awaited group. Either change restarts the openGrace period, because opening thousands of
// groups takes a long time.
func (a *awaitedGroups) set(id raft.GroupID, awaited bool, now time.Duration) {
	if awaited || a.ids.has(id) {
		a.until.Store(int64(now + openGrace))
		a.ids.set(id, awaited)
	}
}

// checkOpened returns a temporary error if the server expects its application to open the group soon.
func (s *Server) checkOpened(id raft.GroupID) error {
	if s.group(id) == nil && s.awaited.ids.has(id) && int64(s.clock.Now()) < s.awaited.until.Load() {
		return fmt.Errorf("%w: server %d has just started, and has not opened group %d yet", ErrNotReady, s.shared.Identity().Server, id)
	}
	return nil
}
