package apply

import (
	"sync"

	"github.com/oarlock/oarlock/internal/wire"
)

// sessionTokens holds a token for each session whose id is a log index, as in a group that is not finalized. The token
// distinguishes sessions that got the same id in different histories of the group. Such a group cannot store tokens, so
// only a server that has executed a session's first entry knows its token. No result of an entry depends on a token.
type sessionTokens struct {
	mu   sync.Mutex
	byID map[uint64]uint64
}

// add derives a token from the cluster time of the session's first entry, whose nanoseconds are as good as random.
func (t *sessionTokens) add(id uint64, time int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.byID == nil {
		t.byID = make(map[uint64]uint64)
	}
	t.byID[id] = uint64(time)%wire.SessionIDMin + 1
}

func (t *sessionTokens) remove(id uint64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.byID, id)
}

func (t *sessionTokens) clear() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byID = nil
}

// SessionToken returns the token of an open session. It returns 0 if the session has a random id and needs no token, or
// if it came from a snapshot or from a durable machine's records. It is safe for concurrent use.
func (a *Applier) SessionToken(id uint64) uint64 {
	t := &a.sessions.tokens
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.byID[id]
}
