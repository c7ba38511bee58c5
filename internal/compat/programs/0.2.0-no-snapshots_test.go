package programs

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

// 0.3.0 asks for a snapshot at the first start, and compares the states of replicas. Neither may harm a machine that has
// no snapshots and no hash.
func TestMachineWithoutSnapshotsRunsAndRestarts(t *testing.T) {
	ctx := begin(t)
	o := options(t, 1, nil)
	for i, start := range []func() (*oarlock.Node, error){
		func() (*oarlock.Node, error) { return oarlock.Create(o) },
		func() (*oarlock.Node, error) { return oarlock.Start(o) },
	} {
		o.Machine = &logOnlyCounter{}
		node := running(t)(start())
		result, err := node.Propose(ctx, nil)
		require.NoError(t, err)
		require.Equal(t, strconv.Itoa(i+1), string(result))
		require.Empty(t, node.Status().Problems)
		require.NoError(t, node.Close())
	}
}
