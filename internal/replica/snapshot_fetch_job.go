package replica

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/statestream"
	"github.com/oarlock/oarlock/internal/system/errno"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// FetchJob downloads a snapshot from another server and makes it durable. If an earlier transfer of the same snapshot
// was interrupted, the job resumes it. A FetchJob may run concurrently with any other job.
//
// Step requests one chunk and waits for it. To keep several requests in flight, call Want and Take from several
// goroutines until the job is done, and do not call Step.
type FetchJob struct {
	jobResult
	transport transport.Transport
	snapshots persistentlog.Snapshots
	stream    *statestream.Receiver // takes the place of snapshots if the leader has offered a stream
	install   raft.Install
	space     *DiskSpace // tracks free disk space; nil if the log does not report it
	ctx       context.Context
	cancel    context.CancelFunc

	// afterNoSpace means that the previous fetch has filled the disk. This one then begins only if the snapshot can fit.
	afterNoSpace bool

	mu           sync.Mutex
	writer       persistentlog.SnapshotWriter
	missing      []chunkRange // the ranges that remain to be requested, in order
	outOfOrder   map[int64]transport.Chunk
	offset       int64      // the number of bytes written to the file
	size         int64      // the snapshot's size; for a stream, an upper limit until its last chunk has arrived
	writing      bool       // one goroutine is writing without mu, while the others keep fetching
	changed      *sync.Cond // signalled when a write, a request or the job ends
	failures     int        // the number of consecutive failed requests
	ended        bool
	retryableErr error // why the fetch was abandoned; the replica keeps running
}

type chunkRange struct{ from, to int64 }

// fetchFailuresMax is the number of consecutive failed requests after which a fetch is abandoned and the leader is
// notified. The downloaded data is kept for the next attempt. A stream has no next attempt, so only a timeout ends it.
const fetchFailuresMax = 8

// fetchAheadBytesMax limits how far requests run ahead of the file, because the chunks in between are held in memory.
// The file falls behind while the disk is busy or one chunk is delayed.
const fetchAheadBytesMax = statestream.WindowBytes

func newFetchJob(t transport.Transport, s persistentlog.Snapshots, install raft.Install) *FetchJob {
	j := &FetchJob{transport: t, snapshots: s, install: install, size: install.Snapshot.Size, outOfOrder: make(map[int64]transport.Chunk)}
	j.ctx, j.cancel = context.WithCancel(context.Background())
	j.changed = sync.NewCond(&j.mu)
	return j
}

// Lane implements Job.
func (j *FetchJob) Lane() Lane { return LaneFetch }

// From returns the ID and Store of the server from which the snapshot is fetched.
func (j *FetchJob) From() raft.Member {
	return raft.Member{ID: j.install.From, Store: j.install.FromStore}
}

// Cancel asks the job to stop as soon as possible. Data that was already downloaded is kept.
func (j *FetchJob) Cancel() { j.cancel() }

// Failing reports whether the last chunk request failed. If so, the caller should wait briefly before retrying.
func (j *FetchJob) Failing() bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.failures > 0
}

// Step implements Job.
func (j *FetchJob) Step() (done bool) {
	request, ok := j.Want()
	if !ok {
		return true
	}
	chunk, err := j.transport.FetchChunk(j.ctx, j.From(), request)
	return j.Take(request, chunk, err)
}

// Want returns the next chunk request to send. ok is false if the job is done or all remaining chunks have already been
// requested. If the next chunk is 8 MiB or more ahead of the data written to disk, Want blocks until another goroutine
// calls Take.
func (j *FetchJob) Want() (request transport.ChunkRequest, ok bool) {
	return j.WantUpTo(transport.ChunkBytesMax)
}

