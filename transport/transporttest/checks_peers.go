package transporttest

import (
	"context"
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// heartbeatToStore returns a heartbeat that is addressed to b's store.
func heartbeatToStore(a, b *server, round raft.Round) raft.Message {
	m := heartbeat(a, b, round)
	m.ToStore = b.local.Store
	return m
}

// connectToStore sends heartbeats that are addressed to b's store until one arrives.
func connectToStore(a, b *server) error {
	b.clearRecords()
	return retryUntil(fmt.Sprintf("a heartbeat from server %d to reach server %d, store %s", a.local.Server, b.local.Server, b.local.Store),
		func() { a.Send([]raft.Message{heartbeatToStore(a, b, 1)}) },
		func() bool { return b.count(raft.MessageHeartbeatRequest) > 0 })
}

// checkSharedID simulates the replacement of a store, during which two servers have the same id.
func checkSharedID(c *fixture) error {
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
	c.setAllPeers()
	for _, way := range [][2]*server{{a, old}, {a, fresh}, {old, a}, {fresh, a}, {old, fresh}, {fresh, old}} {
		if err := connectToStore(way[0], way[1]); err != nil {
			return err
		}
		if m := way[1].received(raft.MessageHeartbeatRequest)[0]; m.FromStore != way[0].local.Store {
			return fmt.Errorf("a message from store %s was attributed to store %s", way[0].local.Store, m.FromStore)
		}
	}
	old.clearRecords()
	fresh.clearRecords()
	err = retryUntil("messages to reach both stores", func() { a.Send([]raft.Message{heartbeatToStore(a, old, 10), heartbeatToStore(a, fresh, 20)}) }, func() bool {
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
		s.onChunk(snapshotBytes(s.local.Store[:]).serve)
	}
	for _, s := range []*server{old, fresh} {
		chunk, err := fetch(context.Background(), a, s, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 100})
		if err != nil || string(chunk.Bytes) != string(s.local.Store[:]) {
			return fmt.Errorf("fetching a chunk from store %s returned %x, %v; want that store's id", s.local.Store, chunk.Bytes, err) //nolint:errorlint // err is the observed value, not a cause
		}
	}
	if peers := a.Status().Peers; len(peers) != 2 || peers[0].Store != old.local.Store || peers[1].Store != fresh.local.Store {
		return fmt.Errorf("status lists the wrong peers: %+v", peers)
	}
	return checkSharedIDAfterClose(a, old, fresh)
}

// checkSharedIDAfterClose closes one of two servers with the same id, and checks that the other is unaffected.
func checkSharedIDAfterClose(a, old, fresh *server) error {
	a.clearRecords()
	err := retryUntil("the report that a message for server 2 without a store is undeliverable, because two stores have this id",
		func() { a.Send([]raft.Message{heartbeat(a, old, 1)}) }, func() bool { return a.unreachableCount(2) > 0 })
	if err != nil {
		return err
	}
	if err := old.Close(); err != nil {
		return err
	}
	a.clearRecords()
	err = retryUntil("the report that the closed server is unreachable", func() { a.Send([]raft.Message{heartbeatToStore(a, old, 1)}) },
		func() bool { return a.unreachableStoreCount(old) > 0 })
	if err != nil {
		return err
	}
	if n := a.unreachableStoreCount(fresh); n > 0 {
		return fmt.Errorf("a running store was reported unreachable after a different store with the same server id was closed")
	}
	a.SetPeers([]raft.Member{fresh.member})
	fresh.clearRecords()
	return retryUntil("a message for the only server with this id", func() { a.Send([]raft.Message{heartbeat(a, fresh, 1)}) },
		func() bool { return fresh.count(raft.MessageHeartbeatRequest) > 0 })
}

// checkReplyToUnlistedServer checks that a server with an empty peer list can reply to a server that connects to it.
func checkReplyToUnlistedServer(c *fixture) error {
	a, err := c.open(1)
	if err != nil {
		return err
	}
	b, err := c.open(2)
	if err != nil {
		return err
	}
	a.SetPeers([]raft.Member{b.member})
	if err := connectToStore(a, b); err != nil {
		return err
	}
	if err := connectToStore(b, a); err != nil {
		return fmt.Errorf("a server with an empty peer list failed to reply: %w", err)
	}
	a.onChunk(snapshotBytes("bytes").serve)
	chunk, err := fetch(context.Background(), b, a, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 100})
	if err != nil || string(chunk.Bytes) != "bytes" {
		return fmt.Errorf("a server without peers failed to fetch a chunk: got %q, %v", chunk.Bytes, err) //nolint:errorlint // err is the observed value, not a cause
	}
	b.SetPeers([]raft.Member{a.member})
	if err := errors.Join(connectToStore(b, a), connectToStore(a, b)); err != nil {
		return fmt.Errorf("after the connected server was added as a peer: %w", err)
	}
	b.SetPeers(nil)
	if err := errors.Join(connectToStore(a, b), connectToStore(b, a)); err != nil {
		return fmt.Errorf("after the connected server was removed from the peer list: %w", err)
	}
	a.SetPeers(nil)
	if err := retryUntil("a disconnected non-peer server to disappear from Status", doNothing, func() bool { return len(b.Status().Peers) == 0 }); err != nil {
		return err
	}
	b.clearRecords()
	err = retryUntil("the report that a disconnected server is unreachable", func() { b.Send([]raft.Message{heartbeatToStore(b, a, 1)}) },
		func() bool { return b.unreachableStoreCount(a) > 0 })
	if err != nil {
		return err
	}
	a.clearRecords()
	for range 20 {
		b.Send([]raft.Message{heartbeatToStore(b, a, 33)})
	}
	if err := waitForOneDelivery(c, b); err != nil {
		return err
	}
	for _, m := range a.received(raft.MessageHeartbeatRequest) {
		if m.Round == 33 {
			return fmt.Errorf("a message was sent to a disconnected server that is not a peer")
		}
	}
	return nil
}

// waitForOneDelivery sends a message from b to a new third server, so that earlier messages from b have had time to
// arrive.
func waitForOneDelivery(c *fixture, b *server) error {
	third, err := c.open(3)
	if err != nil {
		return err
	}
	b.SetPeers([]raft.Member{third.member})
	return connectToStore(b, third)
}

// checkMovedPeer restarts a server at a new address. The server must be reachable if the peer list has both addresses.
// It must also get replies if the peer list has only the old one.
func checkMovedPeer(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	if err := errors.Join(connectToStore(a, b), connectToStore(b, a)); err != nil {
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
	if err := connectToStore(a, moved); err != nil {
		return fmt.Errorf("cannot reach a moved peer when SetPeers lists its old address before its new one: %w", err)
	}
	if peers := a.Status().Peers; len(peers) != 1 || !peers[0].Connected {
		return fmt.Errorf("status lists the wrong peers: %+v", peers)
	}
	a.SetPeers([]raft.Member{moved.member, b.member})
	if err := connectToStore(a, moved); err != nil {
		return fmt.Errorf("cannot reach a moved peer when SetPeers lists its new address before its old one: %w", err)
	}
	a.SetPeers([]raft.Member{moved.member})
	if err := connectToStore(a, moved); err != nil {
		return fmt.Errorf("cannot reach a moved peer when SetPeers lists only its new address: %w", err)
	}
	moved.SetPeers([]raft.Member{a.member})
	a.SetPeers([]raft.Member{b.member})
	if err := errors.Join(connectToStore(moved, a), connectToStore(a, moved)); err != nil {
		return fmt.Errorf("cannot exchange messages between a moved server and a peer that knows only the old address: %w", err)
	}
	return nil
}
