package main

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// frequentSnapshots configures servers to take a snapshot every 128 KiB of log, and to keep little of the older log.
func frequentSnapshots(c *config.Config) {
	c.Snapshots.LogBytes, c.Snapshots.KeepBytes = 128<<10, 128<<10
}

// snapshotFiles returns a member's snapshot files, oldest first.
func (c *testCluster) snapshotFiles(id raft.ServerID) []string {
	c.t.Helper()
	files, err := filepath.Glob(filepath.Join(c.dataDir(id), "snapshots", "*", "*.snapshot"))
	require.NoError(c.t, err)
	slices.Sort(files) // the file names begin with the snapshot's index
	return files
}

// writeSnapshots writes keys until a member has two snapshots and has compacted its log. It then writes a few more
// entries after the newest snapshot.
func (c *testCluster) writeSnapshots(p ackedWrites, id raft.ServerID) {
	c.t.Helper()
	cl := c.connect()
	for i := 0; len(c.snapshotFiles(id)) < 2; i++ {
		require.Less(c.t, i, 100, "no snapshot is taken")
		c.write(cl, p, fmt.Sprintf("snapshots/%d", i), 5, 20<<10)
	}
	// The last writes may have made another snapshot due. Finish it now: a kill could leave a file that the log does not name.
	_, err := cl.TakeSnapshot(c.t.Context(), c.member(id).Address)
	require.NoError(c.t, err)
	eventually(c.t, "the log is compacted", func() error {
		g, err := c.group(id)
		if err == nil && g.First == 1 {
			err = fmt.Errorf("it begins at %d", g.First)
		}
		return err
	})
	// The log removes compacted entries from the disk only with its next save, so write some more.
	c.write(cl, p, "tail", 2, 100)
	c.awaitCaughtUp(id, c.leader())
	c.write(cl, p, "end", 2, 100)
	c.awaitCaughtUp(id, c.leader())
}

// flipMiddleBit changes one bit in the middle of a file.
func flipMiddleBit(t *testing.T, path string) {
	t.Helper()
	info, err := os.Stat(path)
	require.NoError(t, err)
	flipBit(t, path, info.Size()/2)
}

func TestDamagedSnapshotFallsBackToTheOlderSnapshot(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, frequentSnapshots)
	p := ackedWrites{}
	c.writeSnapshots(p, 1)
	c.nodes[1].kill()
	kept := c.snapshotFiles(1)
	flipMiddleBit(t, kept[len(kept)-1])
	n := c.start(1)
	c.requireKept(c.connect(), p)
	n.awaitLog("a snapshot is damaged, so the older one at entry ")
	n.awaitLog("was restored: snapshot cannot be used")
	require.Contains(t, n.log.String(), filepath.Base(kept[len(kept)-1]))
}

func TestSingleServerStopsIfAllSnapshotsAreDamaged(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, frequentSnapshots)
	p := ackedWrites{}
	c.writeSnapshots(p, 1)
	c.nodes[1].kill()
	kept := c.snapshotFiles(1)
	intact, err := os.ReadFile(kept[len(kept)-1])
	require.NoError(t, err)
	for _, path := range kept {
		flipMiddleBit(t, path)
	}
	e := oarlock(t, "node", c.path, "1")
	require.Equal(t, exitStorage, e.code, "%s", e.stderr)
	for _, words := range []string{
		"oarlock: server 1 stopped itself", "cannot be read, and the state cannot be rebuilt from a log that begins at", filepath.Base(kept[len(kept)-1]),
		"persistentlog: damaged", "the group's only voter, so it cannot fetch a snapshot from a leader: restore the snapshot file from a copy",
	} {
		require.Contains(t, e.stderr, words)
	}
	// The advice in the error works: the server starts again once the snapshot file is restored.
	require.NoError(t, os.WriteFile(kept[len(kept)-1], intact, 0o600))
	c.start(1)
	c.requireKept(c.connect(), p)
}

func TestServerWithDamagedSnapshotsFetchesOneFromTheLeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, frequentSnapshots)
	p := ackedWrites{}
	victim := c.followers()[0]
	c.writeSnapshots(p, victim)
	for _, m := range c.conf.Members {
		c.nodes[m.ID].kill()
	}
	for _, path := range c.snapshotFiles(victim) {
		flipMiddleBit(t, path)
	}
	n := c.start(victim)
	n.awaitLog("cannot be read, and the state cannot be rebuilt from a log that begins at")
	eventually(t, "the status says so too", func() error {
		if e := oarlock(t, "status", c.path); !strings.Contains(e.stdout, "waits for the leader's snapshot: snapshot at ") {
			return errors.New(e.stdout)
		}
		return nil
	})
	for _, m := range c.conf.Members {
		if m.ID != victim {
			c.start(m.ID)
		}
	}
	n.awaitLog("msg=installed")
	c.awaitCaughtUp(victim, c.leader())
	c.requireEqualStates()
	cl := c.connect()
	c.write(cl, p, "after", 5, 100)
	c.requireKept(cl, p)
}