// WantUpTo is like Want, with a limit on the size of the chunk.
func (j *FetchJob) WantUpTo(bytesMax int64) (request transport.ChunkRequest, ok bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	defer panics.Recover(func() string { return "fetch snapshot" }, &j.err)
	if j.ended || j.err != nil {
		return request, false
	}
	meta := j.install.Snapshot
	if j.writer == nil {
		if err := j.openFile(meta); err != nil {
			j.end(err)
			return request, false
		}
	}
	for j.hasMoreToRequest() && j.missing[0].from-j.offset >= fetchAheadBytesMax {
		j.changed.Wait()
	}
	if !j.hasMoreToRequest() {
		return request, false
	}
	next := &j.missing[0]
	request = transport.ChunkRequest{
		Snapshot: meta, Offset: next.from, BytesMax: int(min(next.to-next.from, bytesMax)),
	}
	if next.from += int64(request.BytesMax); next.from == next.to {
		j.missing = j.missing[1:]
	}
	return request, true
}

// hasMoreToRequest reports whether the job is running, and a range remains to be requested. The caller must hold mu.
func (j *FetchJob) hasMoreToRequest() bool { return !j.ended && j.err == nil && len(j.missing) > 0 }

func (j *FetchJob) openFile(meta raft.SnapshotMeta) error {
	if j.stream != nil {
		j.writer, j.missing = streamWriter{j.stream}, []chunkRange{{0, j.size}}
		return nil
	}
	if j.afterNoSpace && j.space.cannotHold(meta.Size) {
		return persistentlog.ErrNoSpace
	}
	w, err := j.snapshots.Create(meta)
	if err != nil {
		return err
	}
	j.writer, j.offset = w, w.Offset()
	if j.offset < meta.Size {
		j.missing = append(j.missing, chunkRange{j.offset, meta.Size})
		return nil
	}
	j.commitFile() // an earlier attempt had already downloaded everything
	return nil
}

// Take delivers the response to a request returned by Want and reports whether the job is done.
func (j *FetchJob) Take(request transport.ChunkRequest, chunk transport.Chunk, err error) (done bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	defer func() {
		done = j.ended || j.err != nil
		j.changed.Broadcast()
	}()
	defer panics.Recover(func() string { return "fetch snapshot" }, &j.err)
	if j.ended {
		return
	}
	n, end := int64(len(chunk.Bytes)), request.Offset+int64(request.BytesMax)
	endsStream := j.stream != nil && chunk.Last
	makesProgress := n > 0 || endsStream // Otherwise the same range could be requested for ever.
	fitsRequest := chunk.Offset == request.Offset && n <= int64(request.BytesMax)
	isUsable := makesProgress && fitsRequest
	switch {
	case j.ctx.Err() != nil:
		j.end(j.ctx.Err())
		return
	case err == nil && !isUsable:
		err = fmt.Errorf("%w: received %d bytes at offset %d, but requested %d at offset %d", transport.ErrChunkRefused, n, chunk.Offset, request.BytesMax, request.Offset)
	}
	if err != nil {
		j.requestAgain(request.Offset, end)
		j.failures++
		hasFailedTooOften := j.failures >= fetchFailuresMax && j.stream == nil // A stream cannot resume, so it keeps trying.
		if hasFailedTooOften || errors.Is(err, transport.ErrChunkRefused) {
			j.end(err)
		}
		return
	}
	j.failures = 0
	if endsStream {
		j.size = min(j.size, chunk.Offset+n)
		j.missing = slices.DeleteFunc(j.missing, func(r chunkRange) bool { return r.from >= j.size })
	}
	j.requestAgain(request.Offset+n, end)
	if n > 0 {
		j.outOfOrder[chunk.Offset] = chunk
	}
	j.writeReceived()
	return
}

// requestAgain makes a range the next one to be requested, unless it is empty or beyond the end.
func (j *FetchJob) requestAgain(from, to int64) {
	if from < min(to, j.size) {
		j.missing = append([]chunkRange{{from, to}}, j.missing...)
	}
}

