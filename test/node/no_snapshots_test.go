package oarlock_test

import (
	"errors"
	"io"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
)

// logOnlyCounter relies on the log alone.
type logOnlyCounter struct{ commands int }

func (c *logOnlyCounter) Apply(oarlock.Entry) []byte {
	c.commands++
	return []byte(strconv.Itoa(c.commands))
}

func (*logOnlyCounter) Query([]byte) ([]byte, error)        { return nil, errors.ErrUnsupported }
func (*logOnlyCounter) Snapshot() (oarlock.Snapshot, error) { return nil, errors.ErrUnsupported }
func (*logOnlyCounter) Restore(io.Reader) error             { return errors.ErrUnsupported }

// A server asks for a snapshot at its first start, and compares the states of replicas. Neither may harm a machine that has
// no snapshots and no hash.
func TestMachineWithoutSnapshotsRunsAndRestarts(t *testing.T) {
	t.Parallel()
	o := testOptions(t, t.TempDir(), 1, freeAddress(t), nil)
	create := func(o oarlock.Options) (*oarlock.Node, error) { return oarlock.Create(o) }
	for i, start := range []func(oarlock.Options) (*oarlock.Node, error){create, oarlock.Start} {
		o.Machine = &logOnlyCounter{}
		node, err := start(o)
		require.NoError(t, err)
		closeAtCleanup(t, node)
		result, err := node.Propose(t.Context(), nil)
		require.NoError(t, err)
		require.Equal(t, strconv.Itoa(i+1), string(result))
		require.Empty(t, node.Status().Problems)
		require.NoError(t, node.Close())
	}
}
