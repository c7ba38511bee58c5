package oarlock_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/node/datadir"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

func placeBackup(t *testing.T, dir string, content []byte) (path string) {
	path = filepath.Join(dir, "restore.backup")
	require.NoError(t, os.MkdirAll(dir, 0o700))
	require.NoError(t, os.WriteFile(path, content, 0o600))
	return path
}

// runAndBackUp starts the servers, writes, takes a backup with the whole log, and stops them.
func (c *listedCluster) runAndBackUp(ids ...oarlock.ServerID) []byte {
	c.run(ids...)
	c.requireOneHistory()
	defer c.Stop(ids...)
	file := filepath.Join(c.t.TempDir(), "backup")
	_, err := c.Nodes[ids[0]].BackupFile(c.ctx, file, oarlock.BackupOptions{History: true})
	require.NoError(c.t, err)
	content, err := os.ReadFile(file)
	require.NoError(c.t, err)
	return content
}

func (c *listedCluster) awaitProblem(id oarlock.ServerID, text string) {
	c.t.Helper()
	testcluster.Retry(c.t, text, func() error {
		if problems := strings.Join(c.Nodes[id].Status().Problems, "\n"); !strings.Contains(problems, text) {
			return errors.New("the problems are: " + problems)
		}
		return nil
	})
}

func TestPlacedBackupIsRestoredOnce(t *testing.T) {
	c := newListedCluster(t, 1)
	saved := c.runAndBackUp(1)
	require.NoError(t, os.Rename(c.Dir(1), c.Dir(1)+".old"))
	file := placeBackup(t, c.Dir(1), saved)

	o := c.options(1)
	o.InitialBackup = file
	_, err := oarlock.Run(c.ctx, o, c.members...)
	require.ErrorContains(t, err, "needs a new name", "the option keeps its precedence")

	c.change = func(o *oarlock.Options) { o.NoBootstrap = true }
	for _, suffix := range []string{".done", ".done.2"} {
		placeBackup(t, c.Dir(1), saved)
		c.run(1)
		require.NoFileExists(t, file)
		require.FileExists(t, file+suffix)
		c.requireOneHistory()
		c.Stop(1)
	}
}

// requireRefusedBackup starts server 1 on a placed backup, which must stay as it is, without a store beside it.
func (c *listedCluster) requireRefusedBackup(content []byte) {
	c.t.Helper()
	file := placeBackup(c.t, c.Dir(1), content)
	c.run(1)
	c.awaitProblem(1, "restore.backup is not restored")
	c.Stop(1)
	kept, err := os.ReadFile(file)
	require.NoError(c.t, err)
	require.Equal(c.t, content, kept)
	hasStore, err := datadir.Dir(c.Dir(1)).HasStore()
	require.True(c.t, err == nil && !hasStore, "%v", err)
}

// Each round loses the disk, fails to restore in some way, and then returns to the newest or an older backup.
func TestPlacedBackupsRestoreExactlyTheirStateAfterAnyFailedAttempt(t *testing.T) {
	slowtest.Mark(t)
	r, c := rand.New(rand.NewPCG(testcluster.Seed(t), 0)), newListedCluster(t, 1)
	c.model = wordsModel().Named("words")
	own := c.model
	var backups [][]byte
	var counts []int
	for round := range 8 {
		backups = append(backups, c.runAndBackUp(1))
		counts = append(counts, c.count)
		chosen := r.IntN(len(backups))
		content := slices.Clone(backups[chosen])
		c.loseDisks(1)
		switch at := r.IntN(len(content)); round % 4 {
		case 0:
			c.requireRefusedBackup(content[:at*r.IntN(2)])
		case 1:
			content[at] ^= 1 << r.IntN(8)
			c.requireRefusedBackup(content)
		case 2:
			c.model = wordsModel().Named("other")
			c.requireRefusedBackup(content)
			c.model = own
		case 3: // The process has ended during the restore.
			require.NoError(t, datadir.Dir(c.Dir(1)).BeginRestore(raft.StoreID{1}))
		}
		file := placeBackup(t, c.Dir(1), backups[chosen])
		earlier := []string{file + ".done", file + ".done.2", file + ".done.3"}[:r.IntN(4)]
		for _, path := range earlier {
			require.NoError(t, os.WriteFile(path, []byte("earlier"), 0o600))
		}
		c.count = counts[chosen]
		c.run(1)
		c.requireOneHistory()
		c.Stop(1)
		require.NoFileExists(t, file)
		for _, path := range earlier {
			kept, err := os.ReadFile(path)
			require.True(t, string(kept) == "earlier", "%s was replaced: %v", path, err)
		}
	}
}

