package transporttest

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// sampleMessages returns messages of the various types, with distinct values in their fields.
func sampleMessages(a, b *server) []raft.Message {
	members := raft.Membership{Voters: []raft.Member{
		{ID: 1, Store: storeOf(1), Address: "one:1"}, {ID: 2, Store: storeOf(2), Address: "two:2"},
	}}
	limits := raft.GroupLimits{SessionsMax: 10, SessionResultsMax: 20, SessionResultBytes: 30, SessionExpiryNanos: 40, ResultBytesMax: 50}
	list := []raft.Message{
		// Send this BootstrapRequest long before the second one, so that a late duplicate of it is not mistaken for the second.
		{Type: raft.MessageBootstrapRequest},
		{Type: raft.MessagePreVoteRequest, Term: 4, LastIndex: 300, LastTerm: 3},
		{Type: raft.MessagePreVoteResponse, Term: 4, Reject: true},
		{Type: raft.MessageVoteRequest, Term: 4, LastIndex: 70_000, LastTerm: 3, Forced: true},
		{Type: raft.MessageVoteResponse, Term: 4},
		{
			Type: raft.MessageAppendRequest, Term: 4, PrevIndex: 9, PrevTerm: 3, First: 10, Next: 12, Commit: 8, Round: 6,
			Confirmed: 5, Time: 1 << 40, Blocks: []raft.Block{blockOf(10, 100), blockOf(11, 70_000)},
		},
		{Type: raft.MessageAppendResponse, Term: 4, Reject: true, LastIndex: 20, PrevIndex: 9, HintIndex: 7, HintTerm: 2, Round: 6},
		{Type: raft.MessageHeartbeatRequest, Term: 4, Commit: 8, Round: 7, Confirmed: 6, Time: 1 << 40},
		{Type: raft.MessageHeartbeatResponse, Term: 4, Round: 7},
		{Type: raft.MessageSnapshotOffer, Term: 4, Snapshot: raft.SnapshotMeta{
			Group: 1, Index: 70_000, Term: 9, Time: 12, Chain: 1 << 63, Membership: members, MembershipIndex: 5,
			Limits: limits, Size: 1 << 33, Checksum: 0xdeadbeef,
		}},
		{Type: raft.MessageBootstrapRequest, Birth: raft.Birth{Membership: members, Limits: limits}},
		{Type: raft.MessageBootstrapResponse, Birth: raft.Birth{Membership: members, Limits: limits, Complete: true}},
		{Type: raft.MessageRefusal, Term: 4, Refusal: raft.RefusalUnrecognizedStore},
		{Type: raft.MessageTransferRequest, Term: 4, LastIndex: 20, LastTerm: 4},
	}
	for i := range list {
		list[i].Group, list[i].From, list[i].To = 1, a.local.Server, b.local.Server
	}
	return list
}

func checkMessagesUnchanged(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	for _, way := range [][2]*server{{a, b}, {b, a}} {
		from, to := way[0], way[1]
		for _, m := range sampleMessages(from, to) {
			to.clearRecords()
			err := retryUntil(fmt.Sprintf("arrival of %s", m.Type), func() { from.Send([]raft.Message{m}) },
				func() bool { return to.count(m.Type) > 0 })
			if err != nil {
				return err
			}
			want := m
			want.FromStore, want.FromRun = from.local.Store, from.local.Run
			if got := to.received(m.Type)[0]; !reflect.DeepEqual(got, want) {
				return fmt.Errorf("%s arrived as %+v, but was sent as %+v", m.Type, got, want)
			}
		}
	}
	return nil
}

