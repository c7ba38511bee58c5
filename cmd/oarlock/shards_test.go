package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// admin runs a command of one or two words on the cluster.
func (c *testCluster) admin(command string, args ...string) commandResult {
	c.t.Helper()
	return oarlock(c.t, slices.Concat(strings.Fields(command), []string{c.path, "--timeout", testTimeout.String()}, args)...)
}

func (c *testCluster) listedShards(args ...string) []shardRow {
	c.t.Helper()
	var page struct{ Shards []shardRow }
	require.NoError(c.t, json.Unmarshal([]byte(c.admin("group list", append(args, "--json")...).succeeds(c.t)), &page))
	return page.Shards
}

func TestShardSetsAreCreatedListedAndDeletedByCommand(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	require.JSONEq(t, "[]", c.admin("shards list", "--json").succeeds(t))
	c.admin("member drain", "1").fails(t, exitFailed, "without a drain")
	c.admin("shards create").fails(t, exitUsage, "SET is missing")
	c.admin("shards create", "users", "--count", "0").fails(t, exitUsage, "1 to 16384")
	c.admin("shards create", "users", "--kind", "vk").fails(t, exitFailed, `"vk"`)
	c.admin("shards create", "users", "--count", "5").succeeds(t)
	c.admin("shards create", "users", "--count", "6").fails(t, exitFailed, "other settings")
	require.Regexp(t, `users +kv +5 +3 +0 +0 +0`, c.admin("shards list").succeeds(t))
	require.Contains(t, c.admin("member remove", "11").stderr, "server 11 is not a member of group 1")

	all := c.listedShards()
	require.Equal(t, all[1:3], c.listedShards("--skip", "1", "--limit", "2"))
	require.Empty(t, c.listedShards("--skip", "9"))
	require.Contains(t, c.admin("group list", "--limit", "2").stderr, "--skip 2")
	located := all[client.ShardOf([]byte("ann"), 5)]
	shown := c.admin("shards locate", "users", "ann").succeeds(t)
	require.Contains(t, shown, fmt.Sprintf("shard users/%d is group %d: active, servers 1, leader 1", located.Shard, located.Group))
	require.Equal(t, shown, c.admin("group show", fmt.Sprint(located.Group)).succeeds(t))
	c.admin("group show", "users/5").fails(t, exitFailed, "0 to 4")
	oarlock(t, "recover", c.path, "--group", "users/1").fails(t, exitFailed, `shard 1 of "users" has not lost its majority`)
	oarlock(t, "recover", c.path, "--group", "users/5").fails(t, exitFailed, "no shard users/5")
	oarlock(t, "recover", c.path, "--group", "users/1", "--discard").fails(t, exitUsage, "id of a group")

	require.Contains(t, c.admin("upgrade hold").succeeds(t), "5 shards of users: version 1 is active; held")
	c.admin("upgrade release", "--group", "users/2").succeeds(t)
	require.Contains(t, c.admin("upgrade status").succeeds(t), "4 shards of users: version 1 is active; held")
	require.Contains(t, c.admin("verify").succeeds(t), "5 shards of users: all replicas agree")
	require.Contains(t, c.admin("member wait").succeeds(t), "ready: in groups [1], the catalog and 5 shards")
	require.Contains(t, c.admin("snapshot").succeeds(t), "snapshots of 5 shards")

	file := filepath.Join(t.TempDir(), "all.backup")
	oarlock(t, "backup", c.path, file).succeeds(t)
	mistyped := oarlock(t, "rollback", c.path, file, "--shards", "user", "--dry-run")
	mistyped.fails(t, exitFailed, "check the name", `has the sets [`, `"users"`)
	require.NotContains(t, mistyped.stderr, "--partial")

	c.admin("shards delete", "users").fails(t, exitUsage, "--confirm")
	c.admin("shards delete", "users", "--confirm", "user").fails(t, exitUsage, "nothing was changed")
	require.Len(t, c.listedShards(), 5)
	c.admin("shards delete", "users", "--confirm", "users").succeeds(t)
	require.Empty(t, c.listedShards())
}

