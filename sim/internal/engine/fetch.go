package engine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Settings of snapshot transfers. A transfer has several chunk requests in flight, each with one response.
const (
	chunkTimeout = 5 * time.Second
	chunkPause   = 100 * time.Millisecond
)

// startFetch starts a snapshot transfer. If a cancelled transfer still has its file open, the new one waits for it.
func (r *replica) startFetch(j *core.FetchJob) {
	if r.fetch != nil {
		if r.nextFetch != nil {
			r.nextFetch.Drop(context.Canceled)
			r.returnJob(r.nextFetch)
		}
		r.nextFetch = j
		return
	}
	r.fetch = j
	if r.host.world.faultsEnded {
		r.fetches++
	}
	// Sometimes fail a sync, so that the transfer must be resumed.
	if w, h := r.host.world, r.host; !w.faultsEnded && h.logsBeforeFault == nil && chance(w.diskRand, 0.08) {
		h.expectedDiskError, h.store.disk.rand = errDisk, w.diskRand
		h.store.disk.syncFailCountdown, h.store.disk.syncFailSuffix = 1, ".partial"
	}
	workers := 1 + r.host.world.jobRand.IntN(4)
	if e := r.host.world.plan.environment; e != nil && e.scale == 1 {
		workers = 1 // A server would shrink its chunks on this narrow link. These keep their size, and take 8 s each.
	}
	for range workers {
		r.chunkWorkers++
		r.host.after(r.stepDelay(j), func() { r.requestChunk(j) })
	}
}

// requestChunk sends the next chunk request of a transfer, if the transfer needs one.
func (r *replica) requestChunk(j *core.FetchJob) {
	h, w := r.host, r.host.world
	if r.core.Err() != nil {
		j.Drop(r.core.Err())
		r.endChunkWorker(j)
		return
	}
	request, ok := j.Want()
	if h.store.lostPower() {
		h.crash(h.downtime)
		return
	}
	if !ok || h.countEffect() {
		if h.up {
			r.endChunkWorker(j)
		}
		return
	}
	r.oracle.observeChunkRequest(r, request)
	answered := false
	take := func(chunk transport.Chunk, err error) {
		if answered {
			return
		}
		answered = true
		if request.Snapshot.IsStream() && chunk.Last && len(chunk.Bytes) > 0 {
			r.streamBytes = int(chunk.Offset) + len(chunk.Bytes)
		}
		done := j.Take(request, chunk, err)
		switch {
		case h.store.lostPower():
			h.crash(h.downtime)
		case h.countEffect():
		case done:
			r.endChunkWorker(j)
		case err != nil:
			h.after(chunkPause, func() { r.requestChunk(j) })
		default:
			h.after(r.stepDelay(j), func() { r.requestChunk(j) })
		}
	}
	from := w.findHost(j.From().ID, j.From().Store)
	h.afterChunkSilence(from, func() bool { return answered }, func() { take(transport.Chunk{}, context.DeadlineExceeded) })
	if w.net.isLost(h.number, from.number) {
		h.after(w.net.delay(), func() { take(transport.Chunk{}, transport.ErrUnreachable) })
		return
	}
	incarnation := h.incarnation
	broken := func() { h.runInProcess(incarnation, func() { take(transport.Chunk{}, transport.ErrUnreachable) }) }
	w.net.carry(h, from, streamChunks, 0, func() {
		w.serveChunk(h, from, request, func(chunk transport.Chunk, err error) {
			w.net.carry(from, h, streamChunks, len(chunk.Bytes), func() { h.runInProcess(incarnation, func() { take(chunk, err) }) }, broken)
		})
	}, broken)
}

// afterChunkSilence calls expire after chunkTimeout. It waits longer while a slow link may still bring the answer.
func (h *host) afterChunkSilence(peer *host, answered func() bool, expire func()) {
	h.after(chunkTimeout, func() {
		if !answered() && h.exchangesChunks(peer) {
			h.afterChunkSilence(peer, answered, expire)
			return
		}
		expire()
	})
}

// chunkBytesMax returns the size limit of a chunk.
func (p *Plan) chunkBytesMax() int {
	if p.environment != nil {
		return transport.ChunkBytesMax / p.environment.scale
	}
	return 700 // smaller than a real chunk, so that even a small snapshot needs several
}

