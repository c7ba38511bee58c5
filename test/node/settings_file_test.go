package oarlock_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
)

func settingsFile(t *testing.T, text string) string {
	path := filepath.Join(t.TempDir(), "settings.toml")
	require.NoError(t, os.WriteFile(path, []byte(text), 0o400))
	return path
}

func TestEmptyBackupKeyBeginsNoClusterButStopsNoExistingOne(t *testing.T) {
	c, blank := newListedCluster(t, 1), settingsFile(t, "[start]\nfrom_backup = ''")
	c.change = func(o *oarlock.Options) { o.SettingsFile = blank }
	_, err := oarlock.Run(c.ctx, c.options(1), c.members...)
	require.ErrorContains(t, err, "settings.toml:2: start.from_backup: is empty")
	for _, file := range []string{settingsFile(t, ""), blank} {
		c.change = func(o *oarlock.Options) { o.SettingsFile = file }
		c.run(1)
		require.NoError(t, c.Nodes[1].WaitReady(c.ctx))
		c.Stop(1)
	}
}

func TestServerThatHadASettingsFileNeedsOneAtEveryStart(t *testing.T) {
	c := newListedCluster(t, 1)
	file := "missing.toml"
	c.change = func(o *oarlock.Options) { o.SettingsFile = file }
	_, err := oarlock.Run(c.ctx, c.options(1))
	require.ErrorIs(t, err, fs.ErrNotExist)
	_, err = oarlock.Create(c.options(1))
	require.ErrorContains(t, err, "call Run")
	require.NoDirExists(t, c.Dir(1))

	file = settingsFile(t, "")
	c.run(1)
	c.requireOneHistory()
	c.Stop(1)
	file = ""
	_, err = oarlock.Run(c.ctx, c.options(1))
	require.ErrorContains(t, err, "has run with a settings file")
	_, err = oarlock.Start(c.options(1))
	require.ErrorContains(t, err, "has run with a settings file")
	file = filepath.Join(c.Dir(1), "cluster.toml")
	_, err = oarlock.Run(c.ctx, c.options(1))
	require.ErrorContains(t, err, "cannot be the settings file")

	generated, err := os.ReadFile(file)
	require.NoError(t, err)
	file = settingsFile(t, string(generated))
	c.run(1)
	c.requireOneHistory()
}

func TestNameAndTagsOfSettingsFileWinWhileItHasThem(t *testing.T) {
	c := newListedCluster(t, 1)
	start := func(settings string, tags map[string]string) oarlock.Profile {
		c.change = func(o *oarlock.Options) { o.SettingsFile, o.Tags = settingsFile(t, settings), tags }
		c.run(1)
		defer c.Stop(1)
		c.requireOneHistory()
		return c.Nodes[1].Status().Profiles[1]
	}
	own := map[string]string{"api": "a", "zone": "east"}
	p := start("[[member]]\nid = 1\nname = 'one'\ntags = { zone = 'west' }", own)
	require.Equal(t, "one", p.Name)
	require.Equal(t, map[string]string{"api": "a", "zone": "west"}, p.Tags)
	p = start("", nil)
	require.Empty(t, p.Name)
	require.Equal(t, own, p.Tags)
}

func TestForgottenReplaceStoreDoesNotReplaceTheNextDisk(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	c.run(1, 2, 3)
	c.requireOneHistory()
	for range 2 {
		c.Stop(3)
		c.loseDisks(3)
		c.run(3)
		err := c.Nodes[3].WaitReady(c.ctx)
		require.ErrorIs(t, err, oarlock.ErrMemberExists)
		require.NoDirExists(t, c.Dir(3))
		c.Stop(3)
		file := settingsFile(t, "[[member]]\nid = 3\n"+regexp.MustCompile(`replace_store = ".*?"`).FindString(err.Error()))
		c.change = func(o *oarlock.Options) { o.SettingsFile = file }
		c.run(3)
		c.requireOneHistory()
	}
}

func TestDroppedEditOfGeneratedFileIsANoteAndNotAProblem(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.run(1)
	c.Stop(1)
	require.NoError(t, os.WriteFile(filepath.Join(c.Dir(1), "cluster.toml"), []byte("[rights]\nread = ['a']"), 0o600))
	c.run(1)
	c.requireOneHistory()
	testcluster.Wait(t, "the note", func() bool {
		return strings.Contains(strings.Join(c.Nodes[1].Server().Status().Notes, ""), "rights.read")
	})
	require.Empty(t, c.Nodes[1].Status().Problems)
}
