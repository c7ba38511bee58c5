package main

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/keyspace"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/lock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func (c *testCluster) createKeyValueShards(name string, count int) *client.Shards {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	set, err := c.connect().CreateShards(ctx, name, client.ShardOptions{Kind: kvKind, Count: count})
	require.NoError(c.t, err)
	return set
}

// kvIn runs a kv command on a set, or on group 1 if the name is empty.
func (c *testCluster) kvIn(set string, args ...string) commandResult {
	c.t.Helper()
	words := []string{"kv", "-c", c.path, "--timeout", testTimeout.String()}
	if set != "" {
		words = append(words, "--shards", set)
	}
	return oarlock(c.t, append(words, args...)...)
}

func (c *testCluster) importInto(set, lines string) string {
	c.t.Helper()
	file := filepath.Join(c.t.TempDir(), "keys.jsonl")
	require.NoError(c.t, os.WriteFile(file, []byte(lines), 0o600))
	return c.kvIn(set, "import", file).succeeds(c.t)
}

func TestKeysMoveFromGroupOneIntoSetsAndScanLikeASortedList(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	seed := testcluster.Seed(t)
	random, model, lines := rand.New(rand.NewPCG(seed, 0)), map[string]string{}, ""
	for n := range 400 {
		key, value := strconv.FormatUint(random.Uint64N(1<<(2+random.IntN(14))), 3), strconv.Itoa(n)
		if n%100 == 0 { // Pages also end because of their size.
			key, value = "big"+value, strings.Repeat("x", 600<<10)
		}
		model[key], lines = value, lines+fmt.Sprintf("{\"key\":%q,\"value\":%q}\n", key, value)
	}
	c.importInto("", lines)
	whole, keys := c.kvIn("", "export").succeeds(t), slices.Sorted(maps.Keys(model))
	require.Equal(t, len(keys), strings.Count(whole, "\n"))

	from := ""
	for _, count := range []int{2, 37} {
		name := fmt.Sprint("of", count)
		set := c.createKeyValueShards(name, count)
		require.Empty(t, c.kvIn(name, "scan").succeeds(t), "a set has its own keys")
		require.Equal(t, fmt.Sprintf("set %d keys\n", len(keys)), c.importInto(name, c.kvIn(from, "export").succeeds(t)))
		require.True(t, whole == c.kvIn(name, "export").succeeds(t), "the export of %s differs", name)
		for _, key := range keys {
			value, err := keyspace.QueryValue(t.Context(), set.For(key), kv.Get([]byte(key)))
			require.NoError(t, err)
			require.True(t, model[key] == string(value), "a program does not find %q where the command has put it", key)
		}
		for range 8 {
			prefix, after := []string{"", "1", "12", "b", "none"}[random.IntN(5)], keys[random.IntN(len(keys)/2)]
			want := slices.DeleteFunc(slices.Clone(keys), func(k string) bool { return k <= after || !strings.HasPrefix(k, prefix) })
			limit := max(1, []int{1, random.IntN(30), len(want) - 1, len(want)}[random.IntN(4)])
			e := c.kvIn(name, "scan", prefix, "--after", after, "--limit", strconv.Itoa(limit))
			require.Equal(t, strings.Join(want[:min(limit, len(want))], " "), strings.Join(strings.Fields(e.succeeds(t)), " "))
			require.Equal(t, limit < len(want), strings.Contains(e.stderr, "there are more keys"), "%d of %d", limit, len(want))
		}
		from = name
	}
}

func TestCommandsOnOneKeyUseItsShard(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.kvIn("users", "get", "k").fails(t, exitUsage, `"users"`, "oarlock shards create")
	c.kvIn("", "--shards", "", "put", "k", "v").fails(t, exitUsage, "--shards is empty")
	c.createKeyValueShards("users", 8)
	c.kvIn("users", "put", "k", "one").succeeds(t)
	c.kvIn("", "get", "k").fails(t, exitFailed, `there is no key "k"`)

	cmd := exec.Command(binary, "kv", "-c", c.path, "--timeout", testTimeout.String(), "--shards", "users", "watch", "k", "--count", "1")
	watch := runInBackground(t, cmd, cmd.Start)
	defer watch.kill()
	watch.awaitLog("one\n")
	require.Equal(t, "6\n", c.kvIn("users", "append", "k", "two").succeeds(t))
	require.Zero(t, watch.awaitExit())
	require.Equal(t, "one\nonetwo\n", watch.log.String())

	c.kvIn("users", "cas", "k", "onetwo", "three").succeeds(t)
	require.Equal(t, "three\n", c.kvIn("users", "get", "k").succeeds(t))
	c.kvIn("users", "delete", "k").succeeds(t)
	c.kvIn("users", "get", "k").fails(t, exitFailed, `oarlock: there is no key "k"`)
	if lock.Supported {
		holder := oarlock(t, "lock", "-c", c.path, "--shards", "users", "--ttl", "1h", "--timeout", testTimeout.String(), "job", "--",
			binary, "kv", "-c", c.path, "--timeout", testTimeout.String(), "--shards", "users", "get", lock.Prefix+"job")
		require.Contains(t, holder.succeeds(t), " pid ")
	}
}

