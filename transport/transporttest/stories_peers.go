package transporttest

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// meant is a heartbeat that names the store of its receiver.
func meant(a, b *server, round raft.Round) raft.Message {
	m := heartbeat(a, b, round)
	m.ToStore = b.local.Store
	return m
}

// reach sends heartbeats that name a store until one arrives.
func reach(a, b *server) error {
	b.forget()
	return until(fmt.Sprintf("a heartbeat from server %d to reach server %d, store %s", a.local.Server, b.local.Server, b.local.Store),
		func() { a.Send([]raft.Message{meant(a, b, 1)}) },
		func() bool { return b.count(raft.MessageHeartbeatRequest) > 0 })
}

// sharedID has one server take another's place: both have its id.
func sharedID(c *script) error {
	a, err := c.open(1)
	if err != nil {
		return err
	}
	old, err := c.open(2)
	if err != nil {
		return err
	}
	fresh, err := c.openStore(2, raft.StoreID{0: 0x51, 15: 2})
	if err != nil {
		return err
	}
	c.introduce()
	for _, way := range [][2]*server{{a, old}, {a, fresh}, {old, a}, {fresh, a}, {old, fresh}, {fresh, old}} {
		if err := reach(way[0], way[1]); err != nil {
			return err
		}
		if m := way[1].received(raft.MessageHeartbeatRequest)[0]; m.FromStore != way[0].local.Store {
			return fmt.Errorf("a message from store %s was attributed to store %s", way[0].local.Store, m.FromStore)
		}
	}
	old.forget()
	fresh.forget()
	err = until("messages to reach both stores", func() { a.Send([]raft.Message{meant(a, old, 10), meant(a, fresh, 20)}) }, func() bool {
		return old.count(raft.MessageHeartbeatRequest) > 3 && fresh.count(raft.MessageHeartbeatRequest) > 3
	})
	if err != nil {
		return err
	}
	for s, round := range map[*server]raft.Round{old: 10, fresh: 20} {
		for _, m := range s.received(raft.MessageHeartbeatRequest) {
			if m.Round != round {
				return fmt.Errorf("store %s received a message for the other store of server 2", s.local.Store)
			}
		}
		s.onChunk(shelf(s.local.Store[:]).serve)
	}
	for _, s := range []*server{old, fresh} {
		chunk, err := fetch(context.Background(), a, s, transport.ChunkRequest{Snapshot: snapshot(), BytesMax: 100})
		if err != nil || string(chunk.Bytes) != string(s.local.Store[:]) {
			return fmt.Errorf("fetching a chunk from store %s returned %x, %v; want that store's id", s.local.Store, chunk.Bytes, err) //nolint:errorlint // a report of what came, not a cause
		}
	}
	if peers := a.Status().Peers; len(peers) != 2 || peers[0].Store != old.local.Store || peers[1].Store != fresh.local.Store {
		return fmt.Errorf("status lists the wrong peers: %+v", peers)
	}
	return oneOfTwoIsGone(a, old, fresh)
}

// oneOfTwoIsGone closes one of two servers with one id.
func oneOfTwoIsGone(a, old, fresh *server) error {
	a.forget()
	err := until("the report that a message for server 2 without a store is undeliverable, because two stores have this id",
		func() { a.Send([]raft.Message{heartbeat(a, old, 1)}) }, func() bool { return a.unreached(2) > 0 })
	if err != nil {
		return err
	}
	if err := old.Close(); err != nil {
		return err
	}
	a.forget()
	err = until("the report that the closed server is unreachable", func() { a.Send([]raft.Message{meant(a, old, 1)}) },
		func() bool { return a.unreachedStore(old) > 0 })
	if err != nil {
		return err
	}
	if n := a.unreachedStore(fresh); n > 0 {
		return fmt.Errorf("a running store was reported unreachable after a different store with the same server id was closed")
	}
	a.SetPeers([]raft.Member{fresh.member})
	fresh.forget()
	return until("a message for the only server with this id", func() { a.Send([]raft.Message{heartbeat(a, fresh, 1)}) },
		func() bool { return fresh.count(raft.MessageHeartbeatRequest) > 0 })
}

