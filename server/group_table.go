package server

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// groupTable holds the open groups of a server. Finding, adding and removing one takes the same time however many are
// open. Its methods may be called from any goroutine.
type groupTable struct {
	byID    groupMap
	first   atomic.Pointer[group]
	open    atomic.Int64
	running atomic.Int64 // the open groups whose replicas have not stopped
	leaving atomic.Int64 // the open groups that CloseGroup is closing

	mu    sync.Mutex
	order []*group // the groups sorted by id; nil if it must be rebuilt
}

// get returns an open group, or nil.
func (t *groupTable) get(id raft.GroupID) *group {
	if g := t.first.Load(); g != nil && g.id == id { // fast path: most servers have only one group, which needs no map lookup
		return g
	}
	return t.byID.Load(id)
}

// add inserts a group whose id is not in the table yet. Call it before the group's first turn.
func (t *groupTable) add(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.running.Add(1)
	t.open.Add(1)
	t.byID.Store(g.id, g)
	t.first.CompareAndSwap(nil, g)
	t.order = nil
}

// beginRemoval marks a group whose replica is about to be stopped by CloseGroup.
func (t *groupTable) beginRemoval(g *group) {
	t.leaving.Add(1)
	g.leaving.Store(true)
}

// remove takes out a group that was passed to beginRemoval, and has stopped.
func (t *groupTable) remove(g *group) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.byID.Delete(g.id)
	t.first.CompareAndSwap(g, nil)
	t.open.Add(-1)
	t.leaving.Add(-1)
	t.order = nil
}

// hasOnlyStopped reports whether all replicas have stopped, at least one of them for a reason other than CloseGroup.
func (t *groupTable) hasOnlyStopped() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.running.Load() == 0 && t.open.Load() > t.leaving.Load()
}

// sorted returns the open groups, sorted by id. Callers share the slice, and must not change it.
func (t *groupTable) sorted() []*group {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.order == nil {
		t.order = make([]*group, 0, t.open.Load())
		t.order = t.byID.AppendTo(t.order)
		slices.SortFunc(t.order, func(a, b *group) int { return cmp.Compare(a.id, b.id) })
	}
	return t.order
}

// groupMap is a concurrent map of groups. Every message needs a lookup, and this map causes fewer CPU cache misses than a
// sync.Map.
type groupMap [32]struct {
	mu     sync.RWMutex
	groups map[raft.GroupID]*group
	_      [32]byte // padding, so that each array element has its own cache line
}

// Load returns a group, or nil.
func (m *groupMap) Load(id raft.GroupID) *group {
	part := &m[id%raft.GroupID(len(m))]
	part.mu.RLock()
	defer part.mu.RUnlock()
	return part.groups[id]
}

// Store sets a group, or removes it if g is nil.
func (m *groupMap) Store(id raft.GroupID, g *group) {
	part := &m[id%raft.GroupID(len(m))]
	part.mu.Lock()
	defer part.mu.Unlock()
	if part.groups == nil {
		part.groups = make(map[raft.GroupID]*group)
	}
	part.groups[id] = g
	if g == nil {
		delete(part.groups, id)
	}
}

// Delete removes a group.
func (m *groupMap) Delete(id raft.GroupID) { m.Store(id, nil) }

// AppendTo appends all groups, in any order.
func (m *groupMap) AppendTo(all []*group) []*group {
	for i := range m {
		m[i].mu.RLock()
		all = slices.AppendSeq(all, maps.Values(m[i].groups))
		m[i].mu.RUnlock()
	}
	return all
}

func (s *Server) group(id raft.GroupID) *group { return s.groups.get(id) }

// sortedGroups returns the open groups, sorted by id. The caller must not change the slice.
func (s *Server) sortedGroups() []*group { return s.groups.sorted() }

