package oarlock_test

import (
	"context"
	"errors"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// termContext waits until a node leads. It returns the context of WhileLeader without its cancellation, which can be late.
func termContext(ctx context.Context, t *testing.T, n *oarlock.Node) (bound context.Context) {
	done := errors.New("done")
	require.Equal(t, done, n.WhileLeader(ctx, func(ctx context.Context, _ uint64) error {
		bound = context.WithoutCancel(ctx)
		return done
	}))
	return bound
}

func (c *codeCluster) makeLeader(id oarlock.ServerID) context.Context {
	n := c.Nodes[id]
	testcluster.Wait(c.t, "the server leads", func() bool { return n.Status().Role == "leader" || n.TransferLeadership(c.ctx, id) == nil })
	return termContext(c.ctx, c.t, n)
}

// leadTwice gives a server two terms, with another leader between them. Only the leader of a context's term may write.
func (c *codeCluster) leadTwice(id oarlock.ServerID) {
	contexts := []context.Context{c.ctx}
	for _, leader := range []oarlock.ServerID{id, c.after(id), id} {
		current := c.makeLeader(leader)
		contexts = append(contexts, current)
		for writer, n := range c.Nodes {
			testcluster.Wait(c.t, "the node knows the leader", func() bool { return n.Status().Leader == leader })
			for _, ctx := range contexts {
				result, err := n.ProposeAsLeader(ctx, []byte("add"))
				if writer != leader || ctx != current && ctx != c.ctx {
					require.ErrorIs(c.t, err, oarlock.ErrNotLeader)
					require.True(c.t, oarlock.NotApplied(err))
					continue
				}
				require.NoError(c.t, err)
				c.count++
				require.Equal(c.t, strconv.Itoa(c.count), string(result))
			}
		}
	}
}

func TestContextOfWhileLeaderAllowsLeaderWritesOnlyInItsTerm(t *testing.T) {
	t.Parallel()
	ctx, m := testcluster.Context(t), wordsModel()
	create := func(cluster string) *oarlock.Node {
		o := testOptions(t, t.TempDir(), 1, freeAddress(t), m.New())
		o.Cluster += cluster
		n, err := oarlock.Create(o)
		require.NoError(t, err)
		closeAtCleanup(t, n)
		return n
	}
	n, other := create("a"), create("b")
	first := termContext(ctx, t, n)
	require.NoError(t, n.Server().StepDown(ctx, 1))
	second := termContext(ctx, t, n)
	cancelled, cancel := context.WithCancel(first)
	cancel()
	for _, ended := range []context.Context{first, cancelled} {
		_, err := m.ProposeAsLeader(ended, n, "word")
		require.ErrorIs(t, err, oarlock.ErrNotLeader)
	}
	_, err := m.Propose(first, n, "word")
	require.NoError(t, err)
	count, err := m.ProposeAsLeader(second, n, "word")
	require.NoError(t, err)
	require.Equal(t, 2, count)
	_, err = n.ProposeAsLeader(second, []byte{0xc1})
	require.ErrorIs(t, err, oarlock.ErrRejected)

	require.NoError(t, other.WaitReady(ctx))
	_, err = m.ProposeAsLeader(first, other, "word")
	require.ErrorContains(t, err, "another cluster")
	require.True(t, oarlock.NotApplied(err))

	require.NoError(t, n.Close())
	_, err = m.ProposeAsLeader(ctx, n, "word")
	require.ErrorIs(t, err, oarlock.ErrClosed)
	require.True(t, oarlock.NotApplied(err))
}
