package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog/seglog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// appendToShards appends a word to one key in each shard of a set, and returns the new value of each.
func (c *testCluster) appendToShards(name, word string) (values []string) {
	c.t.Helper()
	cl, ctx := c.connect(), testcluster.Context(c.t)
	set, err := cl.Shards(ctx, name)
	require.NoError(c.t, err)
	for _, shard := range set.All() {
		_, err := shard.Propose(ctx, kv.Append([]byte("words"), []byte(word)))
		require.NoError(c.t, err)
		result, err := shard.Query(ctx, kv.Get([]byte("words")))
		require.NoError(c.t, err)
		value, _, err := kv.DecodeGet(result)
		require.NoError(c.t, err)
		values = append(values, string(value))
	}
	require.NoError(c.t, cl.Close())
	return values
}

func (c *testCluster) loadCatalog() *catalog.State {
	c.t.Helper()
	cl := c.connect()
	state, err := catalog.Load(testcluster.Context(c.t), cl.Group(catalog.Group))
	require.NoError(c.t, errors.Join(err, cl.Close()))
	return state
}

// runConfirmed runs a command that needs --confirm.
func (c *testCluster) runConfirmed(args ...string) commandResult {
	c.t.Helper()
	return oarlock(c.t, append(args, "--confirm", c.conf.Cluster.String())...)
}

// restorePartly starts a new cluster of one server from a backup that lacks a shard, and must be refused at first.
func restorePartly(t *testing.T, lacking, file string, flags ...string) *testCluster {
	t.Helper()
	c := newTestCluster(t, 1)
	args := append([]string{"init", c.path, "--from-backup", file}, flags...)
	oarlock(t, args...).fails(t, exitFailed, lacking, "--partial")
	oarlock(t, append(args, "--partial")...).succeeds(t)
	c.start(1)
	c.leader()
	return c
}

// interruptRecovery does only the first step of a recovery. No client may learn the new group then.
func (c *testCluster) interruptRecovery(step catalog.Recover) {
	c.t.Helper()
	old := c.loadCatalog().Record(step.Group)
	require.NoError(c.t, catalog.Do(testcluster.Context(c.t), c.connect().Group(catalog.Group), catalog.Command{Recover: &step}))
	require.Equal(c.t, old.ID, c.loadCatalog().Map(old.Set).Shards[old.Shard].Group)
	require.Contains(c.t, oarlock(c.t, "status", c.path).stdout, fmt.Sprintf("repeat `oarlock recover --group %d`", old.ID))
	c.runConfirmed("recover", c.path, "--group", fmt.Sprint(old.ID), "--discard").fails(c.t, exitFailed, "has not ended")
}

func TestRollbackChangesOnlyTheChosenShardsAndNeverTheCatalog(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "backup")
	for _, name := range []string{"users", "orders", "scratch"} {
		c.createKeyValueShards(name, 2)
		c.appendToShards(name, "a")
	}
	oarlock(t, "backup", c.path, file).succeeds(t)
	c.appendToShards("users", "b")
	c.appendToShards("orders", "b")
	c.runConfirmed("rollback", c.path, file, "--group", fmt.Sprint(c.loadCatalog().Set("users").Groups[1])).succeeds(t)
	require.Equal(t, []string{"abc", "abc"}, c.appendToShards("orders", "c"))
	c.runConfirmed("rollback", c.path, file, "--shards", "orders").succeeds(t)
	require.Equal(t, []string{"abd", "ad"}, c.appendToShards("users", "d"))
	require.Equal(t, []string{"ad", "ad"}, c.appendToShards("orders", "d"))

	c.runConfirmed("rollback", c.path, file, "--group", fmt.Sprint(catalog.Group)).fails(t, exitFailed, "cannot be rolled back")
	require.NoError(t, c.connect().DeleteShards(testcluster.Context(t), "scratch"))
	require.Contains(t, c.runConfirmed("rollback", c.path, file, "--shards", "scratch", "--dry-run").stderr, "will create the shard set")
	c.runConfirmed("rollback", c.path, file).fails(t, exitFailed, `"scratch" (only the backup has it`)
	c.runConfirmed("rollback", c.path, file, "--partial").succeeds(t)
	require.Equal(t, []string{"ae", "ae"}, c.appendToShards("users", "e"))
}

