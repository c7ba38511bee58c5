package server

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

var _ transport.GoneHandler = peerHandler{}

// PeerGone implements transport.GoneHandler.
func (s peerHandler) PeerGone(peer raft.ServerID, store raft.StoreID) {
	for _, g := range s.sortedGroups() {
		if g.replica.options.electsEarly() {
			g.inbox.addGone(raft.Member{ID: peer, Store: store})
			g.wake()
		}
	}
}

// electsEarly applies the default of EarlyElections. Whoever has raised the election timeout wants a leader to outlast a
// short loss of its connections.
func (g *GroupOptions) electsEarly() bool {
	if g.EarlyElections != nil {
		return *g.EarlyElections
	}
	return g.ElectionTimeoutMin <= electionTimeoutMinDefault
}

func (b *inbox) addGone(peer raft.Member) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed == nil && !slices.Contains(b.pending.Gone, peer) {
		b.pending.Gone = append(b.pending.Gone, peer)
	}
}
