package apply

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Image is a captured state that has not been written yet. Its methods may run while the Applier executes commands.
type Image struct {
	Meta raft.SnapshotMeta // the snapshot's metadata, still without Size and Checksum
	// StateCopy receives the bytes that the state machine writes, unless it is nil.
	StateCopy io.Writer

	applied  wire.Applied
	sessions []SessionImage
	state    statemachine.Snapshot

	// These are nil unless the snapshot may be hollow. See guardImage.
	judge   func(state checksumWriter) error
	release func()
}

// ErrNothingApplied means that there is no state to capture yet.
var ErrNothingApplied = errors.New("nothing was executed yet, so there is no state to snapshot")

// ErrUploading means that no snapshot can be taken, because a backup is being uploaded for a rollback.
var ErrUploading = errors.New("the group is being rolled back to a backup: try again when the rollback has finished")

// BufferBytes is the size of the buffer between a state machine and a snapshot stream. The buffer combines the
// machine's small reads and writes; the snapshot files have their own, larger chunks.
const BufferBytes = 64 << 10

// Capture captures the state and the sessions. After an error the Applier is still usable. The caller closes the image.
func (a *Applier) Capture() (*Image, error) {
	if a.index == 0 || a.awaitsFirstVersion() {
		return nil, ErrNothingApplied
	}
	if a.upload.ID != 0 {
		return nil, ErrUploading
	}
	state, err := a.snapshotMachine()
	if err != nil {
		return nil, fmt.Errorf("snapshot after entry %d: %w", a.index, err)
	}
	image := &Image{applied: a.snapshotRecord(), sessions: a.sessions.capture(), state: state}
	image.Meta = a.position()
	a.guardImage(image)
	a.Inspect()
	return image, nil
}

// snapshotMachine calls the machine's Snapshot. Its errors may quote the application's data, so they are all private.
func (a *Applier) snapshotMachine() (state statemachine.Snapshot, err error) {
	level := a.level()
	underLevel(level, func() { state, err = a.machine.Snapshot() })
	if err != nil || state == nil {
		return nil, panics.Private(err)
	}
	return privateSnapshot{state, level}, nil
}

type privateSnapshot struct {
	statemachine.Snapshot
	level uint64
}

// WriteTo implements statemachine.Snapshot.
func (s privateSnapshot) WriteTo(w io.Writer) (n int64, err error) {
	underLevel(s.level, func() { n, err = s.Snapshot.WriteTo(w) })
	return n, panics.Private(err)
}

// Close implements statemachine.Snapshot.
func (s privateSnapshot) Close() error { return panics.Private(s.Snapshot.Close()) }

// position describes the state after the last accepted entry, without a size and a checksum.
func (a *Applier) position() raft.SnapshotMeta {
	return raft.SnapshotMeta{
		Group: a.group, Index: a.index, Term: a.term, Time: a.clusterTime, Chain: a.chain, Membership: a.membership.Membership,
		MembershipIndex: a.membership.Index, Limits: LimitsWithDefaults(a.firstLimits),
	}
}

// snapshotRecord returns the first record of a snapshot of the current state.
func (a *Applier) snapshotRecord() wire.Applied {
	at := a.appliedRecord()
	at.Rules, at.Trust = a.Rules(), a.seals.standing.Trust
	return at
}

// Write writes the snapshot stream: the header, and then the state machine's bytes. Call it at most once. After
// ctx is cancelled, the state machine gets an error from its writer within BufferBytes. After any error, including ErrHollow,
// discard the stream.
func (m *Image) Write(ctx context.Context, to io.Writer) error {
	buffered := bufio.NewWriterSize(cancellableWriter{ctx, to}, BufferBytes)
	if err := WriteHeader(buffered, m.applied, m.sessions); err != nil {
		return err
	}
	if err := m.writeState(buffered); err != nil {
		return err
	}
	return buffered.Flush()
}

func (m *Image) writeState(to io.Writer) error {
	if m.StateCopy != nil {
		to = io.MultiWriter(to, m.StateCopy)
	}
	if m.judge == nil {
		_, err := m.state.WriteTo(to)
		return err
	}
	var sum checksumWriter
	if _, err := m.state.WriteTo(io.MultiWriter(to, &sum)); err != nil {
		return err
	}
	return m.judge(sum)
}

// Close releases the state machine's snapshot. Further calls, and calls on a nil Image, do nothing.
func (m *Image) Close() error {
	if m == nil || m.state == nil {
		return nil
	}
	state := m.state
	m.state = nil
	if m.release != nil {
		defer m.release()
	}
	return state.Close()
}

// VerifySnapshot reads a whole snapshot, and returns an error if it is damaged.
func VerifySnapshot(ctx context.Context, snapshots persistentlog.Snapshots, meta raft.SnapshotMeta) error {
	file, err := snapshots.Open(meta, 0)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, CancellableReader{ctx, file})
	return errors.Join(err, file.Close())
}

// CancellableReader fails once its context is cancelled.
type CancellableReader struct {
	Ctx  context.Context
	From io.Reader
}

// Read implements io.Reader.
func (r CancellableReader) Read(p []byte) (int, error) {
	if r.Ctx.Err() != nil {
		return 0, context.Cause(r.Ctx)
	}
	return r.From.Read(p)
}

// cancellableWriter fails once its context is cancelled.
type cancellableWriter struct {
	ctx context.Context
	to  io.Writer
}

// Write implements io.Writer.
func (w cancellableWriter) Write(p []byte) (int, error) {
	if w.ctx.Err() != nil {
		return 0, context.Cause(w.ctx)
	}
	return w.to.Write(p)
}

// WriteAndCommit commits a new snapshot file after write has filled it. It deletes the file if write fails or panics.
func WriteAndCommit(file persistentlog.SnapshotWriter, write func() error) (_ raft.SnapshotMeta, err error) {
	written := false
	defer func() {
		if !written {
			err = errors.Join(err, file.Abort(false))
		}
	}()
	if err := write(); err != nil {
		return raft.SnapshotMeta{}, err
	}
	written = true
	return file.Commit()
}
