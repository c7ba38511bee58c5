package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/text/units"
)

// commandKinds lists every command under the flags that it needs: json if it prints facts, timeout if it waits for a result,
// dry-run if it destroys data, and group if it can work on one group.
var commandKinds = map[string]string{
	// These run until they are stopped, or ask no server.
	"":                   "node, cluster, demo grow, demo recover, demo restart, demo shards, certs, secret, version",
	"json dry-run group": "archive",
	// repair keeps the old store, kv export prints nothing but JSON, and revoke prints one name a line.
	"timeout":         "bootstrap, lock, kv put, kv append, kv cas, kv export, revoke",
	"timeout dry-run": "kv delete, kv import",
	"json group":      "log dump, log verify, log diff",
	"json timeout": "init, join, repair, kv get, kv scan, kv watch, " +
		"shards create, shards list, shards locate, group list, group show, group move, member drain",
	"json timeout dry-run": "shards delete, shards force-start, balance",
	// rows prints nothing but JSON.
	"timeout group": "rows",
	// state replace keeps the old state.
	"json timeout group": "status, verify, snapshot, backup, log tail, leader show, leader transfer, leader step-down, " +
		"member list, member wait, member plan, member cancel, state save, state release, state replace, " +
		"upgrade status, upgrade finalize, upgrade hold, upgrade release",
	"json timeout dry-run group": "rollback, recover, member add, member remove, member promote, member demote, member replace, member address",
}

func TestFlagsOfAllCommandsAreRegular(t *testing.T) {
	needs := map[string][]string{}
	for flags, commands := range commandKinds {
		for name := range strings.SplitSeq(commands, ", ") {
			needs["oarlock "+name] = strings.Fields(flags)
		}
	}
	var check func(c *cobra.Command)
	check = func(c *cobra.Command) {
		path := c.CommandPath()
		require.NoError(t, c.ParseFlags([]string{"-c", c.Name()}))
		require.Equal(t, c.Name(), configFlag(c))
		needed, listed := needs[path]
		require.True(t, listed || c.HasSubCommands(), "add %s to commandKinds", path)
		delete(needs, path)
		for _, name := range needed {
			require.Contains(t, c.Flags().FlagUsages(), "  --"+name+" ", path)
		}
		c.Flags().VisitAll(func(flag *pflag.Flag) {
			if flag.Name == "group" {
				require.NoError(t, flag.Value.Set("users/3"), path)
			} else if flag.Value.Type() == "duration" || flag.Name == "timeout" {
				require.ErrorContains(t, flag.Value.Set("99999999999d"), "too large", "%s --%s", path, flag.Name)
				require.NoError(t, flag.Value.Set("1d2h"))
				d, err := units.ParseDuration(flag.Value.String())
				require.NoError(t, err)
				require.Equal(t, 26*time.Hour, d, "%s --%s", path, flag.Name)
			}
		})
		if slices.Contains([]string{"init", "backup", "rollback", "recover"}, c.Name()) && c.Parent() == c.Root() {
			require.Empty(t, c.Flag("timeout").DefValue, "%s was released without a time limit", path)
		}
		for _, sub := range c.Commands() {
			require.True(t, c.HasParent() || sub.GroupID != "", "%s belongs to no task", sub.Name())
			check(sub)
		}
	}
	check(newRoot())
	require.Empty(t, needs, "these commands do not exist")
}

func TestUntilTakesAnAge(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		o, err := parseUntil("1d10m ago")
		require.NoError(t, err)
		require.Equal(t, 24*time.Hour+10*time.Minute, time.Since(o.UntilTime))
		for _, wrong := range []string{"10 ago", "-1m ago", " ago"} {
			_, err = parseUntil(wrong)
			require.Error(t, err, wrong)
		}
	})
}

func TestNamesOfShardsNeverDelayAMessagePastTheTimeout(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		for _, c := range []struct {
			message, lookup time.Duration
			sets            int
		}{{0, 9, 1}, {0, 11, 0}, {10, 4, 1}, {10, 6, 0}} {
			began := time.Now()
			load := loadWithin(10*time.Second, func() []backup.ShardSet {
				time.Sleep(c.lookup * time.Second)
				return make([]backup.ShardSet, 1)
			})
			time.Sleep(c.message * time.Second)
			require.Len(t, load(), c.sets)
			require.LessOrEqual(t, time.Since(began), 10*time.Second)
			time.Sleep(time.Minute)
		}
	})
}

