package server

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"sync/atomic"

	"github.com/oarlock/oarlock/feed"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/feedread"
	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/restore"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/clients"
)

// feedRequestsMax limits the pending calls of feed_read on a server. Each has a goroutine.
const feedRequestsMax = 10_000

// feedLimits limits the goroutines and memory that feed readers use on a server.
type feedLimits struct {
	requests atomic.Int32
	reading  chan struct{} // a semaphore for the requests that hold a batch in memory
}

// awaitReads waits for the running reads. The replicas have stopped, so no later read touches the log.
func (f *feedLimits) awaitReads() {
	for range cap(f.reading) {
		f.reading <- struct{}{}
	}
	for range cap(f.reading) {
		<-f.reading
	}
}

// Feed returns the commands that this server's state machine has executed, starting at the given index, and waits for
// further ones. The iteration ends with an error: when ctx is done, when the replica stops or is quarantined, or with
// feed.ErrGone, feed.ErrAhead or ErrHistoryLost. While the server has no leader, the feed waits. The feeds of
// client.Client and oarlock.Node move to another server instead.
func (s *Server) Feed(ctx context.Context, group raft.GroupID, from uint64, o feed.Options) iter.Seq2[feed.Item, error] {
	return feedread.All(ctx, func() *feedread.Reader { return s.newFeedReader(group, from, o) })
}

// OpenFeed is like Feed, but returns a reader of batches. You must close it.
func (s *Server) OpenFeed(group raft.GroupID, from uint64, o feed.Options) feed.Reader {
	return s.newFeedReader(group, from, o)
}

func (s *Server) newFeedReader(group raft.GroupID, from uint64, o feed.Options) *feedread.Reader {
	return feedread.New(context.Background(), &localFeed{s: s, group: group}, from, o)
}

// localFeed is the feedread.Source of a reader in the server's process.
type localFeed struct {
	s        *Server
	group    raft.GroupID
	snapshot *feedSnapshot // the latest snapshot, or nil
}

// Read implements feedread.Source.
func (l *localFeed) Read(ctx context.Context, request wire.FeedRequest) (batch wire.FeedBatch, err error) {
	l.Close()
	err = l.s.readFeed(ctx, l.group, request, func(read *wire.FeedBatch) { batch = *read })
	return batch, markTemporary(err)
}

// Snapshot implements feedread.Source.
func (l *localFeed) Snapshot(_ context.Context, indexMin uint64) (item feed.Item, err error) {
	l.Close()
	if l.snapshot, err = l.s.openFeedSnapshot(l.group, indexMin, new(backupWatch)); err != nil {
		return item, markTemporary(err)
	}
	item = l.snapshot.info.Item()
	item.State = l.snapshot.state
	return item, nil
}

// Close implements feedread.Source.
func (l *localFeed) Close() {
	if l.snapshot != nil {
		l.snapshot.Close()
		l.snapshot = nil
	}
}

// markTemporary wraps err in feedread.Temporary if this server can recover from it without an operator.
func markTemporary(err error) error {
	switch wire.CodeOf(err) {
	case wire.CodeNoLeader, wire.CodeNotLeader, wire.CodeBusy, wire.CodeBehind, wire.CodeNotReady:
		if !errors.Is(err, ErrQuarantined) {
			return feedread.Temporary{Err: err}
		}
	}
	return err
}

// submitFeedRead serves a client's feed_read. The server keeps nothing for a reader between two requests.
func (s *Server) submitFeedRead(group raft.GroupID, request wire.FeedRequest, c *clients.Call) {
	if s.feeds.requests.Add(1) > feedRequestsMax {
		s.feeds.requests.Add(-1)
		c.Complete(nil, fmt.Errorf("%w: this server already has %d readers of feeds; use another server", ErrBusy, feedRequestsMax))
		return
	}
	s.pool.run(func() {
		var result []byte
		err := s.readFeed(c.Context(), group, request, func(batch *wire.FeedBatch) { result = wire.EncodeFeedBatch(batch) })
		s.feeds.requests.Add(-1)
		c.Complete(result, err)
	})
}

// readFeed reads the next batch and passes it to the callback. Reading executed entries needs no leader. Before it
// reports that an index is outside the feed, readFeed waits until this server has caught up with the leader. Otherwise a
// lagging or disconnected server could end a feed that another server can continue.
func (s *Server) readFeed(ctx context.Context, id raft.GroupID, request wire.FeedRequest, use func(*wire.FeedBatch)) (err error) {
	defer panics.Recover(func() string { return "read the feed" }, &err)
	g, err := s.findGroup(id)
	if err != nil {
		return err
	}
	from := raft.Index(max(request.From, 1))
	for confirmed := false; ; {
		view, changed, err := g.viewFeed(from, request.Wait)
		switch {
		case err != nil:
			return err
		case changed != nil:
			err = awaitFeedChange(ctx, changed)
		case from >= view.First && from < view.Next:
			return g.readFeedBatch(ctx, from, request.Chain, use)
		case from == view.Next:
			use(&wire.FeedBatch{Next: uint64(from), Chain: request.Chain})
			return nil
		case !confirmed:
			confirmed, err = true, s.barrierForClient(ctx, id)
		case from < view.First:
			return g.readFeedBeforeFirst(ctx, from, view, use)
		case request.From == feed.Now:
			use(&wire.FeedBatch{Next: uint64(view.Next), Chain: g.replica.ChainBefore(view.Next)})
			return nil
		case request.Chain != 0:
			return wire.HistoryLostError(from-1, view.Next-1)
		default:
			return fmt.Errorf("%w: it was asked for entry %d, but the group's next entry is %d", feed.ErrAhead, from, view.Next)
		}
		if err != nil {
			return err
		}
	}
}

// readFeedBeforeFirst returns a *feed.GoneError, unless the reader wants the beginning of a shard that has begun empty, at a
// high index. No command is then missing.
func (g *group) readFeedBeforeFirst(ctx context.Context, from raft.Index, view apply.FeedView, use func(*wire.FeedBatch)) error {
	if from == 1 && view.First < view.Next && restore.HasJumped(raft.Term(view.First)) {
		if err := g.readFeedBatch(ctx, view.First, restore.EmptyChain, use); !errors.Is(err, ErrHistoryLost) {
			return err
		}
	}
	return &feed.GoneError{First: uint64(view.First)}
}

// viewFeed returns the feed's range of indexes. If the caller must wait for the entry at the given index, it also returns
// a channel that is closed when the caller should check again. Both are read atomically, so no change is missed.
func (g *group) viewFeed(from raft.Index, wait bool) (view apply.FeedView, changed <-chan struct{}, err error) {
	view, changed, needsTurn, err := g.replica.WatchFeed(from, wait)
	if needsTurn {
		g.requestTurn()
	}
	return view, changed, err
}

func awaitFeedChange(ctx context.Context, changed <-chan struct{}) error {
	select {
	case <-changed:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
	}
}

// readFeedBatch reads executed entries. It holds the turn's lock only to copy references to cached blocks.
func (g *group) readFeedBatch(ctx context.Context, from raft.Index, chain uint64, use func(*wire.FeedBatch)) error {
	select {
	case g.s.feeds.reading <- struct{}{}:
	default: // check ctx only now: a half-closed connection cancels it, but still expects data
		select {
		case g.s.feeds.reading <- struct{}{}:
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ErrNotSent, context.Cause(ctx))
		}
	}
	defer func() { <-g.s.feeds.reading }()
	read, err := g.replica.PlanFeedRead(from)
	if err != nil {
		return err
	}
	batch, err := read.Run(chain)
	if err == nil {
		use(&batch)
	}
	return err
}
