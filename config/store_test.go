package config

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// writeConfig writes and loads the configuration of one server. If kind is empty, the file has no log.kind.
func writeConfig(t *testing.T, folder, kind string) *Config {
	t.Helper()
	text := fmt.Sprintf("[cluster]\nid = %q\n", "c1000000-0000-0000-0000-000000000001")
	if kind != "" {
		text += fmt.Sprintf("[log]\nkind = %q\n", kind)
	}
	text += fmt.Sprintf("[[member]]\nid = 1\naddress = %q\ndata = \"data/1\"\n", testcluster.Address(t))
	c, err := Parse(filepath.Join(folder, "cluster.toml"), []byte(text))
	require.NoError(t, err)
	return c
}

func requireOpens(t *testing.T, c *Config) {
	t.Helper()
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	require.NoError(t, s.Close())
}

func TestExistingStoreDecidesAnUnsetLogKind(t *testing.T) {
	for _, kind := range []string{LogPebble, LogSegments} {
		folder := t.TempDir()
		require.NoError(t, writeConfig(t, folder, kind).Format(1))
		requireOpens(t, writeConfig(t, folder, ""))
		requireOpens(t, writeConfig(t, folder, kind))
	}
}

// A server that ignored its store would take part with an empty log and an empty state machine.
func TestLogKindThatDiffersFromTheStoreIsRefused(t *testing.T) {
	for _, c := range []struct{ formatted, named string }{
		{LogPebble, LogSegments}, {LogSegments, LogPebble}, {LogPebble, LogMemory}, {LogSegments, LogMemory},
	} {
		folder := t.TempDir()
		require.NoError(t, writeConfig(t, folder, c.formatted).Format(1))
		conf := writeConfig(t, folder, c.named)
		_, err := conf.OpenServer(1, kv.New(), nil)
		require.ErrorContains(t, err, "log.kind", "%v", c)
		require.ErrorContains(t, err, fmt.Sprintf("set log.kind to %q", c.formatted), "%v", c)
		require.ErrorContains(t, err, conf.DataDir(conf.Members[0]), "%v", c)
		require.NotErrorIs(t, err, persistentlog.ErrDamaged)
	}
}

// Programs often format a member after ErrNotFormatted. If the real store is nearby, that would hide its data.
func TestDataPathNextToTheStoreIsRefused(t *testing.T) {
	for _, data := range []string{"data/one", "elsewhere/1", "data", "data/1/log"} {
		c := writeConfig(t, t.TempDir(), "")
		require.NoError(t, c.Format(1))
		was := c.DataDir(c.Members[0])
		c.Members[0].Data = data
		_, err := c.OpenServer(1, kv.New(), nil)
		require.NotErrorIs(t, err, persistentlog.ErrNotFormatted)
		for _, err := range []error{err, c.Format(1)} {
			require.ErrorContains(t, err, "there is no store in "+c.DataDir(c.Members[0])+", but "+was+" holds the store of server 1", data)
		}
		c.Members[0].Data = "data/1"
		requireOpens(t, c)
	}
}

func TestNearbyStoreOfAnotherClusterIsIgnored(t *testing.T) {
	folder := t.TempDir()
	require.NoError(t, writeConfig(t, folder, "").Format(1))
	c := writeConfig(t, folder, "")
	c.Cluster[0]++
	c.Members[0].Data = "data/other"
	_, err := c.OpenServer(1, kv.New(), nil)
	require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
	require.NoError(t, c.Format(1))
	requireOpens(t, c)
	c.Members[0].Data = "data/1"
	_, err = c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "of cluster c1000000-0000-0000-0000-000000000001, but this is server 1 of cluster "+c.Cluster.String())
	require.ErrorContains(t, err, "set data to")
}

// The scenario is a log on a separate disk that was not mounted.
func TestFormatRefusesSnapshotsWithoutALog(t *testing.T) {
	c := writeConfig(t, t.TempDir(), "")
	data := c.DataDir(c.Members[0])
	group := filepath.Join(data, "snapshots", strings.Repeat("0", 15)+"1")
	require.NoError(t, os.MkdirAll(group, 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(group, "0000000000000005-1.snapshot"), nil, 0o600))
	require.ErrorContains(t, c.Format(1), data+" contains snapshots but no log")
	require.NoError(t, c.FormatJoining(1), "the data of a server that joins comes from the others")
}

func TestMissingIdentityFileIsNoReasonToUseAnOlderCopy(t *testing.T) {
	c := writeConfig(t, t.TempDir(), "")
	require.NoError(t, c.Format(1))
	data := c.DataDir(c.Members[0])
	require.NoError(t, os.CopyFS(data+".copy", os.DirFS(data)))
	require.NoError(t, os.Remove(filepath.Join(data, "log", "identity")))
	require.ErrorContains(t, c.Format(1), "oarlock recover "+data+"`")
}