func TestRestoreOfAnEarlierTimeNamesADeletedSetAndOmitsALaterOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "backup")
	c.createKeyValueShards("users", 2)
	c.createKeyValueShards("earlier", 1)
	c.appendToShards("users", "a")
	then := time.Now().Add(2 * backup.Accuracy)
	clock.Sleep(t.Context(), time.Until(then.Add(2*backup.Accuracy)))
	c.appendToShards("users", "b")
	c.createKeyValueShards("later", 1)
	c.appendToShards("later", "b")
	require.NoError(t, c.connect().DeleteShards(testcluster.Context(t), "earlier"))
	oarlock(t, "backup", c.path, file, "--history").succeeds(t)

	check := []string{"backup", "--check", file, "--until", formatExactTime(then)}
	oarlock(t, check...).fails(t, exitFailed, `shard 0 of "earlier"`, "--partial")
	sets := oarlock(t, append(check, "--partial")...).succeeds(t)
	require.Regexp(t, `users +kv +2 of 2`, sets)
	require.NotContains(t, sets, "later")

	restored := restorePartly(t, `shard 0 of "earlier"`, file, "--until="+formatExactTime(then))
	require.Equal(t, []string{"ac", "ac"}, restored.appendToShards("users", "c"))
	restored.createKeyValueShards("later", 2) // The first id is the one that the backup has for the other set of this name.
	require.Equal(t, []string{"c", "c"}, restored.appendToShards("later", "c"))
}

func TestShardWithoutAnyCopyIsRecoveredEmptyOrFromABackup(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old, earlier, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "earlier"), filepath.Join(t.TempDir(), "recovered")
	old.createKeyValueShards("users", 3)
	old.appendToShards("users", "a")
	oarlock(t, "backup", old.path, earlier).succeeds(t)
	lost := old.loadCatalog().Set("users").Groups[:2]
	oarlock(t, "snapshot", old.path).succeeds(t)
	old.appendToShards("users", "b")
	old.stop()
	log, err := seglog.Open(datadir.Dir(old.dataDir(1)).Log(), seglog.Options{})
	require.NoError(t, err)
	require.NoError(t, errors.Join(log.Destroy(lost[0]), log.Destroy(lost[1]), log.Close()))
	old.runConfirmed("recover", old.dataDir(1), "--to", file).fails(t, exitFailed, "no usable copy of", "--partial")
	old.runConfirmed("recover", old.dataDir(1), "--to", file, "--partial").succeeds(t)

	oarlock(t, "backup", "--check", file).fails(t, exitNoResult, "pass --partial")
	c := restorePartly(t, "shard ", file)
	for i, source := range [][]string{{"--empty"}, {"--from-backup", earlier, "--other-cluster"}} {
		args := []string{"recover", c.path, "--group", fmt.Sprint(lost[i])}
		require.Contains(t, c.runConfirmed(slices.Concat(args, source, []string{"--dry-run"})...).succeeds(t), dryRunOutcome)
		oarlock(t, "backup", c.path, filepath.Join(t.TempDir(), "refused")).fails(t, exitFailed, "cannot be backed up", "shard ")
		status := oarlock(t, "status", c.path)
		require.Equal(t, exitFailed, status.code)
		require.Contains(t, status.stdout, "recover --group "+args[3])
		c.runConfirmed(args...).fails(t, exitFailed, "found no copy")
		if i == 1 {
			c.interruptRecovery(catalog.Recover{Group: lost[i], Server: 1})
		}
		c.runConfirmed(append(args, source...)...).succeeds(t)
	}
	require.Equal(t, []string{"c", "ac", "abc"}, c.appendToShards("users", "c"))
}

// archiveWrite appends a word to the only shard of "users", and returns an archive that has this write.
func (c *testCluster) archiveWrite(group raft.GroupID, word string) (dir string) {
	c.appendToShards("users", word)
	dir = filepath.Join(c.t.TempDir(), "archive")
	command := exec.Command(binary, "archive", c.path, dir, "--new")
	defer runInBackground(c.t, command, command.Start).kill()
	testcluster.Wait(c.t, "the archive has the shard", func() bool {
		info, err := archive.Export(c.t.Context(), archive.Directory(dir), archive.Point{}, io.Discard)
		return err == nil && slices.ContainsFunc(info.Parts, func(part backup.Info) bool { return part.Snapshot.Group == group })
	})
	return dir
}