// writeReceived writes the chunks that continue the file. If another goroutine is already writing, that goroutine also
// writes the new chunks.
func (j *FetchJob) writeReceived() {
	if j.writing {
		return
	}
	for {
		chunk, ok := j.outOfOrder[j.offset]
		if !ok {
			break
		}
		delete(j.outOfOrder, j.offset)
		err := j.writeUnlocked(chunk.Bytes)
		if j.ended {
			return // the job ended during the write
		}
		if err != nil {
			j.end(err)
			return
		}
		j.offset += int64(len(chunk.Bytes))
	}
	if j.offset >= j.size {
		j.commitFile()
	}
}

// writeUnlocked releases mu while it writes to the file.
func (j *FetchJob) writeUnlocked(b []byte) error {
	w := spaceLimitedWriter{j.writer, j.space}
	j.writing = true
	j.mu.Unlock()
	defer func() {
		j.mu.Lock()
		j.writing = false
		j.changed.Broadcast()
	}()
	_, err := w.Write(b)
	return err
}

func (j *FetchJob) commitFile() {
	w := j.writer
	j.writer = nil
	_, err := w.Commit()
	j.end(err)
}

func (j *FetchJob) end(err error) {
	if j.ended {
		return
	}
	j.ended = true
	j.cancel()
	j.changed.Broadcast()
	for j.writing {
		j.changed.Wait() // the file must not be aborted during a write
	}
	if j.writer != nil {
		// The partial file is kept for the next attempt, unless the log needs its disk space.
		err = errors.Join(err, j.writer.Abort(!errors.Is(err, persistentlog.ErrNoSpace)))
		j.writer = nil
	}
	if err != nil {
		j.retryableErr = fmt.Errorf("cannot fetch snapshot at %d from server %d: %w", j.install.Snapshot.Index, j.install.From, err)
	}
	j.outOfOrder, j.missing = nil, nil
}

// Drop implements Job.
func (j *FetchJob) Drop(why error) {
	j.cancel()
	j.mu.Lock()
	defer j.mu.Unlock()
	defer panics.Recover(func() string { return "drop snapshot" }, &j.err)
	j.end(why)
}

func (j *FetchJob) finish(r *Replica, now time.Duration) {
	if r.stopErr == nil {
		r.fetcher.finishJob(now, j)
	}
}

// snapshotFetcher downloads the snapshot that a leader has offered, and installs it.
type snapshotFetcher struct {
	basePart
	job       *FetchJob // the fetch that is running or whose snapshot awaits installation, or nil
	postponed *FetchJob // a finished job whose snapshot could not be installed yet, or nil

	unfit  raft.Index // the index of a snapshot that did not fit on the disk, while that is listed as a problem
	failed raft.Index // the index of a snapshot whose failed fetch was reported, until the replica has reached it
	// lackedSpace means that the latest fetch has ended with ErrNoSpace, and so has left no partial file.
	lackedSpace bool
}

func (f *snapshotFetcher) startJob(install raft.Install) {
	r := f.r
	if f.job != nil {
		f.job.Cancel()
	}
	r.incoming.cancel(errStreamObsolete)
	if install.Snapshot.IsStream() {
		f.job = r.incoming.start(install)
	} else {
		f.job = newFetchJob(r.shared.options.Transport, r.shared.options.Snapshots, install)
		f.job.space, f.job.afterNoSpace = r.shared.Space, f.lackedSpace
	}
	if f.job == nil {
		return
	}
	r.addJob(f.job)
	if !f.lackedSpace { // The leader repeats its offer with every heartbeat.
		r.emitEvent(Event{Kind: EventSnapshotFetch, Server: install.From, Index: install.Snapshot.Index})
	}
	f.lackedSpace = false
}

