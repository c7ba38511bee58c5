package server

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

const (
	// chunkTimeout is how long the server must have received no chunk at all before a request counts as lost. All
	// downloads share the network, so a request can wait much longer behind others.
	chunkTimeout = 30 * time.Second
	// chunkRetryDelay is the pause after a failed request.
	chunkRetryDelay = 100 * time.Millisecond
	// chunkDuration is how long a request should take. It is longer than a round trip, so the link stays busy. It is short
	// enough for the leader to see steady progress, and it limits the queue in front of other messages.
	chunkDuration = 2 * time.Second
	// chunkBytesMin is the size of the first and of the smallest request.
	chunkBytesMin = 16 << 10
)

// startFetch runs a FetchJob once the previous, cancelled one has closed its file. It is called during a turn.
func (s *Server) startFetch(g *group, j *replica.FetchJob) {
	before, ended := g.fetchDone, make(chan struct{})
	g.fetchDone = ended
	if before == nil {
		s.queueFetch(g, j, ended)
		return
	}
	s.pool.run(func() {
		<-before
		s.queueFetch(g, j, ended)
	})
}

// queueFetch runs a FetchJob as soon as fewer than downloadsMax are running. It drops the job if it is cancelled while
// waiting.
func (s *Server) queueFetch(g *group, j *replica.FetchJob, ended chan<- struct{}) {
	start := func() { s.startFetchWorkers(g, j, ended) }
	wait := s.jobSlots.downloads.acquire(downloadsMax, start)
	if wait == nil {
		start()
		return
	}
	context.AfterFunc(j.Context(), func() { // this does not leak, because every job's context is cancelled when the job ends
		if wait.cancel() {
			j.Drop(j.Context().Err())
			close(ended)
			g.returnJob(j)
		}
	})
}

// startFetchWorkers runs a FetchJob on several goroutines, so that several requests are in flight. It releases the
// job's slot at the end.
func (s *Server) startFetchWorkers(g *group, j *replica.FetchJob, ended chan<- struct{}) {
	left := new(atomic.Int32)
	left.Store(fetchOutstandingMax)
	for range fetchOutstandingMax {
		s.pool.run(func() {
			s.runFetchWorker(j)
			if left.Add(-1) == 0 {
				j.Cancel()
				s.jobSlots.downloads.release()
				close(ended)
				g.returnJob(j)
			}
		})
	}
}

func (s *Server) runFetchWorker(j *replica.FetchJob) {
	size := int64(chunkBytesMin)
	for {
		request, ok := j.WantUpTo(size)
		if !ok {
			return
		}
		began := time.Now()
		chunk, err := s.fetchChunk(j.Context(), j.From(), request)
		size = nextChunkSize(size, int64(len(chunk.Bytes)), time.Since(began))
		if j.Take(request, chunk, err) {
			return
		}
		if err != nil {
			c, stop := s.clock.NewTimer(chunkRetryDelay)
			select {
			case <-c:
			case <-j.Context().Done():
			}
			stop()
		}
	}
}

// nextChunkSize returns the size of a request that takes about chunkDuration, given what the last one received and how
// long that took. The size grows in steps, because a link can pass a short burst above its rate.
func nextChunkSize(size, received int64, took time.Duration) int64 {
	fits := received * int64(chunkDuration) / int64(max(took, 1))
	return max(chunkBytesMin, min(fits, 4*size, transport.ChunkBytesMax))
}

// fetchChunk requests a chunk, and waits for it for as long as any chunks keep arriving.
func (s *Server) fetchChunk(ctx context.Context, from raft.Member, request transport.ChunkRequest) (chunk transport.Chunk, err error) {
	defer panics.Recover(func() string { return "fetch chunk" }, &err)
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	s.cancelIfNoChunkArrives(ctx, cancel)
	chunk, err = s.options.Transport.FetchChunk(ctx, from, request)
	if err != nil {
		return chunk, cmp.Or(context.Cause(ctx), err)
	}
	s.chunksFetched.Add(1)
	return chunk, nil
}

// cancelIfNoChunkArrives calls cancel after a period of chunkTimeout without any chunk, unless ctx has ended.
func (s *Server) cancelIfNoChunkArrives(ctx context.Context, cancel context.CancelCauseFunc) {
	received := s.chunksFetched.Load()
	timer := time.AfterFunc(chunkTimeout, func() {
		if s.chunksFetched.Load() == received {
			cancel(fmt.Errorf("no data has arrived for %v: %w", chunkTimeout, context.DeadlineExceeded))
		} else {
			s.cancelIfNoChunkArrives(ctx, cancel)
		}
	})
	context.AfterFunc(ctx, func() { timer.Stop() })
}

// startSend runs a sendJob. It takes no slot: a chunk request waits for it, and delays the requests for other groups.
func (g *group) startSend(j replica.Job) {
	g.sendJobs.Add(1)
	g.s.pool.run(func() {
		j.Step()
		g.returnJob(j)
		g.sendJobs.Add(-1)
	})
}