// requireEqualStates waits until all servers have applied the same entries, and checks that their states are equal.
func (c *testCluster) requireEqualStates() {
	c.t.Helper()
	clients, hashes := make(map[raft.ServerID]*client.Client), make(map[raft.ServerID][]byte)
	for _, m := range c.conf.Members {
		clients[m.ID] = c.connect(onlyServer(m))
	}
	eventually(c.t, "all servers have applied the same entries", func() error {
		var applied raft.Index
		for id, cl := range clients {
			before, beforeErr := c.group(id)
			hash, err := cl.QueryLocal(testcluster.Context(c.t), kv.HashOf())
			after, afterErr := c.group(id)
			if err := errors.Join(beforeErr, err, afterErr); err != nil {
				return err
			}
			if applied = cmp.Or(applied, before.Applied); applied == 0 || before.Applied != applied || after.Applied != applied || after.Commit != applied {
				return fmt.Errorf("server %d does not rest at entry %d", id, applied)
			}
			hashes[id] = hash
		}
		return nil
	})
	first := c.conf.Members[0].ID
	for id, hash := range hashes {
		require.Equal(c.t, hashes[first], hash, "servers %d and %d differ", first, id)
	}
}

// onPebble makes servers keep their logs in Pebble.
func onPebble(c *config.Config) { c.Log.Kind = config.LogPebble }

// logFile returns the path of a member's largest Pebble write-ahead log file.
func (c *testCluster) logFile(id raft.ServerID) (path string) {
	c.t.Helper()
	files, err := filepath.Glob(filepath.Join(c.dataDir(id), "log", "pebble", "*.log"))
	require.NoError(c.t, err)
	longest := int64(-1)
	for _, f := range files {
		info, err := os.Stat(f)
		require.NoError(c.t, err)
		if info.Size() > longest {
			path, longest = f, info.Size()
		}
	}
	require.NotEmpty(c.t, path)
	return path
}

func TestDamagedLogStopsOnlyItsOwnServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, onPebble)
	cl := c.connect()
	p := ackedWrites{}
	c.write(cl, p, "before", 100, 500)
	victim := c.leader()
	c.nodes[victim].kill()
	c.write(cl, p, "without", 20, 100)
	flipBit(t, c.logFile(victim), 20_000)
	before := readTree(t, c.dataDir(victim))
	e := oarlock(t, "node", c.path, fmt.Sprint(victim))
	e.fails(t, exitStorage, "persistentlog: damaged: "+c.logFile(victim), "is damaged at offset", "a record that was saved later",
		"keep the directory for inspection", "replace the member's store")
	require.Equal(t, before, readTree(t, c.dataDir(victim)), "a refusal changes nothing")
	c.write(cl, p, "after", 20, 100)
	c.requireKept(cl, p)
}

func TestServerStartsAfterATornWrite(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, onPebble)
	cl := c.connect()
	p := ackedWrites{}
	c.write(cl, p, "before", 50, 500)
	victim := c.followers()[0]
	c.nodes[victim].kill()
	path := c.logFile(victim)
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_APPEND, 0)
	require.NoError(t, err)
	_, err = f.Write(randomBytes(5, 300)) // garbage such as an interrupted write may leave
	require.NoError(t, err)
	require.NoError(t, f.Close())
	c.write(cl, p, "without", 20, 100)
	c.start(victim)
	c.awaitCaughtUp(victim, c.leader())
	c.requireEqualStates()
	c.requireKept(cl, p)
}

// A file size limit makes every write beyond the limit fail, like a full or broken disk. Setting the limit needs no
// privileges.
func TestFailingDiskStopsOneServerAndLosesNothing(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3, onPebble)
	oarlock(t, "init", c.path).succeeds(t)
	c.start(2)
	c.start(3)
	c.checkDiskFailure(exec.Command("sh", "-c", `ulimit -f 800 && exec "$0" node "$1" 1`, binary, c.path), "file too large")
}

// checkDiskFailure starts server 1 with a command that makes its disk fail later. It writes until the server stops, and
// checks the server's error message and that no write is lost.
func (c *testCluster) checkDiskFailure(cmd *exec.Cmd, says string) {
	t := c.t
	n := c.startWith(1, cmd)
	c.leader()
	c.awaitCaughtUp(1, c.leader())
	cl := c.connect()
	p := ackedWrites{}
	began := time.Now()
	for i := 0; ; i++ {
		c.write(cl, p, fmt.Sprintf("filling/%d", i), 5, 20<<10)
		select {
		case <-n.exited:
		default:
			require.Less(t, time.Since(began), testTimeout, "the disk does not fail")
			continue
		}
		break
	}
	require.Equal(t, exitStorage, n.awaitExit(), "%s", n.log)
	log := n.log.String()
	for _, words := range []string{"oarlock: server 1 stopped itself", "stopped after a failed write", says, c.dataDir(1), ", then start the server again"} {
		require.Contains(t, log, words)
	}
	c.write(cl, p, "after", 20, 100)
	c.requireKept(cl, p)
	notes, code := c.statusNotes()
	require.Zero(t, code)
	require.Contains(t, notes["1"], "connection refused")
	// The server restarts without the limit. Its store is intact, and it catches up.
	c.start(1)
	c.awaitCaughtUp(1, c.leader())
	c.requireEqualStates()
	c.requireKept(cl, p)
}
