package apply

import (
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// From level 4, a full cache of results does not affect execution, because two correct builds may have results of different
// sizes. The leader keeps further commands out of the log instead (design/clients.md#full-caches).

// fullCaches lists the sessions whose cached results have reached their limit. The list is not replicated. It is safe for
// concurrent use.
type fullCaches struct {
	exist     atomic.Bool // spares the ordinary path the lock
	mu        sync.Mutex
	bySession map[uint64]fullCache
}

type fullCache struct {
	floorMax uint64 // the highest floor that leaves the cache full
	newest   uint64 // the highest sequence number that has a result; at least floorMax
}

func (f *fullCaches) put(session uint64, cache fullCache) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.bySession == nil {
		f.bySession = map[uint64]fullCache{}
	}
	f.bySession[session] = cache
	f.exist.Store(true)
}

func (f *fullCaches) remove(session uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.bySession, session)
	f.exist.Store(len(f.bySession) > 0)
}

func (f *fullCaches) find(session uint64) (cache fullCache, isFull bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	cache, isFull = f.bySession[session]
	return cache, isFull
}

func (f *fullCaches) clear() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.bySession = nil
	f.exist.Store(false)
}

// HasFullCaches reports whether FullCacheError may return an error. It is safe for concurrent use.
func (a *Applier) HasFullCaches() bool {
	return a.sessions.full.exist.Load() && a.level() >= wire.LevelSeals
}

// FullCacheError returns why a command must not enter the log yet, or nil. It is safe for concurrent use.
func (a *Applier) FullCacheError(c wire.Command) error {
	cache, isFull := a.sessions.full.find(c.Session)
	releasesEnough := c.Floor > cache.floorMax
	// This includes each retry of an executed command. It also includes the command at the floor, without which the client
	// could never release a result.
	precedesResult := c.Sequence <= cache.newest
	if !isFull || releasesEnough || precedesResult || a.level() < wire.LevelSeals {
		return nil
	}
	// After wire.ErrSequence, a client would send the command under a new number, although another attempt may be in the log.
	return fmt.Errorf("%w: the cached results of session %d have reached limits.session_result_bytes: send the command again "+
		"when the floor (lowest pending sequence number) is above %d", wire.ErrBusy, c.Session, cache.floorMax)
}

func (t *sessionTable) isFull(s *session) bool {
	return s.bytes >= int(t.limits.SessionResultBytes) && len(s.results.all) > 0
}

// skipLimit returns the size of cached results at which a session skips commands.
func (t *sessionTable) skipLimit() int {
	if t.ignoresSizes {
		return math.MaxInt
	}
	return int(t.limits.SessionResultBytes)
}

// noteCacheSize follows every change of a session's cached results. It is small enough to be inlined.
func (t *sessionTable) noteCacheSize(s *session) {
	if s.isListedAsFull || s.bytes >= int(t.limits.SessionResultBytes) {
		t.updateFullCaches(s)
	}
}

func (t *sessionTable) updateFullCaches(s *session) {
	s.isListedAsFull = t.isFull(s) && !s.ended
	if !s.isListedAsFull {
		t.full.remove(s.ID)
		return
	}
	all := s.results.all
	k := len(all) - 1
	for bytes := len(all[k].Result); bytes < int(t.limits.SessionResultBytes); bytes += len(all[k].Result) {
		k--
	}
	t.full.put(s.ID, fullCache{floorMax: all[k].Sequence, newest: all[len(all)-1].Sequence})
}

// keepRefusals precedes the rise to level 4. A full session may have refused the numbers below its first result, and their
// commands may since have got new numbers. A delayed attempt would then execute such a command twice, so the refusals become
// cached results.
func (t *sessionTable) keepRefusals(rise raft.Index) {
	for s := t.oldest; s != nil; s = s.next {
		if !t.isFull(s) {
			continue
		}
		firstResult := s.results.all[0].Sequence
		for sequence := s.Floor; sequence < firstResult; sequence++ {
			t.storeResult(s, sequence, rise, nil, wire.ErrSequence)
		}
	}
}