// A file without log.kind comes from an older version, which had a different default.
func TestNewStoreCopiesTheLogKindOfOtherMembers(t *testing.T) {
	for _, kind := range []string{LogPebble, LogSegments} {
		c := writeConfig(t, t.TempDir(), kind)
		require.NoError(t, c.Format(1))
		delete(c.lines, "log.kind")
		c.Log.Kind = Default().Log.Kind
		c.Members = append(c.Members, Member{ID: 2, Address: testcluster.Address(t), Data: "data/2"})
		require.NoError(t, c.FormatJoining(2))
		found, err := datadir.Dir(c.DataDir(c.Members[1])).Store()
		require.NoError(t, err)
		require.True(t, found.Exists)
		require.Equal(t, kind, found.Kind)
	}
	alone := writeConfig(t, t.TempDir(), "")
	require.NoError(t, alone.Format(1))
	found, err := datadir.Dir(alone.DataDir(alone.Members[0])).Store()
	require.NoError(t, err)
	require.Equal(t, LogSegments, found.Kind)
}

func TestOnlyNewFilesNameTheDefaultLogKind(t *testing.T) {
	encoded := func(c *Config) string {
		var b strings.Builder
		require.NoError(t, c.Encode(&b))
		return b.String()
	}
	fresh, err := Generate(1, "data", 7101)
	require.NoError(t, err)
	require.Contains(t, encoded(fresh), "\nkind = \"segments\"\n")
	require.Contains(t, encoded(writeConfig(t, t.TempDir(), "")), "\n# kind = \"segments\"\n")
	require.Contains(t, encoded(writeConfig(t, t.TempDir(), LogSegments)), "\nkind = \"segments\"\n")
}

// requireNotBootstrapped opens a member and checks that it does not bootstrap a cluster.
func requireNotBootstrapped(t *testing.T, c *Config, m Member) {
	t.Helper()
	s, err := c.OpenServer(m.ID, kv.New(), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	_, err = s.Propose(t.Context(), raft.DefaultGroup, kv.Put([]byte("k"), []byte("v")))
	require.ErrorIs(t, err, server.ErrNotReady)
}

func TestAJoinThatCannotMarkItsDirectoryLeavesNoStore(t *testing.T) {
	for _, kind := range []string{LogPebble, LogSegments} {
		c := newTestConfig(t, 1)
		c.Log.Kind, c.Log.SegmentBytes = kind, 1<<20
		m := c.Members[0]
		require.True(t, m.Founder)
		mark := filepath.Join(c.DataDir(m), datadir.JoinedName)
		require.NoError(t, os.MkdirAll(mark, 0o700)) // A directory in place of the marker file makes the write fail.

		require.Error(t, c.FormatJoining(1))
		_, err := c.OpenServer(1, kv.New(), nil)
		require.ErrorIs(t, err, persistentlog.ErrNotFormatted, "a store of a founder without the mark would found a second group")

		require.NoError(t, os.Remove(mark))
		require.NoError(t, c.FormatJoining(1))
		requireNotBootstrapped(t, c, m)
	}
}

func TestInterruptedJoinCanBeRepeatedAndDoesNotBootstrap(t *testing.T) {
	for _, kind := range []string{LogPebble, LogSegments} {
		c := newTestConfig(t, 1)
		c.Log.Kind, c.Log.SegmentBytes = kind, 1<<20
		m := c.Members[0]
		inTheWay := filepath.Join(datadir.Dir(c.DataDir(m)).Log(), "foreign")
		require.NoError(t, os.MkdirAll(datadir.Dir(c.DataDir(m)).Log(), 0o700))
		require.NoError(t, os.WriteFile(inTheWay, nil, 0o600))
		require.ErrorContains(t, c.FormatJoining(1), "not empty")
		require.NoError(t, os.Remove(inTheWay))

		_, err := c.OpenServer(1, kv.New(), nil)
		require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
		err = c.Format(1)
		require.ErrorContains(t, err, "`oarlock join` was interrupted in ")
		require.ErrorContains(t, err, c.DataDir(m))
		require.NotErrorIs(t, err, persistentlog.ErrFormatted, "there is no store")

		require.NoError(t, c.FormatJoining(1))
		require.ErrorIs(t, c.FormatJoining(1), persistentlog.ErrFormatted)
		require.ErrorIs(t, c.Format(1), persistentlog.ErrFormatted)
		requireNotBootstrapped(t, c, m)
	}
}

func TestAJoinInADirectoryWithAStoreChangesNothing(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 1)
	require.NoError(t, c.Format(1))
	require.ErrorIs(t, c.FormatJoining(1), persistentlog.ErrFormatted)
	require.NoFileExists(t, filepath.Join(c.DataDir(c.Members[0]), datadir.JoinedName), "the founder would wait for ever for others to feed it")
	startCluster(t, c)
}