func TestOperatorAddsMovesReplacesAndDrainsWithTLSAndOnlyAsAnAdmin(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	s, port := newSigner(t), testPorts(t, 4)
	c := newTestCluster(t, 4, func(conf *config.Config) {
		conf.TLS = s.sign("server", config.ServerURI(conf.Cluster))
		conf.Rights = config.Rights{Read: []string{"urn:reader"}, Write: []string{"urn:writer"}, Admin: []string{"urn:admin"}}
		for i := range conf.Members {
			conf.Members[i].ClientAddress = fmt.Sprintf("127.0.0.1:%d", port+i)
		}
		conf.Members[3].Founder = false
	})
	as := func(name string) func(string, ...string) commandResult {
		flags := clientFlags(s.sign(name, "urn:"+name))
		return func(command string, args ...string) commandResult {
			return c.admin(command, slices.Concat(args, flags)...)
		}
	}
	reader, writer, admin := as("reader"), as("writer"), as("admin")
	join := func(change string) {
		admin("join", "4").succeeds(t)
		c.start(4)
		require.Eventually(t, func() bool { return admin("member plan", change, "4").code == 0 }, time.Minute, 50*time.Millisecond)
	}
	for id := raft.ServerID(1); id <= 3; id++ {
		oarlock(t, "init", c.path, "--member", fmt.Sprint(id), "--force").succeeds(t)
		c.start(id)
	}
	require.Eventually(t, func() bool { return reader("status").code == 0 }, time.Minute, 50*time.Millisecond)
	writer("shards create", "users").fails(t, exitFailed, "permission denied")
	admin("shards create", "users", "--count", "4").succeeds(t)
	writer("shards create", "users", "--count", "4").succeeds(t)
	writer("shards create", "users", "--count", "5").fails(t, exitFailed, "permission denied")
	admin("balance", "--pause").succeeds(t)
	join("add")
	require.Regexp(t, `4 +voter`, admin("member add", "4").succeeds(t))
	require.Contains(t, reader("balance", "--dry-run").succeeds(t), "replicas to move: 3;")
	reader("balance").fails(t, exitFailed, "--resume")
	for _, words := range [][]string{
		{"balance", "--resume"},
		{"member drain", "1"},
		{"group move", "users/0", "1", "4"},
		{"shards delete", "users", "--confirm=users"},
		{"leader transfer", "2", "--group=users/0"},
	} {
		writer(words[0], words[1:]...).fails(t, exitFailed, "permission denied")
	}

	require.Contains(t, admin("group move", "users/0", "1", "4").succeeds(t), "servers 2,3,4")
	require.Contains(t, admin("leader transfer", "4", "--group", "users/0").succeeds(t), "now server 4 is leader")
	admin("leader step-down", "--group", "users/0").fails(t, exitFailed, "preferred leader")
	admin("member add", "1", "--group", "users/0").fails(t, exitFailed, "group move")
	require.Contains(t, admin("leader transfer", "2").stderr, "leaders of shards were not moved")
	admin("member remove", "1", "--group", "1").fails(t, exitFailed, "member drain 1")
	admin("member plan", "remove", "1").fails(t, exitFailed, "member drain 1")
	admin("balance", "--resume").succeeds(t)
	reader("balance").succeeds(t)
	require.Contains(t, reader("balance", "--dry-run").succeeds(t), "replicas to move: 0; leaders to move: 0")

	c.nodes[4].kill()
	reader("member wait", "1", "--timeout", "3s").fails(t, exitFailed, "do not restart")
	require.NoError(t, os.RemoveAll(c.dataDir(4)))
	join("replace")
	admin("member replace", "4").succeeds(t)
	require.Regexp(t, `users +kv +4 +3 +0 +0 +0`, reader("shards list").succeeds(t))
	reader("member wait", "4").succeeds(t)

	admin("member drain", "1").succeeds(t)
	admin("member drain", "2").fails(t, exitFailed, "add a server first")
	cancelled := admin("member drain", "1", "--cancel")
	cancelled.succeeds(t)
	require.Contains(t, cancelled.stderr, "member promote")
	admin("member drain", "2").succeeds(t)
	admin("member remove", "2").succeeds(t)
	require.Contains(t, admin("verify").succeeds(t), "4 shards of users: all replicas agree")
}

func TestWaitForMovesReportsThatNoProgressArrives(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var out strings.Builder
		_, stop := printMoveProgress(&out)
		defer stop()
		time.Sleep(progressSilenceMax)
		synctest.Wait()
		require.Contains(t, out.String(), "oarlock status")
	})
}