// visitorIsAnswered has a server write to one that has no peers.
func visitorIsAnswered(c *script) error {
	a, err := c.open(1)
	if err != nil {
		return err
	}
	b, err := c.open(2)
	if err != nil {
		return err
	}
	a.SetPeers([]raft.Member{b.member})
	if err := reach(a, b); err != nil {
		return err
	}
	if err := reach(b, a); err != nil {
		return fmt.Errorf("a server with an empty peer list failed to reply: %w", err)
	}
	a.onChunk(shelf("bytes").serve)
	chunk, err := fetch(context.Background(), b, a, transport.ChunkRequest{Snapshot: snapshot(), BytesMax: 100})
	if err != nil || string(chunk.Bytes) != "bytes" {
		return fmt.Errorf("a server without peers failed to fetch a chunk: got %q, %v", chunk.Bytes, err) //nolint:errorlint // a report of what came, not a cause
	}
	b.SetPeers([]raft.Member{a.member})
	if err := errors.Join(reach(b, a), reach(a, b)); err != nil {
		return fmt.Errorf("after the connected server was added as a peer: %w", err)
	}
	b.SetPeers(nil)
	if err := errors.Join(reach(a, b), reach(b, a)); err != nil {
		return fmt.Errorf("after the connected server was removed from the peer list: %w", err)
	}
	a.SetPeers(nil)
	if err := until("a disconnected non-peer server to disappear from Status", nothing, func() bool { return len(b.Status().Peers) == 0 }); err != nil {
		return err
	}
	b.forget()
	err = until("the report that a disconnected server is unreachable", func() { b.Send([]raft.Message{meant(b, a, 1)}) },
		func() bool { return b.unreachedStore(a) > 0 })
	if err != nil {
		return err
	}
	a.forget()
	for range 20 {
		b.Send([]raft.Message{meant(b, a, 33)})
	}
	if err := reach2(c, b); err != nil {
		return err
	}
	for _, m := range a.received(raft.MessageHeartbeatRequest) {
		if m.Round == 33 {
			return fmt.Errorf("a message was sent to a disconnected server that is not a peer")
		}
	}
	return nil
}

// reach2 lets as much time pass as a message takes.
func reach2(c *script, b *server) error {
	third, err := c.open(3)
	if err != nil {
		return err
	}
	b.SetPeers([]raft.Member{third.member})
	return reach(b, third)
}

// movedPeer has a server start again at another address, which those that write to it know beside the old one, and those
// that answer it do not.
func movedPeer(c *script) error {
	a, b, err := c.pair()
	if err != nil {
		return err
	}
	if err := errors.Join(reach(a, b), reach(b, a)); err != nil {
		return err
	}
	if err := b.Close(); err != nil {
		return err
	}
	moved, err := c.open(2)
	if err != nil {
		return err
	}
	a.SetPeers([]raft.Member{b.member, moved.member})
	if err := reach(a, moved); err != nil {
		return fmt.Errorf("cannot reach a moved peer when SetPeers lists its old address before its new one: %w", err)
	}
	if peers := a.Status().Peers; len(peers) != 1 || !peers[0].Connected {
		return fmt.Errorf("status lists the wrong peers: %+v", peers)
	}
	a.SetPeers([]raft.Member{moved.member, b.member})
	if err := reach(a, moved); err != nil {
		return fmt.Errorf("cannot reach a moved peer when SetPeers lists its new address before its old one: %w", err)
	}
	a.SetPeers([]raft.Member{moved.member})
	if err := reach(a, moved); err != nil {
		return fmt.Errorf("cannot reach a moved peer when SetPeers lists only its new address: %w", err)
	}
	moved.SetPeers([]raft.Member{a.member})
	a.SetPeers([]raft.Member{b.member})
	if err := errors.Join(reach(moved, a), reach(a, moved)); err != nil {
		return fmt.Errorf("cannot exchange messages between a moved server and a peer that knows only the old address: %w", err)
	}
	return nil
}
