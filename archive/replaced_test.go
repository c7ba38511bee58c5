package archive

import (
	"bytes"
	"context"
	"io"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestNoBackupExecutesEntriesAcrossAForcedReplacementInAnIdleGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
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

// otherBuild is a store that is never quarantined, because no majority has its build.
type otherBuild struct {
	*kv.Machine
	build uint64
}

func (m otherBuild) Build() uint64                          { return m.build }
func (otherBuild) Versions() (lowest, highest uint64)       { return 1, 1 }
func (otherBuild) SetVersion(uint64)                        {}
func (otherBuild) Migrate(uint64, statemachine.Entry) error { return nil }

func TestDifferingStateIsCopiedLastAndItsReplacementRenewsTheArchive(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		cluster := servertest.Start(t, servertest.Options{Machine: func(id raft.ServerID) statemachine.StateMachine {
			return otherBuild{kv.New(), uint64(id)}
		}})
		c, store, done := cluster.Client(), newMemoryStore(1), make(chan error, 1)
		go func() { done <- Run(ctx, c, store, Options{}) }()
		time.Sleep(15 * time.Second)
		leader, err := cluster.Leader(ctx)
		require.NoError(t, err)
		odd, other := leader%3+1, (leader+1)%3+1
		cluster.Machine(odd).Apply(statemachine.Entry{Command: kv.Put([]byte("outside"), []byte("the log"))})
		result, err := c.Check(ctx, client.CheckNow)
		require.NoError(t, err)
		require.Equal(t, []raft.ServerID{odd}, result.Differences[0].Servers)

		var notices []string
		backUp := func(from raft.ServerID) raft.ServerID {
			info, err := c.Backup(ctx, io.Discard, client.BackupOptions{Server: from, Partial: true, Notice: func(m string) { notices = append(notices, m) }})
			require.NoError(t, err)
			return info.Server
		}
		require.NoError(t, cluster.Stop(other))
		require.Equal(t, leader, backUp(0))
		require.Empty(t, notices)
		_, err = c.Backup(ctx, io.Discard, client.BackupOptions{Server: odd})
		require.ErrorContains(t, err, "its state may be wrong")
		require.Equal(t, odd, backUp(odd))
		require.Len(t, notices, 1)
		require.Contains(t, notices[0], "warning: the backup may hold a wrong state")
		require.NoError(t, cluster.Start(other))
		time.Sleep(15 * time.Second)

		replaced, err := c.ReplaceState(ctx, odd, false)
		require.NoError(t, err)
		time.Sleep(30 * time.Second)
		fulls := store.named(kindFull)
		require.Greater(t, fulls[len(fulls)-1].last, replaced.Index)
		_, err = c.Propose(ctx, kv.Put([]byte("key"), nil))
		require.NoError(t, err)
		time.Sleep(30 * time.Second)
		require.Len(t, store.named(kindFull), len(fulls), "one full backup is enough")
		stop()
		require.NoError(t, <-done)
	})
}

func TestArchiverReportsNoRecoveryWhileItReachesNoServer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		cluster := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		var log bytes.Buffer
		c, done := cluster.Client(), make(chan error, 1)
		go func() {
			done <- Run(ctx, c, newMemoryStore(1), Options{Logger: slog.New(slog.NewTextHandler(&log, nil))})
		}()
		time.Sleep(27 * time.Second)
		for _, id := range cluster.IDs() {
			require.NoError(t, cluster.Crash(id))
		}
		time.Sleep(2 * time.Minute)
		stop()
		require.NoError(t, <-done)
		_, outage, failed := strings.Cut(log.String(), "cannot record its progress")
		require.True(t, failed, log.String())
		require.NotContains(t, outage, "has recovered")
	})
}
