package main

import (
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/offline"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// recoverToNewFile runs a confirmed recovery, and returns the path of its backup.
func (c *testCluster) recoverToNewFile(args ...string) (commandResult, string) {
	c.t.Helper()
	file := filepath.Join(c.t.TempDir(), "recovered")
	return c.runConfirmed(append([]string{"recover", "--to", file}, args...)...), file
}

// recoveredFrom returns the server from which a recovery takes each group.
func (c *testCluster) recoveredFrom(args ...string) (servers []raft.ServerID) {
	c.t.Helper()
	e, file := c.recoverToNewFile(args...)
	e.succeeds(c.t)
	info, err := backup.CheckFile(file)
	require.NoError(c.t, err)
	for _, part := range info.Groups() {
		servers = append(servers, part.Server)
	}
	return servers
}

func (c *testCluster) requireRecoveryRefused(why string, args ...string) {
	c.t.Helper()
	e, file := c.recoverToNewFile(args...)
	e.fails(c.t, exitFailed, why)
	require.NotContains(c.t, e.stdout, "must never start again", "the refusal comes before the confirmation")
	require.NoFileExists(c.t, file)
}

func TestRecoverWithUseOverridesOnlyASingleGroupAndAcceptsUnreadableDirectories(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t)
	oarlock(t, "member", "wait", c.path).succeeds(t)
	c.close(1)
	c.write(c.connectTo(1), c.written[1], "not on server 1", 1, 10)
	c.write(c.connectTo(2), c.written[2], "not on server 1", 1, 10)
	c.closeAll()
	older, newer, unreadable := c.dataDir(1), c.dataDir(2), t.TempDir()

	c.requireRecoveryRefused("with --use 2", older, newer, unreadable, "--group=1")
	c.requireRecoveryRefused("and leave them out", older, newer, unreadable)
	require.Equal(t, []raft.ServerID{1}, c.recoveredFrom(older, newer, unreadable, "--use=1", "--group=1"))
	require.Equal(t, []raft.ServerID{2, 2, 2}, c.recoveredFrom(older, newer, unreadable, "--use=1"))
	c.requireRecoveryRefused("none of the directories belongs to server 3", older, newer, "--use=3", "--group=1")
	c.requireRecoveryRefused("none of the directories belongs to server 3", older, newer, "--use=3")

	// The named server has an empty store. No other server may be taken in its place.
	require.NoError(t, os.RemoveAll(c.dataDir(3)))
	require.NoError(t, c.conf.FormatJoining(3))
	c.requireRecoveryRefused("server 3 has none of its entries", newer, c.dataDir(3), "--use=3", "--group=1")
	require.Equal(t, []raft.ServerID{2}, c.recoveredFrom(c.dataDir(3), newer, "--group=1"))
}

// writeUntilCompacted writes until server 1 has removed the start of its log from the disk.
func (c *testCluster) writeUntilCompacted(cl *client.Client, acked ackedWrites) {
	c.t.Helper()
	eventually(c.t, "server 1 has compacted its log", func() error {
		c.write(cl, acked, "key", 10, 10_000)
		if g, err := c.group(1); err != nil || g.First <= 1 {
			return errors.Join(err, errors.New("it has not"))
		}
		return nil
	})
	c.write(cl, acked, "tail", 1, 10) // A compaction reaches the disk only with the next save.
	c.awaitCaughtUp(1, c.leader())
}

func TestRecoverReplacesADamagedCopyOnlyByOneThatIsAsNew(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, func(c *config.Config) {
		c.Snapshots.LogBytes, c.Snapshots.KeepBytes, c.Log.SegmentBytes = 16<<10, 16<<10, 64<<10
	})
	stopAndCopy := func() string {
		c.stop()
		dir := t.TempDir()
		require.NoError(t, os.CopyFS(dir, os.DirFS(c.dataDir(1))))
		return dir
	}
	cl, acked := c.connect(), ackedWrites{}
	c.write(cl, acked, "early", 1, 10)
	older := stopAndCopy()
	c.start(1)
	c.writeUntilCompacted(cl, acked)
	intact, damaged := stopAndCopy(), c.dataDir(1)
	for _, file := range c.snapshotFiles(1) {
		require.NoError(t, os.Remove(file))
	}

	require.Contains(t, oarlock(t, "recover", damaged, older).succeeds(t), "no usable copy: server 1: ")
	c.requireRecoveryRefused("no readable snapshot", damaged, older)
	e, file := c.recoverToNewFile(damaged, older, intact)
	require.Regexp(t, regexp.QuoteMeta(intact)+" +selected for recovery", e.succeeds(t))
	restored := restoredCluster(t, file)
	restored.requireKept(restored.connect(), acked)
}

