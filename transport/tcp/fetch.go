package tcp

import (
	"context"
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// pendingFetch is a chunk request that waits for its response.
type pendingFetch struct {
	request transport.ChunkRequest
	result  chan fetchResult // result has a capacity of one, so sending never blocks.
}

type fetchResult struct {
	chunk transport.Chunk
	err   error
}

// complete delivers the result. Only the goroutine that removed the fetch from the stream's map calls it, and only
// once.
func (f *pendingFetch) complete(chunk transport.Chunk, err error) {
	f.result <- fetchResult{chunk, err}
}

// FetchChunk implements transport.Transport. It fails immediately if the peer is not connected, so callers should wait
// before retrying.
func (t *Transport) FetchChunk(ctx context.Context, from raft.Member, request transport.ChunkRequest) (transport.Chunk, error) {
	if t.ctx.Err() != nil {
		return transport.Chunk{}, transport.ErrClosed
	}
	request.BytesMax = min(request.BytesMax, transport.ChunkBytesMax)
	if request.BytesMax < 1 || request.Offset < 0 {
		return transport.Chunk{}, fmt.Errorf("tcp: invalid request for a chunk of %d bytes at offset %d", request.BytesMax, request.Offset)
	}
	p := t.findPeer(peerKey{from.ID, from.Store})
	if p == nil {
		return transport.Chunk{}, fmt.Errorf("%w: server %d with store %s is not a peer", transport.ErrUnreachable, from.ID, from.Store)
	}
	id, f, err := p.chunks.queueFetch(request)
	if err != nil {
		return transport.Chunk{}, err
	}
	select {
	case got := <-f.result:
		if t.ctx.Err() != nil && got.err != nil {
			return transport.Chunk{}, transport.ErrClosed
		}
		return got.chunk, got.err
	case <-ctx.Done():
		p.chunks.takeFetch(id)
		return transport.Chunk{}, ctx.Err()
	}
}

// queueFetch queues a chunk request, and returns its id and the fetch to wait for.
func (l *stream) queueFetch(request transport.ChunkRequest) (uint64, *pendingFetch, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.state == streamDown {
		return 0, nil, fmt.Errorf("%w: %w", transport.ErrUnreachable, l.err)
	}
	l.fetchSeq++
	frame := wire.AppendChunkRequest(nil, wire.ChunkRequest{
		ID: l.fetchSeq, Snapshot: request.Snapshot, Offset: request.Offset, BytesMax: request.BytesMax,
	})
	if l.queuedBytes > 0 && l.queuedBytes+len(frame) > l.bytesMax {
		return 0, nil, fmt.Errorf("%w: too many snapshot chunk requests are queued", transport.ErrUnreachable)
	}
	f := &pendingFetch{request: request, result: make(chan fetchResult, 1)}
	l.fetches[l.fetchSeq] = f
	l.queue.addFrame(frame)
	l.addQueuedBytes(len(frame))
	l.wakeWriter()
	return l.fetchSeq, f, nil
}

// takeFetch removes and returns the fetch with this id. It returns nil if the fetch was cancelled or already taken.
func (l *stream) takeFetch(id uint64) *pendingFetch {
	l.mu.Lock()
	defer l.mu.Unlock()
	f := l.fetches[id]
	delete(l.fetches, id)
	return f
}

// readLoop reads an outbound connection. It receives keepalives and, on the chunks stream, responses to chunk requests.
func (l *stream) readLoop(frames *wire.FrameReader) error {
	for {
		f, err := frames.Next()
		if err != nil {
			return err
		}
		l.peer.transport.receivedBytes.Add(uint64(f.Size()))
		switch {
		case f.Type == wire.FrameKeepalive:
		case f.Type == wire.FrameChunk && l.kind == wire.LaneChunks:
			err = l.handleChunk(f)
		case f.Type == wire.FrameChunkRefusal && l.kind == wire.LaneChunks:
			err = l.handleChunkRefusal(f)
		default:
			err = fmt.Errorf("%w: unexpected frame of type %d on the connection for %s", wire.ErrMalformed, f.Type, l.kind)
		}
		if err != nil {
			return err
		}
	}
}

func (l *stream) handleChunk(frame wire.Frame) error {
	c, err := wire.DecodeChunk(frame)
	if err != nil {
		return err
	}
	f := l.takeFetch(c.ID)
	if f == nil {
		return nil // The caller has cancelled the fetch.
	}
	if c.Offset != f.request.Offset || len(c.Bytes) > f.request.BytesMax {
		err = fmt.Errorf("%w: received a chunk of %d bytes at offset %d, but requested up to %d bytes at offset %d",
			wire.ErrMalformed, len(c.Bytes), c.Offset, f.request.BytesMax, f.request.Offset)
		f.complete(transport.Chunk{}, fmt.Errorf("the peer sent an invalid snapshot chunk (%w), so the connection was closed (%w)",
			err, transport.ErrUnreachable))
		return err
	}
	f.complete(transport.Chunk{Offset: c.Offset, Bytes: c.Bytes, Last: c.Last}, nil)
	return nil
}

func (l *stream) handleChunkRefusal(frame wire.Frame) error {
	r, err := wire.DecodeChunkRefusal(frame)
	if err != nil {
		return err
	}
	if f := l.takeFetch(r.ID); f != nil {
		f.complete(transport.Chunk{}, fmt.Errorf("%w: server %d: %s", transport.ErrChunkRefused, l.peer.id, r.Reason))
	}
	return nil
}
