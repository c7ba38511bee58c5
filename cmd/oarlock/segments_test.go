package main

import (
	"bytes"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
)

// onSegments configures servers to use the segment log, with small segments.
func onSegments(c *config.Config) {
	c.Log.Kind, c.Log.SegmentBytes = config.LogSegments, 1<<20
}

// newestSegment returns the path of a member's newest segment and the length of its data. The rest of the file is
// zeros.
func (c *testCluster) newestSegment(id raft.ServerID) (path string, used int64) {
	c.t.Helper()
	files, err := filepath.Glob(filepath.Join(c.dataDir(id), "log", "segments", "*.segment"))
	require.NoError(c.t, err)
	require.NotEmpty(c.t, files)
	path = slices.Max(files)
	content, err := os.ReadFile(path)
	require.NoError(c.t, err)
	return path, int64(len(bytes.TrimRight(content, "\x00")))
}

func TestSegmentsSurviveKillsAndSnapshots(t *testing.T) {
	t.Parallel()
	c := startedCluster(t, 3, onSegments, frequentSnapshots)
	p := ackedWrites{}
	victim := c.leader()
	c.writeSnapshots(p, victim)
	for range 3 {
		c.nodes[victim].kill()
		c.write(c.connect(), p, fmt.Sprintf("without %d", victim), 20, 20<<10)
		c.start(victim)
		c.awaitCaughtUp(victim, c.leader())
		victim = victim%3 + 1
	}
	c.requireEqualStates()
	c.requireKept(c.connect(), p)
}

func TestSegmentLogRefusesDamageButAcceptsATornWrite(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, onSegments)
	cl := c.connect()
	p := ackedWrites{}
	c.write(cl, p, "before", 100, 500)
	victim := c.followers()[0]
	c.awaitCaughtUp(victim, c.leader())
	// separate batches: a busy follower may have saved all earlier keys in one
	for _, key := range []string{"one", "two", "three", "four"} {
		c.write(cl, p, key, 1, 500)
		c.awaitCaughtUp(victim, c.leader())
	}
	c.nodes[victim].kill()
	path, used := c.newestSegment(victim)
	intact, err := os.ReadFile(path)
	require.NoError(t, err)

	flipBit(t, path, used/2)
	before := readTree(t, c.dataDir(victim))
	e := oarlock(t, "node", c.path, fmt.Sprint(victim))
	e.fails(t, exitStorage, "persistentlog: damaged: "+path, "the data is damaged: a batch that was saved later begins at", "replace the member's store")
	require.Equal(t, before, readTree(t, c.dataDir(victim)), "a refusal changes nothing")

	// The end of the log is erased, which the log's own records cannot reveal. The sync marker reveals it: the server
	// starts, but no longer votes.
	syncMarker := filepath.Join(c.dataDir(victim), "log", "witness")
	markerContent, err := os.ReadFile(syncMarker)
	require.NoError(t, err)
	lost := bytes.Clone(intact)
	clear(lost[used-200:])
	require.NoError(t, os.WriteFile(path, lost, 0o600))
	for range 2 { // the server reports the loss at every start
		n := c.start(victim)
		n.awaitLog("acknowledged saves are missing at the log's end")
		n.awaitLog("does not vote or acknowledge entries any more")
		eventually(t, "the status says so too", func() error {
			if notes, code := c.statusNotes(); code != 0 || !strings.Contains(notes[fmt.Sprint(victim)], "this store has lost data; stop the server, move its data directory away") {
				return fmt.Errorf("exit code %d, notes %q", code, notes)
			}
			return nil
		})
		c.write(cl, p, "without", 5, 100)
		n.kill()
	}
	require.NoError(t, os.WriteFile(syncMarker, markerContent, 0o600))

	torn := bytes.Clone(intact)
	copy(torn[(used+64)/8*8:], randomBytes(5, 300)) // garbage such as an interrupted write may leave
	require.NoError(t, os.WriteFile(path, torn, 0o600))
	c.start(victim)
	c.awaitCaughtUp(victim, c.leader())
	c.write(cl, p, "after", 20, 100)
	c.requireEqualStates()
	c.requireKept(cl, p)
}

func TestSegmentWriteFailureStopsOneServerAndLosesNoWrite(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 3, onSegments)
	oarlock(t, "init", c.path).succeeds(t)
	c.start(2)
	c.start(3)
	c.checkDiskFailure(exec.Command("sh", "-c", `ulimit -f 800 && exec "$0" node "$1" 1`, binary, c.path), "file too large")
}

func TestOnlyServerThatHasLostDataIsNotToldToJoin(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1, onSegments)
	for _, key := range []string{"one", "two", "three", "four"} {
		c.write(c.connect(), ackedWrites{}, key, 1, 500)
	}
	c.stop()
	path, used := c.newestSegment(1)
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	clear(content[used-1000:])
	require.NoError(t, os.WriteFile(path, content, 0o600))

	const advice = "restore a backup, or save what is left: see `oarlock recover --help`"
	n := c.start(1)
	n.awaitLog(advice)
	c.awaitAnswer(1)
	notes, _ := c.statusNotes()
	require.Contains(t, notes["1"], advice)
	require.NotContains(t, notes["1"]+n.log.String(), "oarlock join")
	n.kill()
	oarlock(t, "repair", c.path, "1").fails(t, exitFailed, advice)
	require.Equal(t, []raft.ServerID{1}, c.recoveredFrom(c.dataDir(1), "--use=1"))
}