func TestRecoveryNamesTheNewestSource(t *testing.T) {
	long, late := wire.Position{Term: 2, Index: 30}, wire.Position{Term: 3, Index: 26}
	judge := func(s admin.RecoverySources, stored wire.Position) string {
		verdict, isNewer := recoverFlags{}.judgeShardSources(s, "my archive", stored, "recover")
		require.Equal(t, strings.HasPrefix(verdict, "warning"), isNewer, verdict)
		return verdict
	}
	require.Equal(t, "warning: my archive is newer: it ends at entry 26 of term 3, and the chosen data at entry 30 of term 2; "+
		"to keep those writes, run instead:\n  recover --from-backup 'my archive'", judge(admin.RecoverySources{Chosen: long, Copy: long}, late))
	require.Contains(t, judge(admin.RecoverySources{Chosen: late, Copy: late}, late), "is not newer")
	require.Contains(t, judge(admin.RecoverySources{Chosen: long, Copy: late, CopyServer: 4}, long), "recover --use 4")
	require.Contains(t, judge(admin.RecoverySources{Chosen: late, BackedUp: 27}, wire.Position{}), "is newer: it ends at entry 27,")
	require.Contains(t, judge(admin.RecoverySources{}, late), "may be newer")
}

func TestShardIsRecoveredFromItsLastServerAndTheOldGroupStaysClosed(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 5)
	c.createKeyValueShards("users", 1)
	cl, ctx := c.connect(), testcluster.Context(t)
	awaitDown := func(want int) {
		testcluster.Wait(t, fmt.Sprintf("the catalog has %d servers that are down", want), func() bool {
			down := 0
			for _, s := range c.loadCatalog().Servers {
				if s.Down || !s.Registered {
					down++
				}
			}
			return down == want
		})
	}
	awaitDown(0)
	require.NoError(t, cl.Balance(ctx, client.BalanceOptions{}))
	oarlock(t, "member", "wait", c.path).succeeds(t)
	state := c.loadCatalog()
	old := state.Record(state.Set("users").Groups[0])
	args := []string{"recover", c.path, "--group", "users/0"}
	c.runConfirmed(args...).fails(t, exitFailed, "has not lost its majority", fmt.Sprintf("users/0 has the id %d", old.ID))
	c.runConfirmed("recover", c.path, "--group", "users/1").fails(t, exitFailed, "users")
	c.runConfirmed(append(args, "--discard")...).fails(t, exitUsage, "needs the id of a group")

	c.nodes[old.Wanted[0]].kill()
	c.appendToShards("users", "a") // The third server must have this write.
	c.start(old.Wanted[0])
	c.nodes[old.Wanted[2]].kill()
	dir := c.archiveWrite(old.ID, "x")
	c.nodes[old.Wanted[0]].kill()
	c.nodes[old.Wanted[1]].kill()
	advice := fmt.Sprintf("--group %d --from-backup %s\n", old.ID, dir)
	require.Contains(t, oarlock(t, "recover", c.dataDir(old.Wanted[2]), "--group", "users/0", "--compare", dir).stderr, advice)
	require.Contains(t, oarlock(t, "recover", c.dataDir(old.Wanted[2]), "--compare", dir).stderr, fmt.Sprint("is newer for group ", old.ID))
	require.Contains(t, oarlock(t, "recover", c.dataDir(old.Wanted[1]), "--group", "users/0", "--compare", dir).stderr, "is not newer")
	c.start(old.Wanted[2])
	text, err := os.ReadFile(c.path)
	require.NoError(t, err)
	withArchive := c.path + ".archive"
	require.NoError(t, os.WriteFile(withArchive, []byte(strings.Replace(string(text), `# directory = ""`, fmt.Sprintf("directory = %q", dir), 1)), 0o600))
	accepting := append(slices.Clone(args), "--accept-loss")
	testcluster.Wait(t, "the shard can be recovered", func() bool { return oarlock(t, append(accepting, "--dry-run")...).code == 0 })
	c.runConfirmed("recover", withArchive, "--group", "users/0").fails(t, exitFailed, advice, "would drop writes")
	c.runConfirmed(append(args, "--compare", dir+"-lost")...).fails(t, exitFailed, "cannot compare", "--accept-loss")
	require.NoError(t, os.WriteFile(withArchive, []byte(strings.Replace(string(text), `# directory = ""`, fmt.Sprintf("directory = %q", dir+"-lost"), 1)), 0o600))
	c.runConfirmed("recover", withArchive, "--group", "users/0").fails(t, exitFailed, "cannot compare", "archive in the configuration", "--accept-loss")
	require.Contains(t, oarlock(t, "recover", withArchive, "--group", "users/0", "--dry-run", "--accept-loss").stderr, "warning: cannot compare")
	args = slices.Clip(accepting)
	unreadable := oarlock(t, append(args, "--dry-run", "--compare", dir+"-lost", "--json")...)
	require.Equal(t, true, decoded[object](t, unreadable)["dry_run"])
	require.Contains(t, unreadable.stderr, "cannot compare")
	c.interruptRecovery(catalog.Recover{Group: old.ID, Copy: true, Server: old.Wanted[2]})
	oarlock(t, append(args, "--json")...).fails(t, exitUsage, "add --confirm")
	done := decoded[object](t, c.runConfirmed(append(args, "--json")...))
	require.EqualValues(t, old.ID, done["group"])
	require.EqualValues(t, c.loadCatalog().Set("users").Groups[0], done["new_group"])
	require.Equal(t, []string{"ab"}, c.appendToShards("users", "b"))

	for _, id := range old.Wanted[:2] {
		c.start(id)
	}
	awaitDown(0)
	require.NoError(t, cl.Balance(ctx, client.BalanceOptions{}))
	for _, m := range c.conf.Members {
		eventually(t, fmt.Sprintf("server %d does not run the old group", m.ID), func() error {
			status, err := cl.Group(old.ID).ServerStatus(ctx, m.Address)
			if len(status.Groups) > 0 {
				err = fmt.Errorf("it has %+v", status.Groups)
			}
			return err
		})
	}
	file := filepath.Join(t.TempDir(), "archived")
	oarlock(t, "backup", "--from-archive", dir, "--group", fmt.Sprint(old.ID), file).succeeds(t)
	c.runConfirmed("rollback", c.path, file, "--group", "users/0").succeeds(t)
	c.nodes[old.Wanted[1]].kill()
	c.runConfirmed("recover", c.dataDir(old.Wanted[1]), "--group", fmt.Sprint(old.ID), "--to", filepath.Join(t.TempDir(), "old")).succeeds(t)
	decoded[object](t, c.runConfirmed("recover", c.path, "--group", fmt.Sprint(old.ID), "--discard", "--json"))
	require.Equal(t, []string{"axc"}, c.appendToShards("users", "c"))
}

