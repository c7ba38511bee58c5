package replica

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/statestream"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

const (
	// streamIdleTimeout is how long a stream stays open while its member responds, but reads nothing new.
	streamIdleTimeout = 2 * time.Minute
	// streamInstallTimeout takes its place once the member has the whole stream.
	streamInstallTimeout = 10 * time.Minute
	// After streamFailuresMax failed streams a member gets files, whose transfer can resume after a restart.
	streamFailuresMax = 2
	// streamFailureMemory is how long failures count after the last progress of a file. A file may not fit where a stream does.
	streamFailureMemory = 5 * time.Minute
)

var errStreamWithdrawn = errors.New("the leader has withdrawn the stream")

// outgoingStreams sends a leader's state to members without a snapshot file (design/storage.md#streams). Each stream
// has its own snapshot of the state machine, so the snapshotter continues with sync points and backups.
type outgoingStreams struct {
	basePart
	enabled  bool
	open     []*outgoingStream
	offered  sync.Map // the *outgoingStream for each offered id; chunk requests read it outside a turn
	failures []streamFailures
	demands  []raft.StreamDemand // kept for reuse
	count    uint32              // the number of streams so far
	retryAt  time.Duration       // the earliest time for a capture after one that has failed
}

type outgoingStream struct {
	to     raft.Member // only ID and Store are set
	sender *statestream.Sender
	meta   raft.SnapshotMeta // zero until the state is captured

	logBytes int64 // logSizeIndex.totalBytes at the capture
	seen     statestream.Progress
	seenAt   time.Duration // when seen last changed
}

type streamFailures struct {
	of    raft.Member
	count int
	at    time.Duration
}

// UseStreams lets replicas stream states. Only Open and oarlock's own simulator call it, because the jobs of a stream
// block until other jobs have run.
func (s *Shared) UseStreams() { s.streams = true }

func (o *outgoingStreams) load(*raft.State) error {
	o.enabled = o.r.shared.streams && apply.Streams(o.r.group.StateMachine)
	return nil
}

func (o *outgoingStreams) find(to raft.Member) *outgoingStream {
	if k := slices.IndexFunc(o.open, func(s *outgoingStream) bool { return s.to == to }); k >= 0 {
		return o.open[k]
	}
	return nil
}

// canCapture reports whether a stream could begin now.
func (o *outgoingStreams) canCapture() bool {
	r := o.r
	return r.hasState() && r.quarantine.refusal == nil && !r.space.Full && !r.isUploading() && !r.identity.mayBeWrongProgram()
}

// serves reports whether a member that accepts streams gets one. It does not wait for one if a file is ready.
func (o *outgoingStreams) serves(to raft.Member) bool {
	r := o.r
	if !r.snapshots.onDemand() || r.restoreErr != nil {
		return false
	}
	if slices.ContainsFunc(o.failures, func(f streamFailures) bool { return f.of == to && f.count >= streamFailuresMax }) {
		return false
	}
	return !r.snapshots.hasFile() || o.canCapture() || o.find(to) != nil
}

// noteMessage ends a stream that its member has abandoned, and hides from the Node that a member accepts streams if it
// must get files.
func (o *outgoingStreams) noteMessage(now time.Duration, m *raft.Message) {
	if m.Type != raft.MessageAppendResponse && m.Type != raft.MessageHeartbeatResponse {
		return
	}
	if !o.enabled {
		m.SetAcceptsStreams(false)
		return
	}
	from := SenderOf(m)
	// Only raft.Node.InstallFailed rejects without a round.
	isFailedInstall := m.Reject && m.Round == 0 && m.Term == o.r.term
	if s := o.find(from); s != nil && isFailedInstall && m.PrevIndex == s.meta.Index {
		if m.WantSnapshot {
			o.countFailure(now, from)
		}
		if m.WantSnapshot || s.sender.Progress().Started {
			o.end(now, s, errStreamWithdrawn)
		}
		m.WantSnapshot = false // The leader's file, if it has one, is not at fault.
	}
	if m.Type == raft.MessageHeartbeatResponse && !m.WantSnapshot && m.Match > o.r.retention.compacted { // It has caught up.
		o.failures = slices.DeleteFunc(o.failures, func(f streamFailures) bool { return f.of == from })
	}
	m.SetAcceptsStreams(m.AcceptsStreams() && o.serves(from))
}

