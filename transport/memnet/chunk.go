package memnet

import (
	"bytes"
	"context"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// chunkTimeout is how long FetchChunk waits before it reports a lost request or response.
const chunkTimeout = time.Second

// FetchChunk implements transport.Transport. Simulated faults apply to both the request and the response. If either is
// lost, FetchChunk fails after one second with an error that matches transport.ErrUnreachable.
func (e *Endpoint) FetchChunk(ctx context.Context, from raft.Member, request transport.ChunkRequest) (transport.Chunk, error) {
	request.BytesMax = min(request.BytesMax, transport.ChunkBytesMax)
	if request.BytesMax < 1 || request.Offset < 0 {
		return transport.Chunk{}, fmt.Errorf("memnet: invalid request for a chunk of %d bytes at offset %d", request.BytesMax, request.Offset)
	}
	meta, err := wire.DecodeSnapshotMeta(wire.AppendSnapshotMeta(nil, request.Snapshot))
	if err != nil {
		return transport.Chunk{}, err
	}
	request.Snapshot = meta

	n := e.network
	n.mu.Lock()
	if e.closed || !e.started {
		n.mu.Unlock()
		return transport.Chunk{}, transport.ErrClosed
	}
	to, err := n.resolve(e, peerKey{from.ID, from.Store})
	if err != nil {
		n.mu.Unlock()
		return transport.Chunk{}, err
	}
	l := e.linkTo(to, wire.LaneChunks)
	there, back := l.drawFaults(n.faultsOn(l.direction)), l.drawFaults(n.faultsOn(direction{from.ID, e.local.Server}))
	n.mu.Unlock()

	if err := e.simulateTransit(ctx, to, l.direction, there); err != nil {
		return transport.Chunk{}, err
	}
	select {
	case l.serving <- struct{}{}:
	default:
		select {
		case l.serving <- struct{}{}:
		case <-ctx.Done():
			return transport.Chunk{}, ctx.Err()
		case <-e.done:
			return transport.Chunk{}, transport.ErrClosed
		case <-to.done:
			return transport.Chunk{}, serverClosedError(from.ID)
		}
	}
	answer, err := e.requestChunk(ctx, to, l, request)
	if err != nil {
		return transport.Chunk{}, err
	}
	if err := e.simulateTransit(ctx, to, direction{from.ID, e.local.Server}, back); err != nil {
		return transport.Chunk{}, err
	}
	return answer, nil
}

// simulateTransit waits for the delay of a request or response, and returns an error if it is lost.
func (e *Endpoint) simulateTransit(ctx context.Context, to *Endpoint, w direction, f faultDecision) error {
	wait := f.delays[0]
	e.network.mu.Lock()
	lost := f.lost || e.network.cuts[w]
	e.network.mu.Unlock()
	if lost {
		wait = chunkTimeout
	}
	if wait > 0 {
		timer := time.NewTimer(wait)
		defer timer.Stop()
		select {
		case <-timer.C:
		case <-ctx.Done():
			return ctx.Err()
		case <-e.done:
			return transport.ErrClosed
		case <-to.done:
			return serverClosedError(to.local.Server)
		}
	}
	if lost {
		return fmt.Errorf("%w: the connection to server %d was lost", transport.ErrUnreachable, to.local.Server)
	}
	return nil
}

func serverClosedError(id raft.ServerID) error {
	return fmt.Errorf("%w: server %d was closed", transport.ErrUnreachable, id)
}

type chunkResult struct {
	chunk transport.Chunk
	err   error
}

// requestChunk calls the other side's handler. The caller has acquired the semaphore l.serving. It is released when the
// handler returns, even if the caller has stopped waiting.
func (e *Endpoint) requestChunk(ctx context.Context, to *Endpoint, l *link, request transport.ChunkRequest) (transport.Chunk, error) {
	n := e.network
	n.mu.Lock()
	entered := to.beginHandlerCall()
	n.mu.Unlock()
	if !entered {
		<-l.serving
		return transport.Chunk{}, serverClosedError(to.local.Server)
	}
	answer := make(chan chunkResult, 1)
	go func() {
		defer to.endHandlerCall()
		chunk, err := to.serveChunk(raft.Member{ID: e.local.Server, Store: e.local.Store}, request)
		<-l.serving
		answer <- chunkResult{chunk, err}
	}()
	select {
	case got := <-answer:
		if got.err != nil {
			return transport.Chunk{}, fmt.Errorf("%w: server %d: %w", transport.ErrChunkRefused, to.local.Server, got.err)
		}
		return got.chunk, nil
	case <-ctx.Done():
		return transport.Chunk{}, ctx.Err()
	case <-e.done:
		return transport.Chunk{}, transport.ErrClosed
	}
}

// serveChunk calls Handler.ServeChunk. Only the text of an error is returned, as on a real network.
func (e *Endpoint) serveChunk(from raft.Member, request transport.ChunkRequest) (chunk transport.Chunk, err error) {
	defer e.recoverHandlerPanic("ServeChunk", &err)
	chunk, err = e.handler.ServeChunk(from, request)
	if err == nil && (chunk.Offset != request.Offset || len(chunk.Bytes) > request.BytesMax) {
		err = fmt.Errorf("received %d bytes at offset %d, but requested up to %d bytes at offset %d",
			len(chunk.Bytes), chunk.Offset, request.BytesMax, request.Offset)
	}
	if err != nil {
		return transport.Chunk{}, fmt.Errorf("%s", err.Error())
	}
	chunk.Bytes = bytes.Clone(chunk.Bytes)
	return chunk, nil
}
