package clientcore

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// The caller reads the shard maps from the catalog, and reports their routes to the multiplexer.

// SetShard records that a group is a shard on the given servers, with the preferred leader first.
func (m *Multiplexer) SetShard(id raft.GroupID, servers []raft.ServerID) {
	m.shards[id] = servers
	if g := m.groups[id]; g != nil {
		g.setServers(servers)
	}
}

// EndShard forgets a shard's group, and fails its calls with why. If successor is not 0, that group takes over the calls
// that cannot have had an effect.
func (m *Multiplexer) EndShard(id, successor raft.GroupID, why error) {
	delete(m.shards, id)
	g := m.groups[id]
	if g == nil {
		return
	}
	var next *GroupCore
	if successor != 0 {
		next = m.Group(successor)
	}
	g.end(why, next)
	delete(m.groups, id)
}

// EndedGroup returns a group whose calls all fail with why. The multiplexer does not remember it.
func (m *Multiplexer) EndedGroup(id raft.GroupID, why error) *GroupCore {
	return &GroupCore{mux: m, id: id, ended: why}
}

// BackoffMax returns the longest delay between retries. It is safe for concurrent use.
func (m *Multiplexer) BackoffMax() time.Duration { return m.options.BackoffMax }

// ID returns the group's id.
func (g *GroupCore) ID() raft.GroupID { return g.id }

// IsShard reports whether the group appears in a shard map that the client has loaded.
func (g *GroupCore) IsShard() bool {
	_, ok := g.mux.shards[g.id]
	return ok
}

// Servers returns the shard's servers according to the shard map, or nil if they are unknown.
func (g *GroupCore) Servers() []raft.ServerID { return g.servers }

// Ended returns the reason why no call can succeed any more, or nil.
func (g *GroupCore) Ended() error { return g.ended }

// BeginLookUp returns the number of the last call that had started before all servers refused the group. Pass it to
// EndLookUp.
func (g *GroupCore) BeginLookUp() (lastCall uint64) { return g.missingFor }

// EndLookUp reports the outcome of a lookup for a group that is not a shard. If isMissing is true, the unsent calls up to
// lastCall fail with the servers' refusal. Otherwise they continue.
func (g *GroupCore) EndLookUp(lastCall uint64, isMissing bool) {
	if isMissing && g.missing != nil && g.ended == nil {
		g.touch().failUnsentCalls(g.mux.now, lastCall, g.missing)
	}
	g.missing = nil
}
