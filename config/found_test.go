package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/datadir"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// written returns a cluster of one server, as a file, with or without a line that names the log's kind.
func written(t *testing.T, folder, kind string) *Config {
	t.Helper()
	text := fmt.Sprintf("[cluster]\nid = %q\n", "c1000000-0000-0000-0000-000000000001")
	if kind != "" {
		text += fmt.Sprintf("[log]\nkind = %q\n", kind)
	}
	text += fmt.Sprintf("[[member]]\nid = 1\naddress = %q\ndata = \"data/1\"\n", freeAddresses(t, 1)[0])
	c, err := Parse(filepath.Join(folder, "cluster.toml"), []byte(text))
	require.NoError(t, err)
	return c
}

func opens(t *testing.T, c *Config) {
	t.Helper()
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

func TestDirectoryDecidesTheKindOfLogThatTheFileDoesNotName(t *testing.T) {
	for _, kind := range []string{LogPebble, LogSegments} {
		folder := t.TempDir()
		require.NoError(t, written(t, folder, kind).Format(1))
		opens(t, written(t, folder, ""))
		opens(t, written(t, folder, kind))
	}
}

// A server that began without its data would take part with an empty log and an empty state machine.
func TestKindOfLogThatWouldHideAStoreIsRefused(t *testing.T) {
	for _, c := range []struct{ formatted, named string }{
		{LogPebble, LogSegments}, {LogSegments, LogPebble}, {LogPebble, LogMemory}, {LogSegments, LogMemory},
	} {
		folder := t.TempDir()
		require.NoError(t, written(t, folder, c.formatted).Format(1))
		conf := written(t, folder, c.named)
		_, err := conf.OpenServer(1, kv.New(), nil)
		require.ErrorContains(t, err, "log.kind", "%v", c)
		require.ErrorContains(t, err, fmt.Sprintf("set log.kind to %q", c.formatted), "%v", c)
		require.ErrorContains(t, err, conf.DataDir(conf.Members[0]), "%v", c)
		require.NotErrorIs(t, err, persistentlog.ErrDamaged)
	}
}

// Programs format a member for which ErrNotFormatted comes. Where the data is near, that would hide it.
func TestDataPathThatMissesTheStoreIsRefused(t *testing.T) {
	for _, data := range []string{"data/one", "elsewhere/1", "data", "data/1/log"} {
		c := written(t, t.TempDir(), "")
		require.NoError(t, c.Format(1))
		was := c.DataDir(c.Members[0])
		c.Members[0].Data = data
		_, err := c.OpenServer(1, kv.New(), nil)
		require.NotErrorIs(t, err, persistentlog.ErrNotFormatted)
		for _, err := range []error{err, c.Format(1)} {
			require.ErrorContains(t, err, "there is no store in "+c.DataDir(c.Members[0])+", but "+was+" holds the store of server 1", data)
		}
		c.Members[0].Data = "data/1"
		opens(t, c)
	}
}

func TestStoreOfAnotherClusterNearbyHidesNothing(t *testing.T) {
	folder := t.TempDir()
	require.NoError(t, written(t, folder, "").Format(1))
	c := written(t, folder, "")
	c.Cluster[0]++
	c.Members[0].Data = "data/other"
	_, err := c.OpenServer(1, kv.New(), nil)
	require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
	require.NoError(t, c.Format(1))
	opens(t, c)
	c.Members[0].Data = "data/1"
	_, err = c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "of cluster c1000000-0000-0000-0000-000000000001, but this is server 1 of cluster "+c.Cluster.String())
	require.ErrorContains(t, err, "set data to")
}

// The log is on a disk of its own, which was not mounted.
func TestFounderIsNotFormattedBesideSnapshotsWithoutTheirLog(t *testing.T) {
	c := written(t, t.TempDir(), "")
	data := c.DataDir(c.Members[0])
	group := filepath.Join(data, "snapshots", strings.Repeat("0", 15)+"1")
	require.NoError(t, os.MkdirAll(group, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(group, "0000000000000005-1.snapshot"), nil, 0o600))
	require.ErrorContains(t, c.Format(1), data+" contains snapshots but no log")
	require.NoError(t, c.FormatJoining(1), "the data of a server that joins comes from the others")
}

// A file without log.kind is one of an earlier version, whose default was another one.
func TestNewStoreGetsTheKindOfTheOthersWhereTheFileNamesNone(t *testing.T) {
	for _, kind := range []string{LogPebble, LogSegments} {
		c := written(t, t.TempDir(), kind)
		require.NoError(t, c.Format(1))
		delete(c.lines, "log.kind")
		c.Log.Kind = Default().Log.Kind
		c.Members = append(c.Members, Member{ID: 2, Address: freeAddresses(t, 1)[0], Data: "data/2"})
		require.NoError(t, c.FormatJoining(2))
		found, err := datadir.Dir(c.DataDir(c.Members[1])).Store()
		require.NoError(t, err)
		require.True(t, found.Exists)
		require.Equal(t, kind, found.Kind)
	}
	alone := written(t, t.TempDir(), "")
	require.NoError(t, alone.Format(1))
	found, err := datadir.Dir(alone.DataDir(alone.Members[0])).Store()
	require.NoError(t, err)
	require.Equal(t, LogSegments, found.Kind)
}

func TestNewFileNamesTheKindOfLogAndAnOldOneStaysWithoutIt(t *testing.T) {
	encoded := func(c *Config) string {
		var b strings.Builder
		require.NoError(t, c.Encode(&b))
		return b.String()
	}
	fresh, err := Generate(1, "data", 7101)
	require.NoError(t, err)
	require.Contains(t, encoded(fresh), "\nkind = \"segments\"\n")
	require.Contains(t, encoded(written(t, t.TempDir(), "")), "\n# kind = \"segments\"\n")
	require.Contains(t, encoded(written(t, t.TempDir(), LogSegments)), "\nkind = \"segments\"\n")
}
