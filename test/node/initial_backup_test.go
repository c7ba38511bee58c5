package oarlock_test

import (
	"os"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
)

// restartWith restarts all servers with an initial backup, and returns their log from that run.
func (c *listedCluster) restartWith(name, path string, meanwhile func()) string {
	var log sharedLog
	c.change = func(o *oarlock.Options) { o.Cluster, o.InitialBackup, o.Logger = name, path, log.logger() }
	for _, m := range c.members {
		c.run(m.ID)
	}
	c.requireOneHistory()
	meanwhile()
	c.Stop(c.Running()...)
	return log.String()
}

// requireRefusalOnce requires that every server refuses a new initial backup. It then makes their stores look as if release
// 0.10.0 had last started them, which proves nothing about that option.
func (c *listedCluster) requireRefusalOnce(name, path string) {
	c.change = func(o *oarlock.Options) { o.Cluster, o.InitialBackup = name, path }
	for _, m := range c.members {
		for range 2 {
			_, err := oarlock.Run(c.ctx, c.options(m.ID), c.members...)
			require.ErrorContains(c.t, err, "("+path+") is new since the last start")
		}
		require.NoError(c.t, os.Remove(c.Dir(m.ID)+"/start-backup"))
	}
}

func TestNewInitialBackupBesideAStoreIsRefusedAndAnOlderOneIsReported(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 2)
	requireReport := func(name, path, why string) {
		t.Helper()
		c.requireRefusalOnce(name, path)
		log := c.restartWith(name, path, func() {
			awaitRestoreReport(t, c.Address(1), path+" (start.from_backup) was not restored", why)
			require.Empty(t, c.reports(2))
		})
		require.Equal(t, 1, strings.Count(log, "(start.from_backup) was not restored"))
	}
	requireNoReport := func(name, path string) {
		t.Helper()
		require.NotContains(t, c.restartWith(name, path, func() {}), "(start.from_backup) was not restored")
	}
	var sources []string
	var counts []int
	c.restartWith("first", "", func() {
		moving := movingCluster{listedCluster: c}
		sources, counts = append(sources, moving.backUp(oarlock.BackupOptions{})), append(counts, c.count)
		sources = append(sources, archiveDuring(t, c.Any().Client(), 1, c.requireOneHistory))
		counts = append(counts, c.count)
		sources = append(sources, moving.backUp(oarlock.BackupOptions{}))
	})
	file, archived, laterFile := sources[0], sources[1], sources[2]
	for _, path := range []string{file, archived, file + ".missing"} {
		requireReport("first", path, "was never restored")
	}

	var ofSecond string
	for i, path := range []string{archived, file} {
		c.loseDisks(1, 2)
		c.count = counts[1-i]
		requireNoReport("second", path)
		requireNoReport("second", path)
		require.NoError(t, os.Rename(path, path+".moved"))
		requireNoReport("second", path)
		require.NoError(t, os.Rename(path+".moved", path))
		c.restartWith("second", "", func() { ofSecond = archiveDuring(t, c.Any().Client(), 1, func() {}) })
		requireReport("second", ofSecond, "restored from another backup")
	}
	requireReport("second", laterFile, "restored from another backup")

	require.NoError(t, os.Remove(c.Dir(1)+"/replaced")) // as after the replacement of its disk
	c.requireRefusalOnce("second", file)
	requireNoReport("second", file)
}

func TestStartWithoutTheLogDoesNotHideThatAnInitialBackupIsNew(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.restartWith("first", "", func() {})
	log := c.Dir(1) + "/log"
	require.NoError(t, os.Rename(log, log+".unmounted"))
	_, err := oarlock.Run(c.ctx, c.options(1), c.members...)
	require.ErrorContains(t, err, "mounted")
	require.NoError(t, os.RemoveAll(log))
	require.NoError(t, os.Rename(log+".unmounted", log))
	c.requireRefusalOnce("first", c.Dir(1)+".backup")
}