func TestCommandLineOverridesTheEnvironment(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	file := filepath.Join(t.TempDir(), "file")
	for _, words := range [][]string{{"status"}, {"member", "wait", "1"}, {"kv", "scan"}, {"backup", file}, {"rollback", file, "--dry-run"}} {
		oarlockWith(t, []string{"OARLOCK_CONFIG=" + c.path}, words...).succeeds(t)
		oarlockWith(t, []string{"OARLOCK_CONFIG=none", "OARLOCK_TLS_KEY=none"}, append([]string{"-c", c.path, "--tls-key="}, words...)...).succeeds(t)
	}
	oarlockWith(t, []string{"OARLOCK_CONFIG=none"}, "status", c.path).succeeds(t)
	files := []string{"OARLOCK_TLS_CERTIFICATE=absent.pem", "OARLOCK_TLS_KEY=absent.pem", "OARLOCK_TLS_AUTHORITIES=absent.pem"}
	oarlockWith(t, files, "member", "list", c.path).fails(t, exitUsage, "absent.pem")
	oarlock(t, "rollback", "-c", "other.toml", c.path, file).fails(t, exitUsage, "--config already names")
	oarlock(t, "init", "-c", "").fails(t, exitUsage, "--config is empty")
	oarlock(t, "snapshot", "save", "x").fails(t, exitUsage, "neither a subcommand nor")
	oarlock(t, "kv", "del", "k").fails(t, exitUsage, `did you mean "delete"?`)
	require.Len(t, decoded[object](t, oarlock(t, "init", file+".toml", "--json", "--data", "new"))["servers"], 3)
	require.Contains(t, decoded[object](t, oarlock(t, "init", file+"2.toml", "--json", "--from-backup", file)), "backup")
	c.stop()
	oarlock(t, "backup", c.path, file, "--timeout", "1ms").fails(t, exitFailed, "deadline")
}

func TestTwoDefaultsThatNameDifferentClustersAreRefused(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	here, err := config.Generate(2, "data", 1)
	require.NoError(t, err)
	files := map[string]func(*config.Config){
		"other.toml": func(c *config.Config) { c.Cluster[0]++ },
		"restored.toml": func(c *config.Config) {
			c.Members = []config.Member{{ID: 1, Address: "127.0.0.1:3", Data: "3", Founder: true}}
		},
		"copy.toml": func(c *config.Config) { c.Members = c.Members[1:] },
	}
	for name, edit := range files {
		conf := here.Clone()
		edit(conf)
		require.NoError(t, conf.Write(name))
	}
	// Each command fails before it needs a server, because its file or its member does not exist.
	refuses := func(variable, line string) bool {
		result := oarlockWith(t, []string{"OARLOCK_CONFIG=" + variable}, strings.Fields(line)...)
		require.NotZero(t, result.code)
		return strings.Contains(result.stderr, "$OARLOCK_CONFIG ("+variable+") and ./cluster.toml do not name the same cluster")
	}
	require.False(t, refuses("other.toml", "node 9"), "there is no default file")
	require.NoError(t, here.Write(defaultConfig))
	for _, line := range []string{"node 9", "kv put k v", "lock name -- true", "backup file", "rollback file", "recover --group 1", "recover data", "init"} {
		require.True(t, refuses("missing/c.toml", line), line)
	}
	for variable, want := range map[string]bool{"other.toml": true, "restored.toml": true, "copy.toml": false, filepath.Join(dir, defaultConfig): false} {
		require.Equal(t, want, refuses(variable, "node 9"), variable)
	}
	require.NoError(t, os.WriteFile("broken.toml", []byte("["), 0o600))
	require.True(t, refuses("broken.toml", "node 9"))
	require.True(t, refuses("other.toml", "kv get other.toml"), "a key names no cluster")
	for servers, code := range map[string]int{"127.0.0.1:3": exitUsage, "no-port": exitUsage, "127.0.0.1:3," + here.Members[1].Address: exitFailed} {
		want := map[int]string{exitUsage: "./cluster.toml and $" + serversVariable, exitFailed: "no such file"}[code]
		oarlockWith(t, []string{serversVariable + "=" + servers}, "rollback", "missing").fails(t, code, want)
	}
	for _, line := range []string{"node other.toml 9", "node -c other.toml 9", "node cluster.toml 9", "backup --check file", "log dump data"} {
		require.False(t, refuses("other.toml", line), line)
	}
}

