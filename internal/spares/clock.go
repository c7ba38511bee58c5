// Package spares decides when a server counts as dead, and which spare takes its vote (design/members.md#spares). It does
// no I/O and reads no clock. Package server moves the votes, and package placement the shards.
package spares

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/raft"
)

// deadTimeoutsMin is the shortest silence that counts as death, in election timeouts. It keeps a very short setting from
// replacing a server on a slow network.
const deadTimeoutsMin = 5

// Clock measures for the leader of one group how long a server has been silent. The zero value is ready to use.
//
// Time counts only while that server is the only silent one, and balancing is not paused. Otherwise the last server to
// return after the outage of a zone would be replaced at once.
// A second silent server stops the count, but does not reset it, or one that often restarts would block every repair.
type Clock struct {
	term    raft.Term
	server  raft.ServerID // 0 if no time is being counted
	counted time.Duration
	at      time.Duration // the time of the last call
}

// Dead returns the server that has been silent for the time after, or 0. Call it regularly with the status of a leader.
// state is nil in a cluster without a catalog.
func (c *Clock) Dead(now, after time.Duration, leader *raft.Status, state *catalog.State) raft.ServerID {
	silent := silentServers(leader, state)
	if c.term != leader.Term || !slices.Contains(silent, c.server) {
		*c = Clock{term: leader.Term, at: now}
		if len(silent) == 1 {
			c.server = silent[0]
		}
		return 0
	}
	passed := now - c.at
	c.at = now
	if len(silent) > 1 || state != nil && state.Paused {
		return 0
	}
	c.counted = min(c.counted+passed, silenceOf(leader, c.server)) // The server may have answered between two calls.
	if c.counted < max(after, deadTimeoutsMin*leader.ElectionTimeoutMax) {
		return 0
	}
	return c.server
}

// silentServers returns the silent servers that hold a vote or a shard. A server that was replaced holds neither, and
// therefore does not block the next repair.
func silentServers(leader *raft.Status, state *catalog.State) (silent []raft.ServerID) {
	for _, p := range leader.Progress {
		if p.Silent >= leader.ElectionTimeoutMax && (leader.Membership.IsVoter(p.ID, p.Store) || isNeeded(state, p.ID)) {
			silent = append(silent, p.ID)
		}
	}
	if state != nil {
		for _, s := range state.Servers {
			if id := s.Store.Server; s.Down && id != leader.ID && isNeeded(state, id) {
				silent = append(silent, id)
			}
		}
	}
	slices.Sort(silent)
	return slices.Compact(silent)
}

// isNeeded reports whether the catalog gives a server a vote or a shard. A replica that it has yet to erase does not count.
func isNeeded(state *catalog.State, id raft.ServerID) bool {
	if state == nil {
		return false
	}
	s := state.Server(id)
	return s != nil && (s.Voter || slices.ContainsFunc(state.Groups, func(r *catalog.Record) bool { return r.Needs(s.Store) }))
}

// silenceOf returns the time since a server last answered the leader, on any of its stores.
func silenceOf(leader *raft.Status, id raft.ServerID) time.Duration {
	silence := raft.Never
	for _, p := range leader.Progress {
		if p.ID == id {
			silence = min(silence, p.Silent)
		}
	}
	return silence
}
