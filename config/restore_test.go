package config

import (
	"bytes"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/datadir"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// backupOf runs a server, puts a key, and returns a backup of it and its configuration.
func backupOf(t *testing.T, history bool) ([]byte, *Config) {
	t.Helper()
	c := clusterOf(t, 1)
	require.NoError(t, c.Format(1))
	_, leader := start(t, c)
	_, err := leader.Propose(t.Context(), raft.DefaultGroup, kv.Put([]byte("oar"), []byte("lock")))
	require.NoError(t, err)
	if history {
		_, err = leader.Propose(t.Context(), raft.DefaultGroup, kv.Put([]byte("oar"), []byte("new")))
		require.NoError(t, err)
	}
	cl, err := client.New(client.Options{Servers: []string{c.Members[0].Address}})
	require.NoError(t, err)
	defer func() { require.NoError(t, cl.Close()) }()
	var taken bytes.Buffer
	info, err := cl.Backup(t.Context(), &taken, client.BackupOptions{History: history})
	require.NoError(t, err)
	require.Equal(t, "oarlock kv", info.Application)
	require.NoError(t, leader.Close())
	return taken.Bytes(), c
}

// files lists a directory with everything below it.
func files(t *testing.T, dir string) (all []string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		all = append(all, path)
		return err
	}))
	return all
}

func TestRestoredServerHasTheStateUnderANewIdentity(t *testing.T) {
	taken, old := backupOf(t, true)
	for _, kind := range []string{LogPebble, LogSegments} {
		for until, want := range map[raft.Index]string{0: "new", 2: "lock"} {
			c := clusterOf(t, 1)
			c.Log.Kind, c.Log.SegmentBytes = kind, 1<<20
			info, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{Until: until})
			require.NoError(t, err)
			require.Equal(t, old.Cluster, info.Cluster)
			_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
			require.ErrorIs(t, err, persistentlog.ErrFormatted)
			require.ErrorIs(t, c.Format(1), persistentlog.ErrFormatted)
			for range 2 { // the second start has no mark to look at
				_, leader := start(t, c)
				answer, err := leader.Query(t.Context(), raft.DefaultGroup, kv.Get([]byte("oar")))
				require.NoError(t, err)
				require.Contains(t, string(answer), want)
				require.NoError(t, leader.Close())
				require.NoFileExists(t, filepath.Join(c.DataDir(c.Members[0]), datadir.RestoredName))
			}
		}
	}
}

func TestRestoreThatFailsLeavesNothingAndSaysWhy(t *testing.T) {
	taken, old := backupOf(t, false)
	c := clusterOf(t, 1)
	dir := c.DataDir(c.Members[0])
	require.NoError(t, os.MkdirAll(dir, 0o700))
	before := files(t, dir)
	damaged := bytes.Clone(taken)
	damaged[len(damaged)-30] ^= 1
	for _, one := range []struct {
		content []byte
		until   raft.Index
		want    error
		words   string
	}{
		{damaged, 0, backup.ErrDamaged, "have checksum"},
		{taken[:len(taken)-1], 0, backup.ErrCut, "it ends too early"},
		{taken, 1, nil, "entry 1 is not in the backup"},
		{[]byte("hello"), 0, backup.ErrFormat, "not a backup"},
	} {
		_, err := c.Restore(1, bytes.NewReader(one.content), RestoreOptions{Until: one.until})
		require.ErrorContains(t, err, one.words)
		if one.want != nil {
			require.ErrorIs(t, err, one.want)
		}
		require.NotContains(t, files(t, dir), filepath.Join(dir, datadir.LogName, "identity"))
		require.NoFileExists(t, filepath.Join(dir, datadir.RestoringName))
		require.NoFileExists(t, filepath.Join(dir, datadir.JoinedName))
	}
	require.Subset(t, files(t, dir), before)
	_, err := old.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.ErrorContains(t, err, "is the id of the cluster that was backed up, whose servers may still be running")
	c.Log.Kind = LogMemory
	_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.ErrorContains(t, err, "cannot restore into an in-memory log")
	c.Log.Kind = LogPebble
	_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err, "after all that it can be restored")
}

// died is a backup whose reader does not come back.
type died struct{}

func (died) Read([]byte) (int, error) { panic("killed") }