func TestStatusNamesTheCommandThatStartsShardsWithoutTheCatalog(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	c.createKeyValueShards("users", 1)
	oarlock(t, "member", "wait", c.path).succeeds(t)
	for _, m := range c.conf.Members {
		c.nodes[m.ID].kill()
	}
	c.runConfirmed("shards", "force-start", c.path).fails(t, exitFailed, "no server with a catalog")
	c.start(1)
	named := func() bool {
		status := oarlock(t, "status", c.path)
		return strings.Contains(status.stdout+status.stderr, "oarlock shards force-start")
	}
	testcluster.Wait(t, "the status names the command", named)
	c.admin("shards force-start", "--confirm", "yes").fails(t, exitUsage, "the id of the cluster")
	require.JSONEq(t, `{"servers": [1]}`, c.admin("shards force-start", "--dry-run", "--json").succeeds(t))
	require.True(t, named())
	c.runConfirmed("shards", "force-start", c.path).succeeds(t)
	require.False(t, named())
}

func TestShardsThatARestoreLeavesOutComeFromAnEarlierTimeOfAFileOrAnArchive(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old, file, dir := startedCluster(t, 1), filepath.Join(t.TempDir(), "backup"), filepath.Join(t.TempDir(), "archive")
	old.createKeyValueShards("users", 2)
	old.createKeyValueShards("orders", 1)
	old.appendToShards("users", "a")
	old.appendToShards("orders", "a")
	command := exec.Command(binary, "archive", old.path, dir)
	archiver := runInBackground(t, command, command.Start)
	defer archiver.kill()
	testcluster.Wait(t, "the archive has all shards", func() bool {
		return strings.Contains(oarlock(t, "backup", "--from-archive", dir, "-").stderr, "wrote 5 groups")
	})
	then := time.Now().Add(2 * backup.Accuracy)
	until := "--until=" + formatExactTime(then)
	clock.Sleep(t.Context(), time.Until(then.Add(2*backup.Accuracy)))
	old.appendToShards("users", "b")
	old.appendToShards("orders", "b")
	oarlock(t, "backup", old.path, file, "--history").succeeds(t)
	testcluster.Wait(t, "the archive has that time", func() bool { return oarlock(t, "backup", "--check", dir, until).code == 0 })
	archiver.kill()
	old.stop()

	c := newTestCluster(t, 1)
	oarlock(t, "init", c.path, "--from-backup", dir, "--timeout", "1ns").fails(t, exitFailed, "deadline", "nothing was changed")
	require.Contains(t, oarlock(t, "init", c.path, "--from-backup", dir, until, "--without-shards").succeeds(t), "--shards orders --other-cluster")
	c.start(1)
	c.leader()
	c.runConfirmed("rollback", c.path, dir, until, "--shards", "orders").fails(t, exitFailed, "--other-cluster")
	c.runConfirmed("rollback", c.path, dir, until, "--shards", "orders", "--other-cluster").succeeds(t)
	require.Equal(t, []string{"ac"}, c.appendToShards("orders", "c"))
	oarlock(t, "rollback", c.path, dir, "--group", "users/0", until, "--other-cluster", "--dry-run").succeeds(t)
	for shard, source := range []string{file, dir} {
		c.runConfirmed("recover", c.path, "--group", fmt.Sprint("users/", shard), "--from-backup", source, until, "--other-cluster").succeeds(t)
	}
	require.Equal(t, []string{"ac", "ac"}, c.appendToShards("users", "c"))
	c.runConfirmed("rollback", c.path, dir, "--group", "users/1", until, "--other-cluster").succeeds(t) // The archive lacks its new id.
	require.Equal(t, []string{"acd", "ad"}, c.appendToShards("users", "d"))
}