func checkOrderWithinStream(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	if err := connect(a, b); err != nil {
		return err
	}
	if err := connectEntries(a, b); err != nil {
		return err
	}
	b.clearRecords()
	const total = 2000
	for i := 2; i < total; i += 2 {
		a.Send([]raft.Message{
			heartbeat(a, b, raft.Round(i)), appendOf(a, b, raft.Index(i), 300),
			heartbeat(a, b, raft.Round(i+1)), appendOf(a, b, raft.Index(i+1), 10),
		})
	}
	// The last messages are repeated until they arrive. Earlier messages may be lost, but must not arrive out of order.
	return retryUntil("the last messages", func() {
		a.Send([]raft.Message{heartbeat(a, b, total), appendOf(a, b, total, 10)})
	}, func() bool {
		beats, appends := b.received(raft.MessageHeartbeatRequest), b.received(raft.MessageAppendRequest)
		for i := 1; i < len(beats); i++ {
			if beats[i].Round < beats[i-1].Round {
				panic(fmt.Sprintf("heartbeat %d arrived after %d", beats[i].Round, beats[i-1].Round))
			}
		}
		for i := 1; i < len(appends); i++ {
			// Do not compare with an empty append, which is left over from connectEntries.
			if appends[i].First < appends[i-1].First && len(appends[i-1].Blocks) > 0 {
				panic(fmt.Sprintf("the append from index %d arrived after the one from index %d", appends[i].First, appends[i-1].First))
			}
		}
		return len(beats) > 0 && beats[len(beats)-1].Round == total && len(appends) > 0 && appends[len(appends)-1].First == total
	})
}

func checkSendCopiesMessages(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	if err := connectEntries(a, b); err != nil {
		return err
	}
	b.clearRecords()
	for i := raft.Index(1); i <= 500; i++ {
		m := appendOf(a, b, i, 50)
		messages, blocks := []raft.Message{m}, m.Blocks
		a.Send(messages)
		messages[0], blocks[0] = raft.Message{}, raft.Block{} // The caller may reuse the slices after Send returns.
	}
	last := appendOf(a, b, 501, 50)
	err = retryUntil("the last append", func() { a.Send([]raft.Message{last}) }, func() bool {
		got := b.received(raft.MessageAppendRequest)
		return len(got) > 0 && got[len(got)-1].First == 501
	})
	if err != nil {
		return err
	}
	got := b.received(raft.MessageAppendRequest)
	if len(got) < 100 {
		return fmt.Errorf("only %d of 501 appends arrived, although the network loses nothing", len(got))
	}
	for _, m := range got {
		if m.Next == m.First {
			continue // This is a delayed message from connectEntries.
		}
		if len(m.Blocks) != 1 || m.Blocks[0].First() != m.First || !bytes.Equal(m.Blocks[0].Bytes(), blockOf(m.First, 50).Bytes()) {
			return fmt.Errorf("the append from index %d arrived with different blocks: %+v", m.First, m.Blocks)
		}
	}
	return nil
}

func checkLargestBlocks(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	bodySize := blockBytesMax - raft.BlockHeaderSize - 5
	m := appendOf(a, b, 10, bodySize)
	if m.Blocks[0].Size() != blockBytesMax {
		return fmt.Errorf("the suite made a block of the wrong size, %d bytes", m.Blocks[0].Size())
	}
	err = retryUntil("a block of the largest size", func() { a.Send([]raft.Message{m}) },
		func() bool { return b.count(raft.MessageAppendRequest) > 0 })
	if err != nil {
		return err
	}
	if got := b.received(raft.MessageAppendRequest)[0].Blocks[0]; !bytes.Equal(got.Bytes(), m.Blocks[0].Bytes()) {
		return fmt.Errorf("a block of %d bytes arrived with different content", m.Blocks[0].Size())
	}
	return nil
}

func checkWrongStoreIsDropped(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	if err := connect(a, b); err != nil {
		return err
	}
	b.clearRecords()
	wrong, right := heartbeat(a, b, 10), heartbeat(a, b, 11)
	wrong.ToStore, right.ToStore = raft.StoreID{9}, b.local.Store
	err = retryUntil("a heartbeat addressed to the correct store", func() { a.Send([]raft.Message{wrong, right}) },
		func() bool { return b.count(raft.MessageHeartbeatRequest) > 2 })
	if err != nil {
		return err
	}
	for _, m := range b.received(raft.MessageHeartbeatRequest) {
		if m.Round == 10 {
			return fmt.Errorf("a message for store %s arrived at store %s", wrong.ToStore, b.local.Store)
		}
	}
	if a.Status().DroppedMessages == 0 {
		return fmt.Errorf("a message for another store was not counted as dropped")
	}
	return nil
}