// serveChunk answers a chunk request on the server that has the snapshot.
func (w *world) serveChunk(to, peer *host, request transport.ChunkRequest, answer func(transport.Chunk, error)) {
	if !peer.up {
		answer(transport.Chunk{}, transport.ErrUnreachable)
		return
	}
	by := raft.Member{ID: to.id, Store: to.identity.Store}
	serve := func() {
		chunk, offset, err := peer.readChunk(by, request)
		if err != nil {
			err = fmt.Errorf("%w: %w", transport.ErrChunkRefused, err)
		} else if g := request.Snapshot.Group; g >= 1 && int(g) <= len(peer.replicas) {
			in := &peer.replicas[g-1].inputs
			in.Fetched = append(in.Fetched, core.Fetched{By: by, Snapshot: request.Snapshot, Offset: offset})
		}
		if !w.net.isLost(peer.number, to.number) {
			answer(chunk, err)
		}
	}
	peer.after(peer.diskDelay(randomDuration(w.jobRand, w.plan.StepMax)), func() { peer.awaitStream(by, request, serve) })
}

// readChunk returns a chunk, and the offset to report as fetched.
func (h *host) readChunk(by raft.Member, request transport.ChunkRequest) (chunk transport.Chunk, offset int64, err error) {
	meta, core := request.Snapshot, h.replicas[request.Snapshot.Group-1].core
	if request.Offset < 0 || request.Offset >= meta.Size || request.BytesMax <= 0 {
		return chunk, 0, errors.New("the requested snapshot chunk is out of range")
	}
	if err := core.CheckServable(meta.Index); err != nil {
		return chunk, 0, err
	}
	if meta.IsStream() {
		request.BytesMax = int(h.chunkSize(request))
		return core.ReadStream(by, request)
	}
	file, err := h.store.files.Open(meta, request.Offset)
	if err != nil {
		return chunk, 0, err
	}
	bytes := make([]byte, h.chunkSize(request))
	_, err = io.ReadFull(file, bytes)
	offset = request.Offset + int64(len(bytes))
	return transport.Chunk{Offset: request.Offset, Bytes: bytes, Last: offset == meta.Size}, offset, errors.Join(err, file.Close())
}

// chunkSize chooses how many of the requested bytes a chunk has.
func (h *host) chunkSize(request transport.ChunkRequest) int64 {
	size, most := request.Snapshot.Size, int64(h.world.plan.chunkBytesMax())
	if h.world.userOracle != nil {
		most = max(most, size/4) // A user's snapshot can be very large, so limit the number of chunks.
	}
	if h.world.load == nil {
		most = 1 + h.world.netRand.Int64N(most)
	}
	return min(int64(request.BytesMax), most, size-request.Offset)
}

// endChunkWorker ends one of the transfer's concurrent request loops. The last one ends the transfer.
func (r *replica) endChunkWorker(j *core.FetchJob) {
	r.chunkWorkers--
	if r.chunkWorkers > 0 {
		return
	}
	j.Cancel()
	r.fetch = nil
	r.afterFileSyncs(j, func() { r.returnJob(j) })
	if next := r.nextFetch; next != nil {
		r.nextFetch = nil
		r.startFetch(next)
	}
}

// noTransport is the placeholder transport of simulated replicas. It is never used, because the simulator takes
// messages from the result of each turn and requests snapshot chunks itself.
type noTransport struct{}

// Start implements transport.Transport.
func (noTransport) Start(transport.Handler) error { return nil }

// Send implements transport.Transport.
func (noTransport) Send([]raft.Message) {}

// SetPeers implements transport.Transport.
func (noTransport) SetPeers([]raft.Member) {}

// Status implements transport.Transport.
func (noTransport) Status() transport.Status { return transport.Status{} }

// Close implements transport.Transport.
func (noTransport) Close() error { return nil }

// FetchChunk implements transport.Transport.
func (noTransport) FetchChunk(context.Context, raft.Member, transport.ChunkRequest) (transport.Chunk, error) {
	return transport.Chunk{}, transport.ErrUnreachable
}
