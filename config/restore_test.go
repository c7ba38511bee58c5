package config

import (
	"bytes"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// makeBackup runs a server and writes one key. It returns a backup and the server's configuration.
func makeBackup(t *testing.T, history bool) ([]byte, *Config) {
	t.Helper()
	c := newTestConfig(t, 1)
	require.NoError(t, c.Format(1))
	_, leader := startCluster(t, c)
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

// listFiles returns the paths of all files below a directory.
func listFiles(t *testing.T, dir string) (all []string) {
	t.Helper()
	require.NoError(t, filepath.WalkDir(dir, func(path string, _ os.DirEntry, err error) error {
		all = append(all, path)
		return err
	}))
	return all
}

func TestRestoredServerHasTheStateUnderANewIdentity(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	taken, old := makeBackup(t, true)
	for _, kind := range []string{LogPebble, LogSegments} {
		for until, want := range map[raft.Index]string{0: "new", 3: "lock"} { // Entry 2 finalizes the group.
			c := newTestConfig(t, 1)
			c.Log.Kind, c.Log.SegmentBytes = kind, 1<<20
			info, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{Until: until})
			require.NoError(t, err)
			require.Equal(t, old.Cluster, info.Cluster)
			_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
			require.ErrorIs(t, err, persistentlog.ErrFormatted)
			require.ErrorIs(t, c.Format(1), persistentlog.ErrFormatted)
			for range 2 { // The first start removes the restore marker, so the second start runs without it.
				_, leader := startCluster(t, c)
				answer, err := leader.Query(t.Context(), raft.DefaultGroup, kv.Get([]byte("oar")))
				require.NoError(t, err)
				require.Contains(t, string(answer), want)
				require.NoError(t, leader.Close())
				require.NoFileExists(t, filepath.Join(c.DataDir(c.Members[0]), datadir.RestoredName))
			}
		}
	}
}

func TestFailedRestoreLeavesNoFilesAndGivesTheCause(t *testing.T) {
	taken, old := makeBackup(t, false)
	c := newTestConfig(t, 1)
	dir := c.DataDir(c.Members[0])
	require.NoError(t, os.MkdirAll(dir, 0o700))
	before := listFiles(t, dir)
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
		require.NotContains(t, listFiles(t, dir), filepath.Join(dir, datadir.LogName, "identity"))
		require.NoFileExists(t, filepath.Join(dir, datadir.RestoringName))
		require.NoFileExists(t, filepath.Join(dir, datadir.JoinedName))
	}
	require.Subset(t, listFiles(t, dir), before)
	_, err := old.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.ErrorContains(t, err, "is the id of the cluster that was backed up, whose servers may still be running")
	c.Log.Kind = LogMemory
	_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.ErrorContains(t, err, "cannot restore into an in-memory log")
	c.Log.Kind = LogPebble
	_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err, "after all that it can be restored")
}

// panickingReader simulates a process that is killed while it reads a backup.
type panickingReader struct{}

func (panickingReader) Read([]byte) (int, error) { panic("killed") }

func TestInterruptedRestoreBlocksStartAndCanBeRepeated(t *testing.T) {
	t.Parallel()
	taken, _ := makeBackup(t, false)
	for _, at := range []int{len(taken) - 40, len(taken) - 1, len(taken)} {
		c := newTestConfig(t, 1)
		func() {
			defer func() { require.Equal(t, "killed", recover()) }()
			_, err := c.Restore(1, io.MultiReader(bytes.NewReader(taken[:at]), panickingReader{}), RestoreOptions{})
			require.NoError(t, err)
		}()
		_, err := c.OpenServer(1, kv.New(), nil)
		require.ErrorContains(t, err, "from a backup did not finish: repeat it")
		_, err = c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
		require.NoError(t, err)
		_, leader := startCluster(t, c)
		answer, err := leader.Query(t.Context(), raft.DefaultGroup, kv.Get([]byte("oar")))
		require.NoError(t, err)
		require.Contains(t, string(answer), "lock")
	}
}

// otherApplication is the key-value store with a different application name or version.
type otherApplication struct {
	*kv.Machine
	name, version string
}