// turn ends the streams that cannot succeed, and begins one for each member that needs it.
func (o *outgoingStreams) turn(now time.Duration) {
	if !o.enabled {
		return
	}
	r := o.r
	o.forgetFailures(now)
	o.demands = r.node.StreamDemands(o.demands[:0], now, r.memberTimeout())
	for _, s := range slices.Clone(o.open) {
		o.check(now, s)
	}
	for _, d := range o.demands {
		to := raft.Member{ID: d.Member.ID, Store: d.Member.Store}
		isDue := o.find(to) == nil && now >= o.retryAt
		isStateNewEnough := r.applied >= d.Index // A member that has lost its state may be unable to use an older one.
		if isDue && isStateNewEnough && o.serves(to) && o.canCapture() {
			o.capture(to)
		}
	}
}

// check ends a stream that its member no longer waits for, or that must not continue.
func (o *outgoingStreams) check(now time.Duration, s *outgoingStream) {
	if progress := s.sender.Progress(); progress != s.seen {
		s.seen, s.seenAt = progress, now
	}
	k := slices.IndexFunc(o.demands, func(d raft.StreamDemand) bool { return d.Member.ID == s.to.ID && d.Member.Store == s.to.Store })
	var why error
	switch {
	case k < 0 && s.seen.Sent:
		o.end(now, s, errStreamWithdrawn)
		return
	case k < 0 || !o.demands[k].Offered.Same(s.meta):
		why = errStreamWithdrawn
	case !s.meta.IsZero():
		why = o.obstacle(now, s)
	}
	if why == nil {
		return
	}
	if s.seen.Started {
		o.countFailure(now, s.to)
	}
	o.end(now, s, why)
}

// obstacle returns why an offered stream must end, or nil.
func (o *outgoingStreams) obstacle(now time.Duration, s *outgoingStream) error {
	r, timeout := o.r, streamIdleTimeout
	if s.seen.Sent {
		timeout = streamInstallTimeout
	}
	// An open snapshot keeps the values that commands overwrite, which are about as large as the commands.
	heldBytes := r.retention.sizes.totalBytes - s.logBytes
	space := r.shared.Space.lastKnown()
	exceedsLowSpace := r.space.Low && space != nil && heldBytes > space.Free
	outgrowsDisk := r.space.Full || exceedsLowSpace
	switch {
	case outgrowsDisk && !s.seen.Sent:
		return errors.New("the leader needs the disk space that the stream holds")
	case now-s.seenAt >= timeout:
		return fmt.Errorf("the stream has not advanced for %v", timeout)
	}
	return r.CheckServable(s.meta.Index)
}

// end closes a stream. Its sendJob then closes the state machine's snapshot.
func (o *outgoingStreams) end(now time.Duration, s *outgoingStream, why error) {
	o.open = slices.DeleteFunc(o.open, func(other *outgoingStream) bool { return other == s })
	s.sender.Close(why)
	if !s.meta.IsZero() {
		o.offered.Delete(s.meta.Checksum)
		o.r.node.OfferStream(now, s.to, raft.SnapshotMeta{})
	}
}

// fail ends a stream after an error of the state machine.
func (o *outgoingStreams) fail(now time.Duration, s *outgoingStream, why error) {
	o.retryAt = now + o.r.group.HeartbeatInterval
	o.end(now, s, why)
	if !errors.Is(why, apply.ErrUploading) {
		o.countFailure(now, s.to)
		o.r.emitEvent(Event{Kind: EventProblem, Server: s.to.ID, Err: fmt.Errorf("cannot stream the state to server %d: %w", s.to.ID, why)})
	}
}

func (o *outgoingStreams) countFailure(now time.Duration, of raft.Member) {
	k := slices.IndexFunc(o.failures, func(f streamFailures) bool { return f.of == of })
	if k < 0 {
		k, o.failures = len(o.failures), append(o.failures, streamFailures{of: of})
	}
	o.failures[k].count++
	o.failures[k].at = now
}

// forgetFailures drops the failures of members for which neither a stream nor a file has been under way for a while.
func (o *outgoingStreams) forgetFailures(now time.Duration) {
	if len(o.failures) == 0 {
		return
	}
	r := o.r
	fileAdvances := r.snapshots.isWritingForMember() || r.node.SnapshotDemand(now, r.memberTimeout()).Downloading != 0
	for k, f := range o.failures {
		if fileAdvances || o.find(f.of) != nil {
			o.failures[k].at = now
		}
	}
	o.failures = slices.DeleteFunc(o.failures, func(f streamFailures) bool { return now-f.at >= streamFailureMemory })
}

