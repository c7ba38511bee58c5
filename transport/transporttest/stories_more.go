package transporttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

func checkRemovedPeerGetsNothing(c *fixture) error {
	a, err := c.open(1)
	if err != nil {
		return err
	}
	b, err := c.open(2)
	if err != nil {
		return err
	}
	third, err := c.open(3)
	if err != nil {
		return err
	}
	// Only a gets a peer list. If the others connected to a, it could reply to them although they are not its peers.
	a.SetPeers(c.members)
	if err := errors.Join(connect(a, b), connect(a, third)); err != nil {
		return err
	}
	a.SetPeers([]raft.Member{third.member})
	err = retryUntil("the report that a former peer is unreachable", func() { a.Send([]raft.Message{heartbeat(a, b, 50)}) },
		func() bool { return a.unreachableCount(2) > 0 })
	if err != nil {
		return err
	}
	b.clearRecords()
	third.clearRecords()
	err = retryUntil("messages to the remaining peer", func() {
		a.Send([]raft.Message{heartbeat(a, b, 99), heartbeat(a, third, 99)})
	}, func() bool { return third.count(raft.MessageHeartbeatRequest) > 5 })
	if err != nil {
		return err
	}
	for _, m := range b.received(raft.MessageHeartbeatRequest) {
		if m.Round == 99 {
			return fmt.Errorf("a message was sent to a server that is no longer a peer")
		}
	}
	if peers := a.Status().Peers; len(peers) != 1 || peers[0].ID != 3 || peers[0].Store != third.local.Store {
		return fmt.Errorf("status lists the wrong peers: %+v", peers)
	}
	c.setAllPeers()
	b.clearRecords()
	return connect(a, b)
}

func checkRestartedPeer(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	if err := errors.Join(connect(a, b), connect(b, a)); err != nil {
		return err
	}
	if err := b.Close(); err != nil {
		return err
	}
	again, err := c.open(2)
	if err != nil {
		return err
	}
	c.setAllPeers()
	a.clearRecords()
	if err := errors.Join(connect(a, again), connect(again, a)); err != nil {
		return err
	}
	for _, m := range a.received(raft.MessageHeartbeatRequest) {
		if m.FromRun != again.local.Run || m.FromStore != again.local.Store {
			return fmt.Errorf("the message is marked with run %d, store %s, but its sender has run %d, store %s",
				m.FromRun, m.FromStore, again.local.Run, again.local.Store)
		}
	}
	return nil
}

func checkPanickingHandler(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	var once sync.Once
	b.onReceive(func([]raft.Message) {
		once.Do(func() { panic("deliberate panic in the suite's Receive handler") })
	})
	b.onChunk(func(raft.Member, transport.ChunkRequest) (transport.Chunk, error) {
		panic("deliberate panic in the suite's ServeChunk handler")
	})
	if err := connect(a, b); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), waitTimeout)
	defer cancel()
	_, err = fetch(ctx, a, b, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 10})
	if err == nil || ctx.Err() != nil {
		return fmt.Errorf("if the handler panics, a chunk fetch must fail with an error other than a timeout, got %v", err) //nolint:errorlint // err is the observed value, not a cause
	}
	return connect(a, b)
}

func sampleSnapshot() raft.SnapshotMeta {
	return raft.SnapshotMeta{Group: 1, Index: 100, Term: 3, Size: 5000, Checksum: 77}
}

// fetch requests a chunk, and retries until the connection is established.
func fetch(ctx context.Context, a, b *server, request transport.ChunkRequest) (chunk transport.Chunk, err error) {
	waited := retryUntil("a connection for chunks", func() {
		chunk, err = a.FetchChunk(ctx, b.member, request)
	}, func() bool { return !errors.Is(err, transport.ErrUnreachable) })
	return chunk, errors.Join(err, waited)
}

// snapshotBytes serves chunks of one snapshot from memory.
type snapshotBytes []byte

func (s snapshotBytes) serve(_ raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	if !r.Snapshot.Same(sampleSnapshot()) {
		return transport.Chunk{}, fmt.Errorf("no snapshot at index %d", r.Snapshot.Index)
	}
	if r.Offset > int64(len(s)) {
		return transport.Chunk{}, fmt.Errorf("offset %d is past the end", r.Offset)
	}
	end := min(int64(len(s)), r.Offset+int64(r.BytesMax))
	return transport.Chunk{Offset: r.Offset, Bytes: s[r.Offset:end], Last: end == int64(len(s))}, nil
}

func checkChunkContent(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	bytesOf := make(snapshotBytes, 3<<20)
	for i := range bytesOf {
		bytesOf[i] = byte(i * 31 >> 3)
	}
	froms := make(chan raft.Member, 100)
	b.onChunk(func(from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
		froms <- from
		return bytesOf.serve(from, r)
	})
	var got []byte
	for {
		most := 1 + len(got)%transport.ChunkBytesMax*3
		chunk, err := fetch(context.Background(), a, b, transport.ChunkRequest{Snapshot: sampleSnapshot(), Offset: int64(len(got)), BytesMax: most})
		if err != nil {
			return err
		}
		if chunk.Offset != int64(len(got)) || len(chunk.Bytes) == 0 || len(chunk.Bytes) > min(most, transport.ChunkBytesMax) {
			return fmt.Errorf("received a chunk of %d bytes at offset %d, but requested up to %d bytes at offset %d", len(chunk.Bytes), chunk.Offset, most, len(got))
		}
		if from := <-froms; from.ID != a.local.Server || from.Store != a.local.Store {
			return fmt.Errorf("the handler saw a chunk request from server %d, store %s, want server %d, store %s",
				from.ID, from.Store, a.local.Server, a.local.Store)
		}
		got = append(got, chunk.Bytes...)
		if chunk.Last {
			break
		}
	}
	if !bytes.Equal(got, bytesOf) {
		return fmt.Errorf("the %d received bytes do not match the snapshot (%d bytes)", len(got), len(bytesOf))
	}
	return nil
}