func TestShardsOnDiskSurviveACrashAndAShardThatFailsFailsTheCommand(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, keysOnDisk)
	set, lines := c.createKeyValueShards("users", 4), ""
	for n := range 40 {
		lines += fmt.Sprintf("{\"key\":\"k%02d\",\"value\":\"v\"}\n", n)
	}
	c.importInto("users", lines)
	c.start(1)
	require.Equal(t, lines, c.kvIn("users", "export").succeeds(t))

	c.nodes[1].kill()
	dirs, err := filepath.Glob(filepath.Join(datadir.Dir(c.dataDir(1)).Path(datadir.ShardsName), "*", "*"))
	require.NoError(t, err)
	require.Len(t, dirs, set.Count())
	require.NoError(t, os.WriteFile(filepath.Join(dirs[2], "damage"), nil, 0o600))
	c.start(1)
	file := filepath.Join(t.TempDir(), "keys.jsonl")
	require.NoError(t, os.WriteFile(file, []byte(lines), 0o600))
	for _, args := range [][]string{{"scan"}, {"export"}, {"import", file}} {
		eventually(t, "the command names the damaged shard", func() error { // On a slow machine, another one can time out first.
			e := c.kvIn("users", append(args, "--timeout", "500ms")...)
			require.Equal(t, exitNoResult, e.code, e.stderr)
			require.Empty(t, e.stdout)
			if !strings.Contains(e.stderr, `shard 2 of "users"`) {
				return fmt.Errorf("it printed: %s", e.stderr)
			}
			return nil
		})
	}

	_, err = openShard(config.KV{}, statemachine.GroupInfo{Dir: dirs[0]}, nil)
	require.ErrorContains(t, err, `set kv.storage = "disk"`, "a server must not ignore keys on disk")
	require.NoError(t, checkFileLimit(dirs[0], 1), "a stored shard is always opened")
	require.NoError(t, checkFileLimit(dirs[0]+"0", 5*filesPerShard))
	require.ErrorContains(t, checkFileLimit(dirs[0]+"0", 5*filesPerShard-1), "5 shards on disk need a limit of 160 open files")
}

func TestBackupOfOnlyGroupOneIsNoBackupOfAClusterWithShards(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	check := func(lacks bool, flags ...string) {
		dir := t.TempDir()
		file := filepath.Join(dir, "backup")
		oarlock(t, append([]string{"backup", c.path, file}, flags...)...).succeeds(t)
		described := oarlock(t, "backup", "--info", file)
		described.succeeds(t)
		require.Equal(t, lacks, strings.Contains(described.stderr, "lacks the shards"), flags)
		for code, args := range map[int][]string{
			exitNoResult: {"backup", "--check", file},
			exitFailed:   {"init", filepath.Join(dir, "new.toml"), "--members", "1", "--from-backup", file},
		} {
			if lacks {
				oarlock(t, args...).fails(t, code, "lacks the shards")
				args = append(args, "--partial")
			}
			oarlock(t, args...).succeeds(t)
		}
	}
	check(false)
	dir := t.TempDir()
	command := exec.Command(binary, "archive", c.path, dir, "--group", "1")
	defer runInBackground(t, command, command.Start).kill()
	// The archive's full backup precedes the catalog.
	testcluster.Wait(t, "the archive has a full backup", func() bool { return oarlock(t, "backup", "--check", dir).code == 0 })
	c.createKeyValueShards("users", 2)
	check(true, "--group", "1", "--history") // Only the entries show the catalog.
	check(true, "--group", "1")
	check(false)

	eventually(t, "the check of the archive fails", func() error {
		if result := oarlock(t, "backup", "--check", dir); result.code != exitNoResult || !strings.Contains(result.stderr, "lacks the shards") {
			return fmt.Errorf("%+v", result)
		}
		return nil
	})
}