// serveStream answers a chunk request for a stream.
func (g *group) serveStream(peer raft.Member, request transport.ChunkRequest) (transport.Chunk, error) {
	chunk, offset, err := g.replica.ReadStream(peer, request)
	if err == nil {
		g.inbox.AddFetchProgress(replica.Fetched{By: peer, Snapshot: request.Snapshot, Offset: offset})
	}
	return chunk, err
}

// chunkReaders keeps open the snapshots that peers are fetching, each at the offset of the peer's next request. A
// transfer therefore reads the file only once, and continues even if compaction removes the file.
type chunkReaders struct {
	s      *Server
	mu     sync.Mutex
	byPeer map[chunkReaderKey]*openSnapshot
	closed bool
}

type chunkReaderKey struct {
	peer  raft.Member // only ID and Store are set
	group raft.GroupID
	index raft.Index
}

type openSnapshot struct {
	meta   raft.SnapshotMeta
	file   io.ReadCloser
	offset int64
	idle   *time.Timer
}

// chunkIdleTimeout is how long a snapshot stays open after a peer's last request.
const chunkIdleTimeout = 30 * time.Second

// acquire returns a reader at the request's offset, and opens the snapshot if there is no such reader. The caller owns
// the reader until it calls release.
func (c *chunkReaders) acquire(key chunkReaderKey, request transport.ChunkRequest) (*openSnapshot, error) {
	c.mu.Lock()
	o := c.byPeer[key]
	delete(c.byPeer, key)
	c.mu.Unlock()
	if o != nil {
		o.idle.Stop()
		if o.offset == request.Offset && o.meta.Same(request.Snapshot) {
			return o, nil
		}
		_ = o.file.Close() // the file was only read, so a failure loses nothing
	}
	file, err := c.s.options.Snapshots.Open(request.Snapshot, request.Offset)
	if err != nil {
		return nil, err
	}
	return &openSnapshot{meta: request.Snapshot, file: file, offset: request.Offset}, nil
}

func (c *chunkReaders) release(key chunkReaderKey, o *openSnapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed || c.byPeer[key] != nil {
		_ = o.file.Close()
		return
	}
	c.byPeer[key] = o
	o.idle = time.AfterFunc(chunkIdleTimeout, func() { c.expire(key, o) })
}

func (c *chunkReaders) expire(key chunkReaderKey, o *openSnapshot) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.byPeer[key] == o {
		delete(c.byPeer, key)
		_ = o.file.Close()
	}
}

func (c *chunkReaders) close() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.closed = true
	for key, o := range c.byPeer {
		o.idle.Stop()
		_ = o.file.Close()
		delete(c.byPeer, key)
	}
}

// ServeChunk implements transport.Handler.
func (s *Server) ServeChunk(from raft.Member, request transport.ChunkRequest) (chunk transport.Chunk, err error) {
	defer panics.Recover(func() string { return "serve chunk" }, &err)
	meta := request.Snapshot
	g := s.group(meta.Group)
	if g == nil {
		return chunk, fmt.Errorf("%w: %d", ErrNoGroup, meta.Group)
	}
	if request.Offset < 0 || request.Offset >= meta.Size || request.BytesMax <= 0 {
		return chunk, fmt.Errorf("invalid chunk request for the snapshot at index %d (%d bytes): cannot read %d bytes at offset %d", meta.Index, meta.Size, request.BytesMax, request.Offset)
	}
	if err := g.replica.CheckServable(meta.Index); err != nil {
		return chunk, err
	}
	key := chunkReaderKey{peer: raft.Member{ID: from.ID, Store: from.Store}, group: meta.Group, index: meta.Index}
	if meta.IsStream() {
		return g.serveStream(key.peer, request)
	}
	o, err := s.chunks.acquire(key, request)
	if err != nil {
		return chunk, err
	}
	size := min(int64(request.BytesMax), transport.ChunkBytesMax, meta.Size-request.Offset)
	bytes := make([]byte, size)
	if _, err := io.ReadFull(o.file, bytes); err != nil {
		_ = o.file.Close()
		return chunk, fmt.Errorf("cannot read snapshot at %d: %w", meta.Index, err)
	}
	o.offset += size
	if o.offset < meta.Size {
		s.chunks.release(key, o)
	} else {
		_ = o.file.Close()
	}
	g.inbox.AddFetchProgress(replica.Fetched{By: key.peer, Snapshot: meta, Offset: request.Offset + size})
	return transport.Chunk{Offset: request.Offset, Bytes: bytes, Last: request.Offset+size == meta.Size}, nil
}

// fetchOutstandingMax is the number of chunk requests that a Server keeps in flight for one fetch.
const fetchOutstandingMax = 4