func checkBlockedReceiver(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	var blocked atomic.Int64
	b.onReceive(func(messages []raft.Message) {
		for _, m := range messages {
			if len(m.Blocks) > 0 {
				blocked.Add(1)
				<-b.released
			}
		}
	})
	err = retryUntil("an append that blocks the receiver", func() { a.Send([]raft.Message{appendOf(a, b, 9, 1000)}) },
		func() bool { return blocked.Load() > 0 })
	if err != nil {
		return err
	}
	for i := raft.Index(10); i < 60; i++ {
		a.Send([]raft.Message{appendOf(a, b, i, 100_000)})
	}
	b.clearRecords()
	err = retryUntil("heartbeats while appends are blocked", func() { a.Send([]raft.Message{heartbeat(a, b, 2)}) },
		func() bool { return b.count(raft.MessageHeartbeatRequest) > 20 })
	if err != nil {
		return err
	}
	if n := blocked.Load(); n > 1 || b.count(raft.MessageAppendRequest) > 0 {
		return fmt.Errorf("%d appends were delivered while the handler was blocked in an earlier append", n-1)
	}
	b.release()
	return retryUntil("appends after the receiver was unblocked", func() { a.Send([]raft.Message{appendOf(a, b, 60, 100)}) },
		func() bool { return b.count(raft.MessageAppendRequest) > 0 })
}

func checkSendNeverBlocks(c *fixture) error {
	a, b, err := c.openPair()
	if err != nil {
		return err
	}
	b.onReceive(func(messages []raft.Message) {
		if len(messages[0].Blocks) > 0 {
			<-b.released
		}
	})
	if err := connectEntries(a, b); err != nil {
		return err
	}
	m := appendOf(a, b, 9, 500_000)
	sent := make(chan struct{})
	go func() {
		defer close(sent)
		for range 2000 { // This is a gigabyte in total, which is more than any queue holds.
			a.Send([]raft.Message{m})
		}
	}()
	select {
	case <-sent:
	case <-time.After(waitTimeout):
		return fmt.Errorf("Send blocked")
	}
	if s := a.Status(); s.QueuedBytes > s.QueuedBytesMax || s.QueuedBytesMax > 1<<30 {
		return fmt.Errorf("%d bytes are queued, although the limit is %d", s.QueuedBytes, s.QueuedBytesMax)
	}
	err = retryUntil("the report that messages were dropped", doNothing, func() bool { return a.unreachableCount(b.local.Server) > 0 })
	if err != nil {
		return err
	}
	if a.Status().DroppedMessages == 0 {
		return fmt.Errorf("dropped messages were not counted")
	}
	b.release()
	return retryUntil("an append after the queue was full", func() { a.Send([]raft.Message{appendOf(a, b, 77, 10)}) }, func() bool {
		got := b.received(raft.MessageAppendRequest)
		return len(got) > 0 && got[len(got)-1].First == 77
	})
}

func checkUnreachableIsReported(c *fixture) error {
	a, err := c.open(1)
	if err != nil {
		return err
	}
	gone, err := c.open(2)
	if err != nil {
		return err
	}
	if err := gone.Close(); err != nil {
		return err
	}
	c.setAllPeers()
	err = retryUntil("the report that a closed peer is unreachable", func() { a.Send([]raft.Message{heartbeat(a, gone, 1)}) },
		func() bool { return a.unreachableCount(2) > 0 })
	if err != nil {
		return err
	}
	err = retryUntil("the peer's status", doNothing, func() bool {
		s := a.Status()
		return len(s.Peers) == 1 && s.Peers[0].ID == 2 && !s.Peers[0].Connected && s.Peers[0].Error != ""
	})
	if err != nil {
		return err
	}
	m := heartbeat(a, gone, 1)
	m.To = 77
	return retryUntil("the report that an unknown peer is unreachable", func() { a.Send([]raft.Message{m}) },
		func() bool { return a.unreachableCount(77) > 0 })
}

var _ transport.Handler = (*handler)(nil)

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
	// Give a peer list only to server a. Otherwise the others would connect to it, and it could still reach them after they
	// are removed from its list.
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
