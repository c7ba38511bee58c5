package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/archive"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func TestArchiveSurvivesKillsAndEveryCommandReadsIt(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const archiverID = 99 // the test cluster stops this process like a server
	c, dir := startedCluster(t, 3), t.TempDir()
	destination := filepath.Join(dir, c.conf.Cluster.String())
	startArchiver := func() *testNode {
		return c.startWith(archiverID, exec.Command(binary, "archive", c.path, filepath.Join(dir, "{cluster}"), "--interval", "100ms"))
	}
	awaitArchived := func(at time.Time) (end archive.Range) {
		eventually(t, "the archive reaches the present", func() error {
			info, err := archive.Describe(t.Context(), archive.Directory(destination))
			if n := len(info.Ranges); n > 0 && info.Ranges[n-1].To.After(at) {
				end = info.Ranges[n-1]
				return nil
			}
			return fmt.Errorf("%+v, %w", info, err)
		})
		return end
	}
	startArchiver()
	awaitArchived(time.Now())
	cl, early := c.connect(), ackedWrites{}
	c.write(cl, early, "early", 5, 10)
	until := formatExactTime(awaitArchived(time.Now().Add(time.Second)).To)

	leader := c.leader()
	c.nodes[leader].kill()
	archiver := startArchiver() // this kills the first one
	c.write(cl, ackedWrites{}, "late", 5, 10)
	c.start(leader)
	end := awaitArchived(time.Now())
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	delete(c.nodes, archiverID)

	dryRun := []string{"archive", c.path, filepath.Join(dir, "{cluster}"), "--dry-run"}
	require.Contains(t, oarlock(t, dryRun...).succeeds(t), "would delete 0 objects")
	require.Contains(t, decoded[object](t, oarlock(t, append(dryRun, "--retention=1ms", "--full-interval=1ms", "--json")...)), "earliest")

	out := oarlock(t, "backup", "--check", destination).succeeds(t)
	require.Contains(t, out, "all checksums match")
	require.NotContains(t, out, "gap")
	oarlock(t, "backup", "--info", destination, "--until", "2020-01-01T00:00:00Z").fails(t, 1, "the earliest time that it can restore is")
	file := filepath.Join(dir, "exported.backup")
	oarlock(t, "backup", "--from-archive", destination, "--until", strconv.FormatUint(uint64(end.Last), 10), file).succeeds(t)
	require.Contains(t, oarlock(t, "backup", "--check", file).succeeds(t), fmt.Sprint(end.Last))

	copied := oarlock(t, "init", filepath.Join(t.TempDir(), "copy.toml"), "--from-backup", destination, "--until", until)
	require.Contains(t, copied.stderr, "the state is as of "+until)

	restored := restoredCluster(t, destination, "--until", until)
	c.awaitCaughtUp(leader, c.leader())
	oarlock(t, "rollback", c.path, destination, "--until", until, "--confirm", c.conf.Cluster.String()).succeeds(t)
	for _, one := range []*testCluster{restored, c} {
		one.requireKept(one.connect(), early)
		require.NotZero(t, oarlock(t, "kv", "-c", one.path, "get", "late/0").code)
	}
	oarlock(t, "archive", restored.path, destination).fails(t, 1, "is the archive of group 1 of cluster "+c.conf.Cluster.String())
	oarlock(t, "archive", restored.path, destination, "--dry-run").fails(t, 1, "is the archive of")

	fulls, err := filepath.Glob(filepath.Join(destination, "full-*"))
	require.NoError(t, err)
	require.NoError(t, os.Truncate(fulls[0], 20))
	damaged := oarlock(t, "backup", "--check", destination)
	damaged.fails(t, 1, "objects are unreadable", filepath.Base(fulls[0]))
	require.NotContains(t, damaged.stdout, "all checksums match")
}