func TestDeletedSetReturnsFromAnArchiveWithoutATime(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, dir := startedCluster(t, 1), filepath.Join(t.TempDir(), "archive")
	c.createKeyValueShards("users", 2)
	c.appendToShards("users", "a")
	id := fmt.Sprint(c.loadCatalog().Set("users").ID)
	command := exec.Command(binary, "archive", c.path, dir, "--interval", "100ms")
	defer runInBackground(t, command, command.Start).kill()
	awaitGroups := func(count int) {
		testcluster.Wait(t, "the archive follows the catalog", func() bool {
			return strings.Contains(oarlock(t, "backup", "--from-archive", dir, "-").stderr, fmt.Sprintf("wrote %d groups", count))
		})
	}
	rollBack := func(flags ...string) commandResult {
		return c.runConfirmed(append([]string{"rollback", c.path, dir, "--shards", "users"}, flags...)...)
	}
	awaitGroups(4)
	require.NoError(t, c.connect().DeleteShards(testcluster.Context(t), "users"))
	awaitGroups(2)
	require.Regexp(t, `(?s)was deleted.* until about 2.*--set-id `+id, rollBack("--dry-run").stderr)
	rollBack().succeeds(t)
	require.Equal(t, []string{"ab", "ab"}, c.appendToShards("users", "b"))

	awaitGroups(4)
	rollBack("--set-id", id, "--until", "1s ago").fails(t, exitUsage, "--set-id needs")
	require.Contains(t, rollBack("--dry-run").stderr,
		fmt.Sprintf("run instead:\n  oarlock rollback %s %s --dry-run=true --shards=users --set-id %s\n", c.path, dir, id))
	rollBack("--set-id", "7").fails(t, exitFailed, "with the id 7")
	rollBack("--set-id", id).succeeds(t)
	require.Equal(t, []string{"ac", "ac"}, c.appendToShards("users", "c"))
}

func TestTwoRollbacksOfADeletedSetBothEnd(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c, file := startedCluster(t, 1), filepath.Join(t.TempDir(), "backup")
	c.createKeyValueShards("users", 2)
	c.appendToShards("users", "a")
	oarlock(t, "backup", c.path, file).succeeds(t)
	require.NoError(t, c.connect().DeleteShards(testcluster.Context(t), "users"))
	rollBack := func() commandResult {
		return c.runConfirmed("rollback", c.path, file, "--shards", "users", "--timeout", "50s")
	}
	var results [2]commandResult
	var both sync.WaitGroup
	for i := range results {
		both.Go(func() { results[i] = rollBack() })
	}
	both.Wait()
	require.NotContains(t, results[0].stderr+results[1].stderr, "deadline")
	if results[0].code != 0 || results[1].code != 0 {
		rollBack().succeeds(t)
	}
	require.Equal(t, []string{"ab", "ab"}, c.appendToShards("users", "b"))
}