func (f *snapshotFetcher) finishJob(now time.Duration, j *FetchJob) {
	r := f.r
	if j.err != nil {
		r.fail(fmt.Errorf("cannot fetch snapshot: %w", j.err))
		return
	}
	if j != f.job {
		return // a newer fetch has replaced this one
	}
	if j.stream != nil {
		r.incoming.finishFetch(j)
		return
	}
	if r.incoming.job != nil { // Whether a state must be kept is unknown until the cancelled stream has ended.
		f.postpone(j)
		return
	}
	f.job, f.lackedSpace = nil, errors.Is(j.retryableErr, persistentlog.ErrNoSpace)
	if j.retryableErr != nil {
		f.reportFailure(j)
		unusable := errors.Is(j.retryableErr, transport.ErrChunkRefused) || errors.Is(j.retryableErr, persistentlog.ErrDamaged)
		r.node.InstallFailed(now, j.install.Snapshot, unusable)
		return
	}
	f.clearProblem()
	if r.replacement.keepStateBeforeInstall(now, j) {
		return
	}
	meta := j.install.Snapshot
	if !r.applier.ReplaceLog(meta.Index, func() bool { return r.node.Installed(now, meta) }) {
		f.postpone(j)
	}
}

// reportFailure logs the failed fetch of a file.
func (f *snapshotFetcher) reportFailure(j *FetchJob) {
	r, why := f.r, j.retryableErr
	if errors.Is(why, persistentlog.ErrNoSpace) || errno.Is(why, syscall.ENOSPC) {
		f.reportUnfit(j.install, fmt.Errorf("group %d needs %s of free disk space for a snapshot, and as much again for a state on disk: %w",
			r.group.ID, FormatMiB(j.install.Snapshot.Size), why))
		return
	}
	f.emitFailure(j.install, why)
}

// emitFailure reports a failed fetch of a file or a stream. A later turn reports that the problem is resolved.
func (f *snapshotFetcher) emitFailure(install raft.Install, why error) {
	f.failed = install.Snapshot.Index
	f.r.emitEvent(Event{Kind: EventProblem, Server: install.From, Err: why})
}

// reportUnfit lists a lack of space as a problem, because the disk no longer looks full once the partial data is deleted.
func (f *snapshotFetcher) reportUnfit(install raft.Install, why error) {
	f.unfit = install.Snapshot.Index
	if f.r.setProblem(f.problemName(), why) {
		f.emitFailure(install, why)
	}
}

// forget cancels a stream's fetch, and ignores its result.
func (f *snapshotFetcher) forget(j *FetchJob) {
	j.Cancel()
	if f.job == j {
		f.job = nil
	}
}

func (f *snapshotFetcher) problemName() string { return fmt.Sprintf("fetch %d", f.r.group.ID) }

func (f *snapshotFetcher) clearProblem() {
	f.unfit, f.lackedSpace = 0, false
	f.r.setProblem(f.problemName(), nil)
}

// turn clears the problem if the replica has caught up without the snapshot, for example from another leader's log.
func (f *snapshotFetcher) turn(time.Duration) {
	if f.unfit != 0 && f.r.applied >= f.unfit {
		f.clearProblem()
	}
	hasReachedFailed := f.failed != 0 && f.r.applied >= f.failed
	// The index alone proves nothing if the replica needs the snapshot to replace a lost or wrong state.
	if hasReachedFailed && f.r.hasState() && f.r.quarantine.refusal == nil {
		f.failed = 0
		f.r.emitEvent(ResolvedEvent("this server has caught up after a failed snapshot fetch"))
	}
}

// postpone keeps a finished download whose snapshot cannot be installed yet, so that a later turn can try again.
func (f *snapshotFetcher) postpone(j *FetchJob) { f.job, f.postponed = j, j }

func (f *snapshotFetcher) retryPostponed(now time.Duration) {
	if j := f.postponed; j != nil {
		f.postponed = nil
		f.finishJob(now, j)
	}
}

// abort cancels the running fetch, if there is one, and reports that to the Node.
func (f *snapshotFetcher) abort(now time.Duration) {
	if j := f.job; j != nil {
		j.Cancel()
		f.job = nil
		f.r.node.InstallFailed(now, j.install.Snapshot, false)
	}
}

func (f *snapshotFetcher) stop(error) {
	if f.job != nil {
		f.job.Cancel()
	}
}

// Context is cancelled when the job ends or is cancelled.
func (j *FetchJob) Context() context.Context { return j.ctx }
