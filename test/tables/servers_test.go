package tables

import (
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

type counts = one[string, int]

var counter = oarlock.NewModel(&counts{}, func(s *counts, _ oarlock.Entry, word string) (int, error) {
	n, _ := s.Rows.Get(word)
	s.Rows.Put(word, n+1)
	return n + 1, nil
})

func TestImportedRowsAndShardsSurviveChangesOfStorage(t *testing.T) {
	t.Parallel()
	ctx, c := testcluster.Context(t), testcluster.New[*oarlock.Node](t)
	options := func(storage string) oarlock.Options {
		return oarlock.Options{
			Cluster: t.Name(), ID: 1, Dir: c.Dir(1), Address: c.Address(1), Machine: counter.New(),
			Kinds:  map[string]oarlock.Kind{"counts": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return counter.New(), nil }}},
			Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"tables.storage": storage},
		}
	}
	file := filepath.Join(t.TempDir(), "backup")
	_, err := oarlock.BackupMachine(ctx, file, counter.NewWith(func(s *counts) { s.Rows.Put("word", 100) }), oarlock.MachineBackupOptions{})
	require.NoError(t, err)
	c.Add(1)(oarlock.Restore(options("disk"), file))

	space, foreign := filepath.Join(c.Dir(1), "tables", "oarlock-rows"), filepath.Join(c.Dir(1), "tables", "own")
	former := space + ".tmp" // A crash of 0.9.0 leaves it.
	require.NoError(t, os.WriteFile(foreign, nil, 0o600))
	for i, storage := range []string{"disk", "memory", "disk"} {
		c.Stop(1)
		require.NoError(t, os.Mkdir(space, 0o700), "Close removes the working space")
		require.NoError(t, os.WriteFile(filepath.Join(space, "left by a crash"), nil, 0o600))
		require.NoError(t, os.MkdirAll(filepath.Join(former, "left by a crash"), 0o700))
		node := c.Add(1)(oarlock.Start(options(storage)))
		require.NoDirExists(t, former)
		_, err = oarlock.Start(options(storage))
		require.Error(t, err, "the directory is in use")
		_, err = os.Stat(space)
		require.Equal(t, storage == "disk", err == nil)

		n, err := counter.Propose(ctx, node, "word")
		require.NoError(t, err)
		require.Equal(t, 101+i, n)
		set, err := node.CreateShards(ctx, "counts", oarlock.ShardOptions{Kind: "counts", Count: 4})
		require.NoError(t, err)
		for k := range 10 {
			n, err := counter.Propose(ctx, set.For(fmt.Sprint(k)), fmt.Sprint(k))
			require.NoError(t, err)
			require.Equal(t, 1+i, n)
		}
	}
	require.FileExists(t, foreign)
}

func TestModelWithATablePassesTheSimulator(t *testing.T) {
	slowtest.Mark(t)
	command := func(r *rand.Rand) []byte { return counter.Encode(fmt.Sprint(r.IntN(20))) }
	sim.Check(t, counter.New, smtest.Options{Command: command}, sim.Clusters{})
}