func checkChunkRefusal(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	b.onChunk(snapshotBytes("bytes").serve)
	other := sampleSnapshot()
	other.Index = 4711
	_, err = fetch(context.Background(), a, b, transport.ChunkRequest{Snapshot: other, BytesMax: 10})
	if !errors.Is(err, transport.ErrChunkRefused) || !strings.Contains(err.Error(), "no snapshot at index 4711") {
		return fmt.Errorf("a refused chunk request returned the wrong error: %v", err) //nolint:errorlint // err is the observed value, not a cause
	}
	_, err = a.FetchChunk(context.Background(), raft.Member{ID: 77}, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 10})
	if !errors.Is(err, transport.ErrUnreachable) {
		return fmt.Errorf("fetching a chunk from an unknown peer returned the wrong error: %v", err) //nolint:errorlint // err is the observed value, not a cause
	}
	chunk, err := fetch(context.Background(), a, b, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 10})
	if err != nil || string(chunk.Bytes) != "bytes" || !chunk.Last {
		return fmt.Errorf("after a refused request, the next one returned %q, %v", chunk.Bytes, err) //nolint:errorlint // err is the observed value, not a cause
	}
	return nil
}

func checkFetchCancellation(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	b.onChunk(snapshotBytes("bytes").serve)
	request := transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 10}
	if _, err := fetch(context.Background(), a, b, request); err != nil {
		return err
	}
	asked, done := make(chan struct{}, 10), make(chan struct{})
	b.onChunk(func(from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
		asked <- struct{}{}
		select {
		case <-done:
		case <-b.released:
		}
		return snapshotBytes("late").serve(from, r)
	})
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	ended := make(chan error, 1)
	go func() {
		_, err := a.FetchChunk(ctx, b.member, request)
		ended <- err
	}()
	select {
	case <-asked:
	case <-time.After(waitTimeout):
		return fmt.Errorf("the chunk request did not reach the handler")
	}
	cancel()
	select {
	case err := <-ended:
		if !errors.Is(err, context.Canceled) {
			return fmt.Errorf("a cancelled fetch returned %v, want context.Canceled", err) //nolint:errorlint // err is the observed value, not a cause
		}
	case <-time.After(waitTimeout):
		return fmt.Errorf("a cancelled fetch did not return")
	}
	b.onChunk(snapshotBytes("fresh").serve)
	close(done)
	chunk, err := fetch(context.Background(), a, b, request)
	if err != nil || string(chunk.Bytes) != "fresh" {
		return fmt.Errorf("after a cancelled fetch, the next one returned %q, %v", chunk.Bytes, err) //nolint:errorlint // err is the observed value, not a cause
	}
	return nil
}

func checkChunksDoNotBlockMessages(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	asked := make(chan struct{}, 10)
	b.onChunk(func(from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
		asked <- struct{}{}
		<-b.released
		return snapshotBytes("bytes").serve(from, r)
	})
	ended := make(chan error, 1)
	go func() {
		_, err := fetch(context.Background(), a, b, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 10})
		ended <- err
	}()
	select {
	case <-asked:
	case <-time.After(waitTimeout):
		return fmt.Errorf("the chunk request did not reach the handler")
	}
	if err := errors.Join(connect(a, b), connectEntries(a, b), connect(b, a)); err != nil {
		return err
	}
	b.release()
	return <-ended
}

func checkCloseUnderTraffic(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	if err := connect(a, b); err != nil {
		return err
	}
	stop := make(chan struct{})
	var wg sync.WaitGroup
	for _, s := range []*server{a, b} {
		to := map[*server]*server{a: b, b: a}[s]
		wg.Go(func() {
			for i := raft.Index(9); ; i++ {
				select {
				case <-stop:
					return
				case <-time.After(time.Millisecond):
				}
				s.Send([]raft.Message{heartbeat(s, to, 2), appendOf(s, to, i, 1000)})
			}
		})
	}
	closing := retryUntil("traffic", doNothing, func() bool {
		return b.count(raft.MessageAppendRequest) > 20 && a.count(raft.MessageAppendRequest) > 20
	})
	if closing == nil {
		closing = b.Close()
	}
	b.mu.Lock()
	b.closed = true
	b.mu.Unlock()
	closing = errors.Join(closing, retryUntil("the report that the closed peer is unreachable", doNothing, func() bool {
		return a.unreachableCount(b.local.Server) > 3
	}))
	close(stop)
	wg.Wait()
	b.Send([]raft.Message{heartbeat(b, a, 3)})
	b.SetPeers(nil)
	if _, err := b.FetchChunk(context.Background(), raft.Member{ID: 1}, transport.ChunkRequest{Snapshot: sampleSnapshot(), BytesMax: 1}); !errors.Is(err, transport.ErrClosed) {
		closing = errors.Join(closing, fmt.Errorf("FetchChunk after Close returned %v, want ErrClosed", err)) //nolint:errorlint // err is the observed value, not a cause
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.callsAfterClose > 0 {
		closing = errors.Join(closing, fmt.Errorf("the handler was called %d times after Close", b.callsAfterClose))
	}
	return closing
}