// capture begins a stream. It is offered once the state is captured.
func (o *outgoingStreams) capture(to raft.Member) {
	r := o.r
	s := &outgoingStream{to: to, sender: statestream.NewSender(), logBytes: r.retention.sizes.totalBytes}
	o.open = append(o.open, s)
	applier := r.applier
	var image *apply.Image
	var err error
	r.addJob(&funcJob{
		what: "capture the state for a stream", lane: LaneApply,
		abandon: func() { (&WriteJob{image: image}).Drop(wire.ErrClosed) },
		run: func() error {
			image, err = applier.Capture()
			return nil
		},
		then: func(now time.Duration, j *funcJob) {
			r.fail(j.failure)
			switch {
			case image != nil:
				o.offer(now, s, image)
			case err != nil && slices.Contains(o.open, s):
				o.fail(now, s, err)
			}
		},
	})
}

// sendJob writes a captured state into a stream, as fast as the member reads it.
type sendJob struct {
	funcJob
	sender *statestream.Sender
}

// Waits reports whether Step would block. Only a simulator needs it.
func (j *sendJob) Waits() bool { return j.sender.Waits() }

// offer offers a captured state, unless its stream has ended meanwhile. In both cases a sendJob closes the image.
func (o *outgoingStreams) offer(now time.Duration, s *outgoingStream, image *apply.Image) {
	r := o.r
	if slices.Contains(o.open, s) {
		o.count++
		s.meta, s.seenAt = image.Meta.AsStream(uint32(r.term)<<16+o.count), now
		o.offered.Store(s.meta.Checksum, s)
		r.node.OfferStream(now, s.to, s.meta)
	}
	ctx := r.ctx
	var err error
	r.addJob(&sendJob{sender: s.sender, funcJob: funcJob{
		what: fmt.Sprintf("stream the state at %d", image.Meta.Index), lane: LaneStream,
		abandon: func() { (&WriteJob{image: image}).Drop(wire.ErrClosed) },
		run: func() error {
			defer func() { err = errors.Join(err, image.Close()) }()
			err = s.sender.Produce(func(w io.Writer) error { return image.Write(ctx, w) })
			return nil
		},
		then: func(now time.Duration, j *funcJob) {
			r.fail(j.failure)
			if err != nil && slices.Contains(o.open, s) {
				o.fail(now, s, err)
			}
		},
	}})
}

// oldestRead returns the lowest index of a stream that a member is reading, or zero.
func (o *outgoingStreams) oldestRead() (index raft.Index) {
	for _, s := range o.open {
		isOldest := index == 0 || s.meta.Index < index
		if s.seen.Started && isOldest {
			index = s.meta.Index
		}
	}
	return index
}

func (o *outgoingStreams) hasOpenWork() bool { return len(o.open) > 0 }

func (o *outgoingStreams) stop(why error) {
	for _, s := range o.open {
		s.sender.Close(why)
	}
}

// senderFor returns the stream that a chunk request asks for, or nil. It is safe for concurrent use.
func (o *outgoingStreams) senderFor(from raft.Member, meta raft.SnapshotMeta) *statestream.Sender {
	found, _ := o.offered.Load(meta.Checksum)
	s, ok := found.(*outgoingStream)
	if !ok {
		return nil
	}
	// A stream keeps only its latest bytes, so it cannot serve a second reader.
	isItsMember := s.to.ID == from.ID && s.to.Store == from.Store
	if isItsMember && s.meta.Same(meta) {
		return s.sender
	}
	return nil
}

// RequestStream reports whether ReadStream would return without waiting for the stream's job. Only a simulator needs it.
func (r *Replica) RequestStream(from raft.Member, request transport.ChunkRequest) (ready bool) {
	sender := r.outgoing.senderFor(from, request.Snapshot)
	return sender == nil || sender.Request(request.Offset, min(request.BytesMax, transport.ChunkBytesMax))
}

// ReadStream answers a chunk request for a stream, and returns the offset for Inputs.Fetched. It is safe for concurrent
// use. Only the simulators need it.
func (r *Replica) ReadStream(from raft.Member, request transport.ChunkRequest) (chunk transport.Chunk, offset int64, err error) {
	sender := r.outgoing.senderFor(from, request.Snapshot)
	if sender == nil {
		return chunk, 0, errStreamWithdrawn
	}
	chunk.Offset = request.Offset
	chunk.Bytes, chunk.Last, err = sender.Chunk(request.Offset, min(request.BytesMax, transport.ChunkBytesMax))
	progress := sender.Progress()
	if progress.Sent {
		return chunk, request.Snapshot.Size, err
	}
	return chunk, progress.Offset, err
}
