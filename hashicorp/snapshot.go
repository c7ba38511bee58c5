package hashicorp

import (
	"cmp"
	"crypto/rand"
	"errors"
	"io"
	"sync"

	"github.com/hashicorp/raft"
)

// snapshot is an oarlock.Snapshot. Its bytes are exactly those that Persist writes.
type snapshot struct{ captured raft.FSMSnapshot }

// WriteTo implements oarlock.Snapshot.
func (s snapshot) WriteTo(w io.Writer) (int64, error) {
	to := &sink{id: rand.Text(), w: w}
	defer to.Close() //nolint:errcheck // This call matters only if Persist panics.
	err := s.captured.Persist(to)
	// Also check the sink's error, because a failed Persist often returns only the result of Cancel.
	err = cmp.Or(err, to.Close())
	return to.written, err
}

// Close implements oarlock.Snapshot.
func (s snapshot) Close() error {
	s.captured.Release()
	return nil
}

var (
	errCancelled  = errors.New("hashicorp: Persist has cancelled the snapshot")
	errSinkClosed = errors.New("hashicorp: write to a snapshot sink that was closed")
)

// sink is a raft.SnapshotSink. It remembers failures, so that an incomplete snapshot is never taken for a complete one.
type sink struct {
	id string

	mu      sync.Mutex
	w       io.Writer // the destination; nil after Close or Cancel
	written int64
	err     error
}

// ID implements raft.SnapshotSink.
func (s *sink) ID() string { return s.id }

// Write implements raft.SnapshotSink.
func (s *sink) Write(p []byte) (n int, _ error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.err != nil || len(p) == 0:
	case s.w == nil:
		s.err = errSinkClosed
	default:
		n, s.err = s.w.Write(p)
		s.written += int64(n)
	}
	return n, s.err
}

// Close implements raft.SnapshotSink.
func (s *sink) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.w = nil
	return s.err
}

// Cancel implements raft.SnapshotSink. After Close it does nothing, so it can be deferred.
func (s *sink) Cancel() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.w != nil {
		s.w, s.err = nil, cmp.Or(s.err, errCancelled)
	}
	return nil
}
