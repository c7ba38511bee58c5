package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// scriptedCluster is a cluster in which only server 1 runs. The test supplies the messages of the other servers, and
// inspects the messages that server 1 sends.
type scriptedCluster struct {
	*cluster
	h *host
}

// startScripted starts server 1 of a bootstrapped group with count voters.
func startScripted(t testing.TB, count int, change func(*Config), prepare func(d *disk)) *scriptedCluster {
	c := newCluster(t, 1)
	c.history.peersScripted = true
	c.addHosts(count, 0, change)
	c.presetBootstrap()
	if prepare != nil {
		prepare(&c.hosts[0].disk)
	}
	for id := ServerID(2); int(id) <= count; id++ {
		c.net.heldLinks[[2]ServerID{1, id}] = true
	}
	c.hosts[0].start()
	return &scriptedCluster{cluster: c, h: c.hosts[0]}
}

// presetBootstrap gives every server a complete bootstrap record that lists all servers as voters.
func (c *cluster) presetBootstrap() {
	m := Membership{}
	for _, h := range c.hosts {
		m.Voters = append(m.Voters, Member{ID: h.id, Store: storeOf(h.id, 1)})
	}
	for _, h := range c.hosts {
		h.disk.bootstrap = Birth{Membership: m, Complete: true}
	}
}

// receive delivers a message from another server to server 1, and ends the turn.
func (p *scriptedCluster) receive(from ServerID, m Message) {
	m.Group, m.From, m.To, m.FromStore = DefaultGroup, from, 1, storeOf(from, 1)
	if m.FromRun == 0 {
		m.FromRun = RunID(from)
	}
	if of := p.h.node.leadership.progressOf(from, storeOf(from, 1)); m.Type == MessageHeartbeatResponse && of != nil && (m.LastIndex == 0 || m.LastTerm == 0) {
		// A correct follower's log reaches at least its match index.
		m.LastIndex, m.LastTerm = max(m.LastIndex, of.match), max(m.LastTerm, of.matchTerm)
	}
	p.h.step(m)
	p.h.endTurn()
}

// becomeLeader makes server 1 the leader of the next term. Its no-op is committed if the answering servers form a
// quorum with it.
func (p *scriptedCluster) becomeLeader(answering ...ServerID) Term {
	p.t.Helper()
	p.h.expireElectionTimer()
	for _, id := range answering {
		p.receive(id, Message{Type: MessagePreVoteResponse, Term: p.h.node.hardState.Term + 1})
	}
	term := p.h.node.hardState.Term
	p.runFor(2 * time.Millisecond) // Wait until the server's own vote is saved.
	for _, id := range answering {
		p.receive(id, Message{Type: MessageVoteResponse, Term: term})
	}
	require.Equal(p.t, RoleLeader, p.h.node.role)
	p.runFor(2 * time.Millisecond)
	for _, id := range answering {
		p.receiveAck(id, p.h.node.terms.last())
	}
	return term
}

// receiveAck delivers a follower's acknowledgement of all entries up to match, for the latest round.
func (p *scriptedCluster) receiveAck(from ServerID, match Index) {
	p.receive(from, Message{
		Type: MessageAppendResponse, Term: p.h.node.hardState.Term, Match: match, LastIndex: match, Round: p.h.node.leadership.round,
	})
}

// takeSentTo returns the messages that server 1 has sent to id since the last call, filtered by types if any are given.
func (p *scriptedCluster) takeSentTo(id ServerID, types ...MessageType) []Message {
	var out, kept []Message
	for _, m := range p.net.heldMessages {
		if m.To != id {
			kept = append(kept, m)
			continue
		}
		for _, t := range types {
			if m.Type == t {
				out = append(out, m)
			}
		}
		if len(types) == 0 {
			out = append(out, m)
		}
	}
	p.net.heldMessages = kept
	return out
}
