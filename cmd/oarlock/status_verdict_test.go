package main

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/system/dialer"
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
	require.Contains(t, before.stderr, "no backup or archive of this cluster is known")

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
	bubble.Test(t, func(t *testing.T) {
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

func TestStatusExplainsWhyAHostNameDoesNotAnswer(t *testing.T) {
	refused := func(address, ip string) inspect.Answer {
		at := &net.TCPAddr{IP: net.ParseIP(ip), Port: 7101}
		return inspect.Answer{ID: 1, Address: address, Err: &net.OpError{Op: "dial", Addr: at, Err: syscall.ECONNREFUSED}}
	}
	notes := func(answers ...inspect.Answer) string {
		var out strings.Builder
		printServerNotes(&out, answers)
		return out.String()
	}
	leader := inspect.Answer{ID: 2, Status: client.Status{Groups: []client.GroupStatus{{Group: 1, Leader: 2}}}}
	require.Regexp(t, `^note for servers \[1\]: .*loopback.*the setting listen`, notes(refused("one:7101", "192.0.2.1")))
	require.Empty(t, notes(refused("one:7101", "192.0.2.1"), leader))
	require.Empty(t, notes(refused("192.0.2.1:7101", "192.0.2.1")))
	require.Empty(t, notes(refused("localhost:7101", "127.0.0.1")))
	require.Contains(t, notes(inspect.Answer{Err: &net.DNSError{IsTimeout: true}}, leader), "raise --timeout")
}

func TestSearchForTheLeaderOutlastsASlowLookup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() }})
		conf := config.Default()
		var serve []func(net.Conn) // A dial that the search has abandoned can arrive after the cluster has stopped.
		for id := raft.ServerID(1); id <= 3; id++ {
			serve = append(serve, c.Server(id).ServeConn)
			conf.Members = append(conf.Members, config.Member{ID: id, Address: fmt.Sprint("slow.test:", id)})
		}
		tcp := &dialer.Dialer{
			Lookup: func(ctx context.Context, _ string) ([]net.IPAddr, error) {
				clock.Sleep(ctx, 5*time.Second)
				return []net.IPAddr{{IP: net.IPv4(192, 0, 2, 1)}}, nil
			},
			Connect: func(_ context.Context, address string) (net.Conn, error) {
				near, far := net.Pipe()
				go serve[address[len(address)-1]-'1'](far)
				return near, nil
			},
		}
		defer tcp.CancelLookups()
		cluster := inspect.Cluster{Config: conf, Dialer: remote.Dialer{Dial: tcp.Dial}, StartAdvice: func() string { return "" }}
		_, err := cluster.FindLeader(t.Context(), raft.DefaultGroup, time.Second)
		require.NoError(t, err)
	})
}