func TestInitialBackupStaysAtThePathOfAPlacedOne(t *testing.T) {
	c := newListedCluster(t, 1)
	saved := c.runAndBackUp(1)
	c.loseDisks(1)
	file := placeBackup(t, c.Dir(1), saved)
	c.change = func(o *oarlock.Options) { o.Cluster, o.InitialBackup = "restored", file }
	c.run(1)
	c.requireOneHistory()
	require.FileExists(t, file)
}

func TestMistakesWithAPlacedBackupBeginNoCluster(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 2)
	saved := c.runAndBackUp(1, 2)
	c.loseDisks(1, 2)
	placeBackup(t, c.Dir(2), saved)
	c.Add(2)(oarlock.Run(c.ctx, c.options(2), c.members[1]))
	c.awaitProblem(2, "lists only itself")
	c.Stop(2)
	c.run(1, 2)
	c.requireWaiting(1, "server 2, which has a restore.backup")
	c.awaitProblem(2, "waiting for server 1 to restore")
	c.Stop(1, 2)

	c.loseDisks(2)
	file := placeBackup(t, c.Dir(1), saved[:len(saved)-1])
	c.run(1, 2)
	c.awaitProblem(1, "ends too early")
	require.NoError(t, os.Remove(file))
	c.requireWaiting(2, "server 1, which has a restore.backup")
	c.Stop(1, 2)

	c.run(1)
	placeBackup(t, c.Dir(1), saved)
	c.awaitProblem(1, "has appeared after the start")
	c.run(2)
	testcluster.Wait(t, "a store for a bootstrap", func() bool { return c.Nodes[2].Status().Role != "waiting" })
	c.Stop(1)
	c.run(1)
	c.requireOneHistory()
}

func TestPlacedBackupAsksAndWatchesAServerThatTheListLacks(t *testing.T) {
	slowtest.Mark(t)
	for name, withTLS := range map[string]bool{"plain": false, "TLS": true} {
		t.Run(name, func(t *testing.T) {
			c := newListedCluster(t, 1)
			if withTLS {
				cluster := raft.ClusterID{7}
				files := testcluster.NewAuthority(t).Issue("server", certs.ServerURI(cluster))
				c.change = func(o *oarlock.Options) { o.Cluster, o.TLS = cluster.String(), oarlock.TLS(files) }
			}
			c.runAndBackUp(1)
			c.members = c.Members(2)
			saved := c.runAndBackUp(1, 2)
			runWithStaleList := func() { c.Add(1)(oarlock.Run(c.ctx, c.options(1), c.members[0])) }
			c.loseDisks(1)
			placeBackup(t, c.Dir(1), saved)
			c.run(2)
			runWithStaleList()
			c.awaitProblem(1, c.Address(2)+", which still runs")
			c.Stop(2)
			c.requireOneHistory()

			c.Stop(1)
			c.run(2)
			runWithStaleList()
			c.awaitProblem(1, "stop server 2 at "+c.Address(2))
		})
	}
}

func TestPlacedBackupYieldsToAClusterAndToAnotherRestore(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	saved := c.runAndBackUp(1, 2, 3)
	c.loseDisks(1)
	placeBackup(t, c.Dir(1), saved)
	c.run(1, 2, 3)
	require.ErrorContains(t, c.Nodes[1].WaitReady(c.ctx), "another server still has a cluster")
	c.Stop(1, 2, 3)

	c.loseDisks(1, 2, 3)
	placeBackup(t, c.Dir(1), saved)
	placeBackup(t, c.Dir(2), saved)
	c.Add(2)(oarlock.Run(c.ctx, c.options(2), c.members[1:]...))
	c.Add(1)(oarlock.Run(c.ctx, c.options(1), c.members[0]))
	c.awaitProblem(1, "has such a file too")
	c.Stop(1, 2)
	c.run(1, 2, 3)
	c.requireOneHistory()
	require.FileExists(t, filepath.Join(c.Dir(2), "restore.backup.done"))
}

// A TLS server would warn of such a caller every 30 s.
func TestRestoredServerDoesNotLookForTheOldClusterAtItsOwnAddress(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 2)
	saved := c.runAndBackUp(1, 2)
	c.loseDisks(1)
	c.run(2)
	o := c.options(1)
	o.Cluster, o.InitialBackup = "restored", placeBackup(t, t.TempDir(), saved)
	o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if address == c.members[0].Address {
			t.Error("the server dials itself")
		}
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}
	c.Add(1)(oarlock.Run(c.ctx, o, c.members[0]))
	c.awaitProblem(1, "stop server 2")
}