func TestArchiveExplainsWrongArgumentsWithoutPrintingAPassword(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	oarlock(t, "archive", c.path).fails(t, exitUsage, "DESTINATION is missing")
	absent := filepath.Join(t.TempDir(), "absent")
	require.Contains(t, oarlock(t, "archive", c.path, absent, "--dry-run").succeeds(t), "holds no archive yet")
	require.NoDirExists(t, absent)
	oarlock(t, "archive", c.path, c.path).fails(t, exitUsage, "is a file")
	oarlock(t, "archive", c.path, t.TempDir(), "--retention", "0s").fails(t, exitUsage, "use a positive duration")
	oarlock(t, "archive", c.path, t.TempDir(), "--retention", "30d", "--interval", "0d").fails(t, exitUsage, "--interval is 0s")
	oarlock(t, "backup", c.path, "s3://bucket/daily.backup").fails(t, exitUsage, "use `oarlock archive`")
	oarlock(t, "backup", "--info", t.TempDir()).fails(t, 1, "holds no archive")
	oarlock(t, "backup", c.path, "file", "--until", "7").fails(t, exitUsage, "--until needs --from-archive")
	for _, location := range []string{"s3://me:hunter2@bucket/prefix", "ftp://me:hunter2@127.0.0.1/prefix"} {
		e := oarlock(t, "archive", c.path, location)
		e.fails(t, exitUsage, "s3://BUCKET/PREFIX")
		require.NotContains(t, e.stderr, "hunter2")
	}
}

func TestEachGroupIsArchivedAndRolledBackOnItsOwn(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const archiverID = 99
	c, dir := startGroupCluster(t), t.TempDir()
	confirm := "--confirm=" + c.conf.Cluster.String()
	archiver := c.startWith(archiverID, exec.Command(binary, "archive", c.path, dir, "--group", "3", "--interval", "50ms"))
	eventually(t, "the cluster shows the backup", func() error {
		if g, _ := c.servers[2].GroupStatus(3); g.LastBackup.IsZero() {
			return errors.New("not yet")
		}
		return nil
	})
	require.Zero(t, archiver.terminate(), "%s", archiver.log)
	delete(c.nodes, archiverID)
	other, _ := c.servers[2].GroupStatus(2)
	require.Zero(t, other.LastBackup)

	unmounted := filepath.Join(t.TempDir(), "archive")
	eventually(t, "every member knows of the archive", func() error {
		for _, id := range groupMembers[3] {
			if g, _ := c.servers[id].GroupStatus(3); g.LastBackup.IsZero() {
				return errors.New("not yet")
			}
		}
		return nil
	})
	oarlock(t, "backup", c.path, filepath.Join(t.TempDir(), "nightly"), "--group", "3").succeeds(t)
	oarlock(t, "archive", c.path, unmounted, "--group", "3").fails(t, exitFailed, "mount the archive's disk")
	require.NoDirExists(t, unmounted)
	require.NoError(t, os.MkdirAll(filepath.Join(unmounted, "lost+found"), 0o700))
	oarlock(t, "archive", c.path, unmounted, "--group", "3").fails(t, exitFailed, "mount the archive's disk")
	oarlock(t, "archive", c.path, dir, "--group", "3", "--new").fails(t, exitFailed, "remove --new")
	second := exec.Command(binary, "archive", c.path, unmounted, "--group", "3", "--new")
	defer runInBackground(t, second, second.Start).kill()
	testcluster.Wait(t, "--new begins an archive", func() bool { return oarlock(t, "backup", "--info", unmounted).code == 0 })

	oarlock(t, "archive", c.path, dir, "--group", "2").fails(t, exitFailed, "is the archive of group 3")
	oarlock(t, "rollback", c.path, dir, confirm, "--group", "2").fails(t, exitFailed, "belongs to group 3")
	oarlock(t, "rollback", c.path, dir, confirm, "--group", "3").succeeds(t)
	c.requireKept(c.connectTo(3), c.written[3])
}