func (o otherApplication) Application() (name, version string) { return o.name, o.version }

func TestRestoredStateStartsOnlyWithItsApplication(t *testing.T) {
	taken, _ := makeBackup(t, true)
	c := newTestConfig(t, 1)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	_, err = c.OpenServer(1, otherApplication{kv.New(), "billing", "1"}, nil)
	require.ErrorContains(t, err, `restored from a backup of the application "oarlock kv", but this application is "billing"`)
	_, err = c.OpenServer(1, otherApplication{kv.New(), "oarlock kv", "2"}, nil)
	require.ErrorContains(t, err, `start version "1" first`)
	for _, version := range []string{"1", "2"} {
		s, err := c.OpenServer(1, otherApplication{kv.New(), "oarlock kv", version}, nil)
		require.NoError(t, err)
		require.NoError(t, s.Close())
	}
}

func TestProgramWithoutANameDoesNotOpenANamedApplicationsRestoredStore(t *testing.T) {
	taken, _ := makeBackup(t, true)
	c := newTestConfig(t, 1)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	_, err = c.OpenServer(1, otherApplication{kv.New(), "", "1"}, nil)
	require.ErrorContains(t, err, "this program is an application without a name")
	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err)
	require.Eventually(t, func() bool {
		answer, err := s.Query(t.Context(), raft.DefaultGroup, kv.Get([]byte("oar")))
		return err == nil && bytes.Contains(answer, []byte("new"))
	}, time.Minute, 10*time.Millisecond)
	require.NoError(t, s.Close())
}

func TestRestoreNeverDeletesExistingFiles(t *testing.T) {
	taken, _ := makeBackup(t, false)
	for _, one := range []struct{ name, words string }{
		// A store that has lost only its identity file looks like this.
		{filepath.Join(datadir.LogName, "segments", "1.log"), "is not empty (it contains segments"},
		{filepath.Join(datadir.SnapshotsName, "1", "1.partial"), "is not empty (it contains 1"},
		{datadir.JoinedName, "was interrupted"},
	} {
		c := newTestConfig(t, 1)
		dir := c.DataDir(c.Members[0])
		path := filepath.Join(dir, one.name)
		require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o700))
		require.NoError(t, os.WriteFile(path, []byte("data"), 0o600))
		before := listFiles(t, dir)
		for _, content := range [][]byte{taken, taken[:len(taken)-1]} {
			_, err := c.Restore(1, bytes.NewReader(content), RestoreOptions{})
			require.ErrorContains(t, err, one.words)
			require.Equal(t, before, listFiles(t, dir))
		}
	}
}

func TestOnlyOneServerOfAClusterIsRestored(t *testing.T) {
	taken, _ := makeBackup(t, false)
	c := newTestConfig(t, 2)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	_, err = c.Restore(2, bytes.NewReader(taken), RestoreOptions{})
	require.ErrorContains(t, err, "restore only one server, and let the others join it")
	require.NoError(t, c.FormatJoining(2))
}

func TestFailedStartKeepsTheApplicationCheck(t *testing.T) {
	taken, _ := makeBackup(t, false)
	c := newTestConfig(t, 1)
	_, err := c.Restore(1, bytes.NewReader(taken), RestoreOptions{})
	require.NoError(t, err)
	taker, err := net.Listen("tcp", c.Members[0].Address)
	require.NoError(t, err)
	_, err = c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "address already in use")
	require.NoError(t, taker.Close())
	_, err = c.OpenServer(1, otherApplication{kv.New(), "billing", "1"}, nil)
	require.ErrorContains(t, err, `this application is "billing"`)
}

func TestRestoredServerReportsThatTheOldClusterRuns(t *testing.T) {
	taken, old := makeBackup(t, false)
	c := newTestConfig(t, 1)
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
	require.Contains(t, s.Status().Troubles[0], "unless this cluster is only a test copy, stop server 1 at "+old.Members[0].Address)
	require.False(t, node.ServesCluster(t.Context(), new(node.TCP), c.Members[0].Address, old.Cluster, false), "the new server is none of the old ones")
}
