package server

import (
	"context"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// A snapshot fetch waits up to chunkTimeout for one chunk, and pauses for chunkRetryDelay after a failed request.
const (
	chunkTimeout    = 30 * time.Second
	chunkRetryDelay = 100 * time.Millisecond
)

// startFetch runs a fetchJob once the previous, cancelled one has closed its file. It is called during a turn.
func (s *Server) startFetch(g *group, j *fetchJob) {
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

// queueFetch runs a fetchJob as soon as fewer than downloadsMax are running. It drops the job if it is cancelled while waiting.
func (s *Server) queueFetch(g *group, j *fetchJob, ended chan<- struct{}) {
	start := func() { s.startFetchWorkers(g, j, ended) }
	wait := s.jobSlots.downloads.acquire(downloadsMax, start)
	if wait == nil {
		start()
		return
	}
	context.AfterFunc(j.ctx, func() { // this does not leak, because every job's context is cancelled when the job ends
		if wait.cancel() {
			j.Drop(j.ctx.Err())
			close(ended)
			g.returnJob(j)
		}
	})
}

// startFetchWorkers runs a fetchJob on several goroutines, so that several requests are in flight. It releases the
// job's slot at the end.
func (s *Server) startFetchWorkers(g *group, j *fetchJob, ended chan<- struct{}) {
	left := new(atomic.Int32)
	left.Store(fetchOutstandingMax)
	for range fetchOutstandingMax {
		s.pool.run(func() {
			s.runFetchWorker(j)
			if left.Add(-1) == 0 {
				j.cancel()
				s.jobSlots.downloads.release()
				close(ended)
				g.returnJob(j)
			}
		})
	}
}

func (s *Server) runFetchWorker(j *fetchJob) {
	for {
		request, ok := j.Want()
		if !ok {
			return
		}
		ctx, cancel := context.WithTimeout(j.ctx, chunkTimeout)
		chunk, err := s.fetchChunk(ctx, j.From(), request)
		cancel()
		if j.Take(request, chunk, err) {
			return
		}
		if err != nil {
			c, stop := s.clock.NewTimer(chunkRetryDelay)
			select {
			case <-c:
			case <-j.ctx.Done():
			}
			stop()
		}
	}
}

func (s *Server) fetchChunk(ctx context.Context, from raft.Member, request transport.ChunkRequest) (chunk transport.Chunk, err error) {
	defer panics.Recover(func() string { return "fetch chunk" }, &err)
	return s.options.Transport.FetchChunk(ctx, from, request)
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
	if err := g.replica.checkServable(meta.Index); err != nil {
		return chunk, err
	}
	key := chunkReaderKey{peer: raft.Member{ID: from.ID, Store: from.Store}, group: meta.Group, index: meta.Index}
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
	g.inbox.addFetchProgress(fetched{By: key.peer, Snapshot: meta, Offset: request.Offset + size})
	return transport.Chunk{Offset: request.Offset, Bytes: bytes, Last: request.Offset+size == meta.Size}, nil
}