// An operator may pass --use for one damaged group. A mistyped directory then loses writes of the healthy groups too.
func TestRecoverWarnsOfEveryGroupThatMayLoseWritesWithAnUnreadableDirectory(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t)
	oarlock(t, "member", "wait", c.path).succeeds(t)
	c.closeAll()
	const warning, note = "warning: --use leaves out 1 of the directories", "the servers [2 3] may have newer writes"
	mistyped := c.dataDir(2) + "x"

	e, _ := c.recoverToNewFile(c.dataDir(1), mistyped, "--use=1")
	require.Equal(t, 2, strings.Count(e.succeeds(t), note), "one note for each group of server 1")
	require.Contains(t, e.stderr, "whole groups", "server 1 does not host group 3")
	require.Contains(t, e.stderr, warning)
	require.Contains(t, oarlock(t, "recover", c.dataDir(1), mistyped, "--use=1", "--group=1").stderr, warning)

	e, _ = c.recoverToNewFile(c.dataDir(1), "--use=1")
	require.NotContains(t, e.succeeds(t), note)
	require.Regexp(t, `^warning: the directories of the servers \[2 3\] are missing.*\n.*\n$`, e.stderr)
	require.Contains(t, e.stderr, compareAdvice)
	e, _ = c.recoverToNewFile("--compare", c.dataDir(2), c.dataDir(1))
	e.fails(t, exitUsage, "is a data directory")
}

func TestRecoveryDropsAGroupThatOnlyTheComparedSourceHasOnlyWithConsent(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startGroupCluster(t)
	oarlock(t, "member", "wait", c.path).succeeds(t)
	source := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "backup", c.path, source).succeeds(t)
	for group := raft.GroupID(1); group <= 2; group++ {
		c.write(c.connectTo(group), c.written[group], "after the backup", 1, 10)
	}
	oarlock(t, "member", "wait", c.path).succeeds(t)
	c.closeAll()

	args := []string{"--compare", source, c.dataDir(1), "--use=1"} // Server 1 does not host group 3.
	e, file := c.recoverToNewFile(args...)
	require.NoFileExists(t, file, "the recovery has dropped a whole group")
	e.fails(t, exitFailed, "has the groups [3]", "--accept-loss")
	require.Equal(t, []raft.ServerID{1, 1}, c.recoveredFrom(append(args, "--accept-loss")...))
}

// A store that stopped just after the bootstrap lists the founders. A founder that an old log shows as removed may have
// been added again.
func TestRecoverFindsARunningServerThatOnlyAStoreWithoutEntriesLists(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	source := &offline.Stopped{Last: 5}
	withoutEntries := &offline.Stopped{Members: []raft.Member{{ID: 1, Address: c.member(1).Address}}}
	r := offline.Recovery{
		Cluster: c.conf.Cluster, Stores: []*offline.Stopped{source, withoutEntries},
		Choices: []offline.Choice{{Group: raft.DefaultGroup, Copies: []*offline.Stopped{source}, Source: source}},
	}
	require.ErrorContains(t, r.CheckStopped(t.Context()), "still running: server 1")
}

// With `--to FILE` in the current directory, the scratch directory is ".".
func TestRecoverNamesTheDamagedFileAndNotItsTemporaryCopy(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.stop()
	segment := filepath.Join(c.dataDir(1), "log", "segments", "0000000000000001.segment")
	flipBit(t, segment, 20)
	e, _ := c.recoverToNewFile(c.dataDir(1), "--scratch", t.TempDir()+"/.")
	e.succeeds(t)
	require.Contains(t, e.stderr, segment)
	require.NotContains(t, e.stderr, "oarlock-recover-")
}