func TestRestoreThatWasInterruptedStartsNoServerAndCanBeRepeated(t *testing.T) {
	taken, _ := backupOf(t, false)
	for _, at := range []int{len(taken) - 40, len(taken) - 1, len(taken)} {
		c := clusterOf(t, 1)
		func() {
			defer func() { require.Equal(t, "killed", recover()) }()
			_, err := c.Restore(1, io.MultiReader(bytes.NewReader(taken[:at]), died{}), RestoreOptions{})
			require.NoError(t, err)
		}()
		_, err := c.OpenServer(1, kv.New(), nil)
		require.ErrorContains(t, err, "from a backup did not finish: repeat it")
		_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
		require.NoError(t, err)
		_, leader := start(t, c)
		answer, err := leader.Query(t.Context(), raft.DefaultGroup, kv.Get([]byte("oar")))
		require.NoError(t, err)
		require.Contains(t, string(answer), "lock")
	}
}

// otherStore is the store under another name, or of another version.
type otherStore struct {
	*kv.Machine
	name, version string
}

func (o otherStore) Application() (name, version string) { return o.name, o.version }

func TestRestoredStateStartsOnlyWithItsApplication(t *testing.T) {
	taken, _ := backupOf(t, true)
	c := clusterOf(t, 1)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	_, err = c.OpenServer(1, otherStore{kv.New(), "billing", "1"}, nil)
	require.ErrorContains(t, err, `restored from a backup of the application "oarlock kv", but this application is "billing"`)
	_, err = c.OpenServer(1, otherStore{kv.New(), "oarlock kv", "2"}, nil)
	require.ErrorContains(t, err, `start version "1" first`)
	for _, version := range []string{"1", "2"} {
		s, err := c.OpenServer(1, otherStore{kv.New(), "oarlock kv", version}, nil)
		require.NoError(t, err)
		require.NoError(t, s.Close())
	}
}

func TestRestoreRemovesNothingThatItHasNotMade(t *testing.T) {
	taken, _ := backupOf(t, false)
	for _, one := range []struct{ name, words string }{
		{filepath.Join(datadir.LogName, "segments", "1.log"), "is not empty (it contains segments"}, // the identity file was lost
		{filepath.Join(datadir.SnapshotsName, "1", "1.partial"), "is not empty (it contains 1"},
		{datadir.JoinedName, "was interrupted"},
	} {
		c := clusterOf(t, 1)
		dir := c.DataDir(c.Members[0])
		path := filepath.Join(dir, one.name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte("data"), 0o600))
		before := files(t, dir)
		for _, content := range [][]byte{taken, taken[:len(taken)-1]} {
			_, err := c.Restore(1, bytes.NewReader(content), RestoreOptions{})
			require.ErrorContains(t, err, one.words)
			require.Equal(t, before, files(t, dir))
		}
	}
}

func TestOnlyOneServerOfAClusterIsRestored(t *testing.T) {
	taken, _ := backupOf(t, false)
	c := clusterOf(t, 2)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	_, err = c.Restore(2, bytes.NewReader(taken), RestoreOptions{})
	require.ErrorContains(t, err, "restore only one server, and let the others join it")
	require.NoError(t, c.FormatJoining(2))
}

func TestApplicationIsComparedUntilTheServerHasStarted(t *testing.T) {
	taken, _ := backupOf(t, false)
	c := clusterOf(t, 1)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	taker, err := net.Listen("tcp", c.Members[0].Address)
	require.NoError(t, err)
	_, err = c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "address already in use")
	require.NoError(t, taker.Close())
	_, err = c.OpenServer(1, otherStore{kv.New(), "billing", "1"}, nil)
	require.ErrorContains(t, err, `this application is "billing"`)
}

func TestRestoredServerReportsThatTheOldClusterRuns(t *testing.T) {
	taken, old := backupOf(t, false)
	c := clusterOf(t, 1)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	back, err := old.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, back.Close()) }()
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	events := s.Events(64)
	defer events.Close()
	for len(s.Status().Troubles) == 0 {
		<-events.Events()
	}
	require.Contains(t, s.Status().Troubles[0], "the old cluster "+old.Cluster.String()+" still runs")
	require.Contains(t, s.Status().Troubles[0], "stop server 1 at "+old.Members[0].Address)
	require.False(t, node.ServesCluster(t.Context(), node.TCP{}, c.Members[0].Address, old.Cluster, false), "the new server is none of the old ones")
}
