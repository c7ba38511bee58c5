package oarlock_test

import (
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/testcluster"
)

type tally struct {
	Unit   string
	Counts oarlock.Table[string, int]
}

// tallyCluster has one server, which runs the same model in group 1 and in its shards.
type tallyCluster struct {
	*shardCluster
	model *oarlock.Model[*tally, string, int]
	count *oarlock.Query[string, int]
}

func newTallyCluster(t *testing.T) tallyCluster {
	model := oarlock.NewModel(&tally{}, func(s *tally, _ oarlock.Entry, word string) (int, error) {
		n, _ := s.Counts.Get(word)
		s.Counts.Put(word, n+1)
		return n + 1, nil
	}).Version(2, func(s *tally, _ oarlock.Entry) error {
		s.Unit = "words"
		return nil
	}, nil)
	count := oarlock.NewQuery(model, "count", func(s *tally, word string) (int, error) {
		n, _ := s.Counts.Get(word)
		return n, nil
	})
	return tallyCluster{model: model, count: count, shardCluster: newShardCluster(t, 1, func(o *oarlock.Options) {
		o.Machine = model.New()
		o.Kinds["words"] = oarlock.Kind{New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return model.New(), nil }}
	})}
}

func (c tallyCluster) read() error { return c.model.Read(c.ctx, c.Any(), func(*tally) {}) }

// restartFromSnapshot returns when the shard runs again.
func (c tallyCluster) restartFromSnapshot() {
	_, err := c.Any().Client().TakeSnapshot(c.ctx, c.Address(1))
	require.NoError(c.t, err)
	c.Stop(1)
	c.start(1)
	set, err := c.Any().Shards(c.ctx, "words")
	require.NoError(c.t, err)
	require.NoError(c.t, set.Shard(0).Barrier(c.ctx))
}

func TestReadAndWaitFailBesideShardsUntilGroup1HasExecutedACommand(t *testing.T) {
	t.Parallel()
	c := newTallyCluster(t)
	require.NoError(t, c.read(), "there are no shards yet")
	_, err := c.model.Propose(c.ctx, c.create("words", 1).Shard(0), "word")
	require.NoError(t, err)

	require.ErrorIs(t, c.read(), client.ErrQuery)
	require.ErrorContains(t, c.model.Wait(c.ctx, c.Any(), func(*tally) bool { return false }), "runs in shards")
	var readers sync.WaitGroup
	for range 300 { // So many calls can form batches.
		readers.Go(func() { assert.ErrorContains(t, c.read(), "runs in shards") })
	}
	readers.Wait()
	count, err := c.count.Ask(c.ctx, c.Any(), "word")
	require.NoError(t, err, "a named query can read the empty group")
	require.Zero(t, count)

	_, err = c.model.Propose(c.ctx, c.Any(), "word")
	require.NoError(t, err)
	require.NoError(t, c.read())
	require.NoError(t, c.model.Wait(c.ctx, c.Any(), func(*tally) bool { return true }))
}

func TestSnapshotDoesNotChangeWhetherReadFailsBesideShards(t *testing.T) {
	t.Parallel()
	c := newTallyCluster(t)
	testcluster.Wait(t, "the migration changes the empty state", func() (isMigrated bool) {
		require.NoError(t, c.model.Read(c.ctx, c.Any(), func(s *tally) { isMigrated = s.Unit != "" }))
		return isMigrated
	})
	c.create("words", 1)
	c.restartFromSnapshot()
	require.ErrorContains(t, c.read(), "runs in shards")

	_, err := c.model.Propose(c.ctx, c.Any(), "word")
	require.NoError(t, err)
	c.restartFromSnapshot()
	require.NoError(t, c.read())
}
