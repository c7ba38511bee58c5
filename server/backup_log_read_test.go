package server_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

func TestFollowerGetsNoDiscardedEntryFromAFormerLeaderWithASlowDisk(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var lags [4]atomic.Int64
		c := newCluster(t, 3)
		c.options = func(o *server.Options) {
			identity, err := o.Log.Identity()
			require.NoError(t, err)
			o.Log = laggingLog{o.Log, &lags[identity.Server]}
		}
		c.start().propose("first")
		c.awaitSameState()
		old := c.leader()
		c.isolate(old)
		for range 10 {
			old.server.Submit(server.Proposal{Group: group, Kind: raft.KindCommand, Command: []byte("discarded")}, make(resultChannel, 1))
		}
		c.propose("acknowledged")
		lags[old.id].Store(int64(1500 * time.Millisecond))
		c.net.Heal()
		f := newBackupClient(c).FollowLog(client.LogPosition{}, client.FollowOptions{Server: old.id})
		defer f.Close()
		var log []byte
		for began := time.Now(); !bytes.Contains(log, []byte("acknowledged")); time.Sleep(20 * time.Millisecond) {
			batch, err := f.Next(t.Context())
			require.Less(t, time.Since(began), time.Minute, "%v", err)
			for _, b := range batch.Blocks {
				log = append(log, b.Bytes()...)
			}
			require.NotContains(t, string(log), "discarded")
		}
		lags[old.id].Store(0)
	})
}

// writeWithPauses writes commands two seconds apart. It returns a time after each, and the index of the state then.
func writeWithPauses(t *testing.T, s *server.Server, id raft.GroupID) map[time.Time]raft.Index {
	states := map[time.Time]raft.Index{}
	for range 3 {
		_, err := s.Propose(t.Context(), id, []byte("a"))
		require.NoError(t, err)
		time.Sleep(time.Second)
		status, _ := s.GroupStatus(id)
		states[time.Now()] = status.Commit
		time.Sleep(time.Second)
	}
	return states
}

func requireStates(t *testing.T, info backup.Info, states map[time.Time]raft.Index) {
	for at, want := range states {
		index, err := info.IndexAt(at)
		require.NoError(t, err)
		require.Equal(t, want, index)
	}
}

func TestEachGroupHasItsOwnTimes(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.leader().server
		s.SetBackupTimes(func(raft.Index, raft.Index) ([]backup.Moment, error) {
			return nil, errors.New("these are the times of the default group")
		})
		require.NoError(t, s.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: c.initialMembers()}))
		time.Sleep(time.Second)
		writeWithPauses(t, s, group)
		states := writeWithPauses(t, s, 2)
		cl, err := client.New(client.Options{Servers: []string{"local"}, Group: 2, Dial: func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			go s.ServeConn(far)
			return near, nil
		}})
		require.NoError(t, err)
		defer cl.Close()
		info, err := cl.Backup(t.Context(), io.Discard, client.BackupOptions{History: true})
		require.NoError(t, err)
		requireStates(t, info, states)
	})
}

func TestRestoredClusterHasTimesFromItsJumpOn(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		old := newCluster(t, 1).start()
		oldStates := writeWithPauses(t, old.leader().server, group)
		file := old.leader().takeBackup(true)
		end, err := newBackupClient(old).FollowLog(client.LogPosition{}, client.FollowOptions{}).Next(t.Context())
		require.NoError(t, err)
		old.leader().stop()

		c := newCluster(t, 1)
		c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes = 1 << 20 }
		require.NoError(t, c.members[0].restore(file, 0))
		m := c.start().leader()
		states := writeWithPauses(t, m.server, group)
		for range 3 {
			c.propose("b")
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		}
		info, err := backup.Check(bytes.NewReader(m.takeBackup(true)))
		require.NoError(t, err)
		requireStates(t, info, states)
		for at := range oldStates {
			_, err := info.IndexAt(at)
			require.ErrorContains(t, err, "which does not include")
		}
		_, err = newBackupClient(c).FollowLog(end.End, client.FollowOptions{}).Next(t.Context())
		require.ErrorIs(t, err, client.ErrLogCompacted)
	})
}
