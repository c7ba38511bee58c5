package archive

import (
	"bytes"
	"context"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestNoBackupExecutesEntriesAcrossAForcedReplacementInAnIdleGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		cluster := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		c, store, done := cluster.Client(), newMemoryStore(1), make(chan error, 1)
		go func() { done <- Run(ctx, c, store, Options{}) }()
		time.Sleep(5 * time.Second)
		_, err := c.Propose(ctx, kv.Put([]byte("key"), nil))
		require.NoError(t, err)
		time.Sleep(10 * time.Second)
		leader, err := cluster.Leader(ctx)
		require.NoError(t, err)
		before := time.Now()
		replaced, err := c.ReplaceState(ctx, leader%3+1, true)
		require.NoError(t, err)
		time.Sleep(10 * time.Second)

		for _, id := range cluster.IDs() {
			info, err := c.Backup(ctx, &bytes.Buffer{}, client.BackupOptions{History: true, Server: id})
			require.NoError(t, err)
			require.Greater(t, info.Snapshot.Index, replaced.Index, "server %d", id)
		}
		stop()
		require.NoError(t, <-done)
		ctx = t.Context()
		info, err := Export(ctx, store, Point{}, io.Discard)
		require.NoError(t, err)
		require.Greater(t, info.Snapshot.Index, replaced.Index)

		// One or two full backups precede this one, because the first may be taken before the group is finalized.
		fulls := store.named(kindFull)
		require.NoError(t, store.Delete(ctx, fulls[len(fulls)-1].name()))
		_, err = Export(ctx, store, Point{}, io.Discard)
		require.ErrorIs(t, err, ErrUnreachable, "the older full backup leads to the discarded state")
		info, err = Export(ctx, store, Point{Time: before}, io.Discard)
		require.NoError(t, err)
		require.Equal(t, replaced.Index, info.Last)
	})
}
