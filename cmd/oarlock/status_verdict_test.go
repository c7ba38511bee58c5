package main

import (
	"context"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func TestStatusShowsTheLastGoodBackup(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.leader()
	before := oarlock(t, "status", c.path, "--json")
	require.NotContains(t, before.succeeds(t), "last_backup")
	require.NotContains(t, before.stderr, "last good backup")

	oarlock(t, "backup", c.path, filepath.Join(t.TempDir(), "daily.backup")).succeeds(t)
	after := oarlock(t, "status", c.path, "--json")
	require.Contains(t, after.succeeds(t), `"last_backup": "2`)
	require.Contains(t, after.stderr, "last good backup: 2")
}

func TestLastBackupOfAGroupIsTheNewestThatAnyServerKnows(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 31, 14, 5, 0, 0, time.UTC)
	knows := func(at time.Time) inspect.Answer {
		return inspect.Answer{Status: client.Status{Groups: []client.GroupStatus{{Group: 1, LastBackup: at}, {Group: 2}}}}
	}
	var out strings.Builder
	printLastBackups(&out, []inspect.Answer{knows(now.Add(-time.Hour)), knows(now.Add(-time.Minute)), knows(time.Time{})}, nil, now)
	require.Equal(t, "last good backup of group 1: 2026-01-31T14:04:00Z, 1m ago\nthe cluster has no complete backup: none is known for group 2\n", out.String())
}

func TestLastBackupOfAClusterIsThatOfItsWorstShard(t *testing.T) {
	t.Parallel()
	now := time.Date(2026, 1, 31, 14, 5, 0, 0, time.UTC)
	answers := []inspect.Answer{{Status: client.Status{Groups: []client.GroupStatus{{Group: 1, LastBackup: now.Add(time.Hour)}}}}}
	for want, shards := range map[string]*inspect.Shards{
		"15:05:00Z, 1h in the future":  nil,
		"14:04:00Z, 1m ago\n  b has":   {Backups: []inspect.Backup{{Of: "a", Time: now}, {Of: "b", Time: now.Add(-time.Minute)}}},
		"none is known for b":          {Backups: []inspect.Backup{{Of: "a", Time: now}, {Of: "b"}}},
		"none is known for the shards": {Failure: client.ErrDenied},
	} {
		var out strings.Builder
		printLastBackups(&out, answers, shards, now)
		require.Contains(t, out.String(), want)
	}
}

func TestStatusNamesWrongClocksButNotSlowConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{
			Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			Configure: func(id raft.ServerID, o *server.Options) {
				o.WallClock = func() time.Time { return time.Now().Add((time.Duration(id) - 2) * time.Minute) }
			},
		})
		cluster := inspect.Cluster{Dialer: remote.Dialer{Dial: func(_ context.Context, address string) (net.Conn, error) {
			time.Sleep(time.Second)
			near, far := net.Pipe()
			go c.Server(raft.ServerID(address[0] - '0')).ServeConn(far)
			return near, nil
		}}}
		var out strings.Builder
		printServerNotes(&out, slices.Collect(cluster.AskEach(map[raft.ServerID]string{1: "1", 2: "2", 3: "3"}, 1, time.Minute)))
		require.Regexp(t, `^note for servers \[3\]: the clock is 1m ahead .*\nnote for servers \[1\]: the clock is 59s behind .*\n$`, out.String())
	})
}