func TestErrorNamesTheVariablesThatSupplyTLSFiles(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, files := startedCluster(t, 1), newSigner(t).sign("client", "")
	env := []string{"OARLOCK_TLS_KEY=" + files.Key, "OARLOCK_TLS_CERTIFICATE=" + files.Certificate, "OARLOCK_TLS_AUTHORITIES=" + files.Authorities}
	oarlockWith(t, env[:1], "kv", "get", "k", "-c", c.path).fails(t, exitUsage, "unset $OARLOCK_TLS_KEY")
	joining := []string{"join", filepath.Join(t.TempDir(), "new.toml"), "2", "--from", c.member(1).Address}
	oarlockWith(t, env, joining...).fails(t, exitFailed, "unset $OARLOCK_TLS_AUTHORITIES, $OARLOCK_TLS_CERTIFICATE, $OARLOCK_TLS_KEY")
	require.NotContains(t, oarlock(t, append(joining, clientFlags(files)...)...).stderr, "OARLOCK_TLS")
}

func decoded[T any](t *testing.T, result commandResult) (value T) {
	t.Helper()
	require.NoError(t, json.Unmarshal([]byte(result.succeeds(t)), &value))
	return value
}

func TestCommandsTakeAShardByNameAndDryRunsChangeNothing(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	run := func(line string, more ...string) commandResult {
		return oarlockWith(t, []string{"OARLOCK_CONFIG=" + c.path}, append(strings.Fields(line), more...)...)
	}
	run("shards create users --count 3").succeeds(t)
	run("kv --shards users put k before").succeeds(t)
	row := decoded[shardRow](t, run("shards locate users k --json"))
	shard, file := fmt.Sprint("--group=users/", row.Shard), filepath.Join(t.TempDir(), "file")
	require.Contains(t, run("status --json", shard).succeeds(t), fmt.Sprint(row.Group))
	require.Contains(t, run("log tail --from first --no-follow", shard).succeeds(t), "before")
	taken := decoded[[]object](t, run("snapshot --json", shard))
	require.Len(t, taken, 1)
	require.EqualValues(t, row.Group, taken[0]["group"])
	run("backup", file, shard).succeeds(t)

	require.Empty(t, run("kv --shards users export").stderr)
	run("kv --shards users put k after --ttl 1d").succeeds(t)
	require.Contains(t, run("kv --shards users export").succeeds(t), `"ttl":"`)
	cluster := strings.Fields(run("backup --info", file).succeeds(t))[1]
	run("rollback --json", file, shard).fails(t, exitUsage, "--confirm")
	require.Equal(t, true, decoded[object](t, run("rollback --json --dry-run", file, shard))["dry_run"])
	require.NotZero(t, decoded[object](t, run("rollback --json", file, shard, "--confirm", cluster))["index"])

	require.NoError(t, os.WriteFile(file, []byte(`{"key":"k","value":"imported"}`), 0o600))
	run("kv --shards users import --dry-run", file).succeeds(t)
	require.Equal(t, "before\n", run("kv --shards users delete k --dry-run").succeeds(t))
	require.Contains(t, run("kv --shards users delete k --dry-run").stderr, dryRunOutcome)
	require.Contains(t, run("shards delete users --dry-run --confirm users").succeeds(t), dryRunOutcome)
	require.Equal(t, run("member plan address 1 127.0.0.1:1"), run("member address 1 127.0.0.1:1 --dry-run"))
	run("recover --discard --dry-run --group", fmt.Sprint(row.Group)).fails(t, exitFailed, "no recovery has replaced")
	require.Equal(t, "before", decoded[object](t, run("kv --shards users get k --json"))["value"])
	require.Equal(t, object{"key": "k"}, decoded[object](t, run("kv --shards users scan --json")))

	c.stop()
	dir, twin := c.dataDir(1), filepath.Join(t.TempDir(), "twin")
	require.NoError(t, os.CopyFS(twin, os.DirFS(dir)))
	require.Equal(t, run("log dump", dir, fmt.Sprint("--group=", row.Group)).succeeds(t), run("log dump", dir, shard).succeeds(t))
	require.Equal(t, true, decoded[object](t, run("log verify --json", dir, shard))["ok"])
	require.Equal(t, true, decoded[object](t, run("log diff --json", dir, twin, shard))["equal"])
	require.Len(t, decoded[object](t, run("recover --json", dir, shard))["groups"], 1)
	run("log dump --group users/3", dir).fails(t, exitFailed, "users/0 to users/2")
	require.Contains(t, run("recover --dry-run", dir, "--to", file+"2").succeeds(t), dryRunOutcome)
	require.NoFileExists(t, file+"2")
}