// groupsFrom is like sortedGroups, but leaves out the groups with an id below first.
func (s *Server) groupsFrom(first raft.GroupID) []*group {
	all := s.sortedGroups()
	at, _ := slices.BinarySearchFunc(all, first, func(g *group, id raft.GroupID) int { return cmp.Compare(g.id, id) })
	return all[at:]
}

// setPeers records a group's new peers. The transport is updated in the background, because a turn must not wait for
// the network.
func (s *Server) setPeers(g *group, members []raft.Member) {
	s.peersMu.Lock()
	defer s.peersMu.Unlock()
	if s.peerUses == nil {
		s.peerUses = make(map[raft.Member]int)
	}
	changed := false
	for _, m := range members {
		s.peerUses[m]++
		changed = changed || s.peerUses[m] == 1
	}
	for _, m := range g.peers {
		s.peerUses[m]--
		if s.peerUses[m] == 0 {
			delete(s.peerUses, m)
			changed = true
		}
	}
	g.peers = members
	if changed {
		s.publishMemberIDs()
		s.pool.run(s.updateTransportPeers)
	}
}

// updateTransportPeers passes the peers of all groups to the transport, with every address that any group has for them.
func (s *Server) updateTransportPeers() {
	s.peersMu.Lock()
	defer s.peersMu.Unlock()
	peers := slices.SortedFunc(maps.Keys(s.peerUses), func(a, b raft.Member) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), bytes.Compare(a.Store[:], b.Store[:]), cmp.Compare(a.Address, b.Address))
	})
	peers = slices.DeleteFunc(peers, func(m raft.Member) bool {
		mayBeOwnStore := m.Store.IsZero() || m.Store == s.shared.Identity().Store
		return m.ID == s.shared.Identity().Server && mayBeOwnStore
	})
	if !slices.Equal(peers, s.peers) {
		s.peers = peers
		s.shared.Profiles.SetMembers(slices.Clone(peers))
		s.options.Transport.SetPeers(peers)
	}
}

// largeTails lists the groups whose cached log entries (tails) exceeded their share of the cache after their latest turn,
// oldest first.
type largeTails struct {
	mu     sync.Mutex
	groups []*group
}

// noteTail adds g to s.largeTails if its cached log entries exceed its share of the cache. It is safe for concurrent use.
func (s *Server) noteTail(g *group) {
	if g.replica.TailBytes() > s.shared.TailBudget.BytesPerReplica() && !g.tailListed.Load() && !g.tailListed.Swap(true) {
		s.largeTails.mu.Lock()
		defer s.largeTails.mu.Unlock()
		s.largeTails.groups = append(s.largeTails.groups, g)
	}
}

// noteSmallerShares looks for groups that now cache too many log entries, because a newly opened group has reduced each group's
// share of the cache. It scans only when the number of groups is a power of two, to keep the cost per group constant.
func (s *Server) noteSmallerShares() {
	if n := s.groups.open.Load(); n&(n-1) == 0 {
		for _, g := range s.sortedGroups() {
			s.noteTail(g)
		}
	}
}

// trimTails asks groups that exceed their share of the log cache to evict blocks. It wakes just enough groups to bring
// the cache within its limit.
func (s *Server) trimTails(except *group) {
	budget, l := &s.shared.TailBudget, &s.largeTails
	excess, share := budget.Bytes.Load()-budget.Max, budget.BytesPerReplica()
	l.mu.Lock()
	defer l.mu.Unlock()
	for excess > 0 && len(l.groups) > 0 {
		g := l.groups[0]
		l.groups[0], l.groups = nil, l.groups[1:]
		g.tailListed.Store(false)
		if over := g.replica.TailBytes() - share; over > 0 && g != except {
			excess -= over
			if !g.trimRequested.Swap(true) {
				g.wake()
			}
		}
	}
}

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

// wakeGroup makes an open group run a turn, even without input.
func (s *Server) wakeGroup(id raft.GroupID) {
	if g := s.group(id); g != nil {
		g.requestTurn()
	}
}
