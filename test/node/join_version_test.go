package oarlock_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// rangedCounter is a counter whose program implements a range of versions.
type rangedCounter struct {
	counter
	lowest, highest uint64
}

func (c *rangedCounter) Versions() (lowest, highest uint64) { return c.lowest, c.highest }
func (*rangedCounter) SetVersion(uint64)                    {}
func (*rangedCounter) Migrate(uint64, oarlock.Entry) error  { return nil }

func TestJoinRefusesAProgramThatLacksTheActiveVersion(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	dir, first, second := t.TempDir(), freeAddress(t), freeAddress(t)
	leader, err := oarlock.Create(testOptions(t, dir, 1, first, &rangedCounter{lowest: 1, highest: 2}))
	require.NoError(t, err)
	closeAtCleanup(t, leader)
	_, err = leader.Propose(ctx, []byte("add"))
	require.NoError(t, err)
	for _, machine := range []oarlock.StateMachine{&counter{}, &rangedCounter{lowest: 3, highest: 4}} {
		_, err = oarlock.Join(ctx, testOptions(t, dir, 2, second, machine), first)
		require.ErrorContains(t, err, "the program of server 2 implements")
		require.ErrorContains(t, err, "the active version is 2; nothing was changed")
	}
	joined, err := oarlock.Join(ctx, testOptions(t, dir, 2, second, &rangedCounter{lowest: 2, highest: 3}), first)
	require.NoError(t, err, "the refusals have left the store usable")
	closeAtCleanup(t, joined)
	count, err := joined.Query(ctx, nil)
	require.NoError(t, err)
	require.Equal(t, "1", string(count))
}
