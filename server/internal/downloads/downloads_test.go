package downloads

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// emptySource reports its end at once, as the closed reader of a custom snapshot store may do.
type emptySource struct{ reads int }

func (s *emptySource) Next(buffer []byte) (_ []byte, ended bool, err error) {
	s.reads++
	return buffer, true, nil
}

func (*emptySource) Close() {}

func TestQueuedRequestDoesNotReadAClosedSource(t *testing.T) {
	var r Registry
	number, err := r.Reserve()
	require.NoError(t, err)
	source := new(emptySource)
	require.True(t, r.Register(number, &Download{Group: raft.DefaultGroup, Source: source, Check: func() error { return nil }}))

	var queued func()
	r.Read(raft.DefaultGroup, number, 0, func(f func()) { queued = f }, func(_ []byte, readErr error) { err = readErr })
	r.Remove(number)
	queued()
	require.ErrorIs(t, err, wire.ErrBackup)
	require.Zero(t, source.reads)
}
