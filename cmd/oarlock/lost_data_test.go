package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/lineage"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// unrecognizedStoreNote returns the message that a server with a reformatted disk shows in its status and its log.
func unrecognizedStoreNote(id raft.ServerID) string {
	return fmt.Sprintf("reports: unrecognized store: server %d is registered with a different store id; if its disk was lost, stop the server", id)
}

func TestReformattedServerIsRejectedAndTheClusterKeepsWorking(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	cl := c.connect()
	p := ackedWrites{}
	c.write(cl, p, "before", 50, 100)
	victim := c.leader()
	c.nodes[victim].kill()
	c.write(cl, p, "without", 20, 100)
	c.reformat(victim)
	n := c.start(victim)
	n.awaitLog(unrecognizedStoreNote(victim))
	eventually(t, "status says so too", func() error {
		notes, code := c.statusNotes()
		require.Zero(t, code, "the others have a leader")
		if note := notes[fmt.Sprint(victim)]; !containsAll(note, "not bootstrapped yet: start servers", unrecognizedStoreNote(victim)) {
			return fmt.Errorf("it says %q", note)
		}
		return nil
	})
	c.write(cl, p, "beside", 50, 100)
	c.requireKept(cl, p)
	// The reformatted server stays outside the group: it gets no term and no entries, and its bootstrap requests cause
	// no election.
	before, err := c.group(c.leader())
	require.NoError(t, err)
	requireNever(t, 3*c.conf.Timing.ElectionTimeoutMax, func() string {
		g, err := c.group(victim)
		if err != nil || g.Born || g.Term != 0 || g.Next > 1 || g.Role != raft.RoleFollower.String() {
			return fmt.Sprintf("server %d: %+v, %v", victim, g, err)
		}
		return ""
	})
	after, err := c.group(c.leader())
	require.NoError(t, err)
	require.Equal(t, before.Term, after.Term, "the stranger has caused an election")
	c.requireKept(cl, p)
}

func containsAll(text string, words ...string) bool {
	for _, w := range words {
		if !strings.Contains(text, w) {
			return false
		}
	}
	return true
}

func TestReformattedMajorityElectsNoLeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	p := ackedWrites{}
	c.write(c.connect(), p, "k", 50, 100)
	// A server saves its commit index only with later entries. Write some more, because the survivor alone could not
	// learn which entries are committed.
	c.write(c.connect(), ackedWrites{}, "more", 5, 100)
	survivor := c.followers()[0]
	c.awaitCaughtUp(survivor, c.leader())
	before, err := c.group(survivor)
	require.NoError(t, err)
	lost := make([]raft.ServerID, 0, 2)
	for id, n := range c.nodes {
		n.kill()
		if id != survivor {
			lost = append(lost, id)
		}
	}
	files := readTree(t, c.dataDir(survivor))
	for _, id := range lost {
		c.reformat(id)
		c.start(id)
	}

	// While the survivor is down, the two reformatted servers wait for it to complete their bootstrap.
	waiting := fmt.Sprintf("not bootstrapped yet: start servers [%d], and check that all servers reach each other", survivor)
	eventually(t, "both wait for the third", func() error {
		notes, code := c.statusNotes()
		if code != exitFailed || notes[fmt.Sprint(lost[0])] != waiting || notes[fmt.Sprint(lost[1])] != waiting {
			return fmt.Errorf("exit code %d, notes %q", code, notes)
		}
		return nil
	})
	c.requireNoLeader(4 * c.conf.Timing.ElectionTimeoutMax)
	oarlock(t, "kv", "-c", c.path, "--timeout", "5s", "put", "second", "history").fails(t, exitNoResult, "not sent",
		fmt.Sprintf("not bootstrapped yet: group 1 is waiting for its initial members [%d]", survivor))
	require.Equal(t, files, readTree(t, c.dataDir(survivor)), "the third's data")

	// When the survivor returns, it rejects the two new stores, so no majority can form.
	c.start(survivor)
	for _, id := range lost {
		c.nodes[id].awaitLog(unrecognizedStoreNote(id))
	}
	c.requireNoLeader(4 * c.conf.Timing.ElectionTimeoutMax)
	notes, code := c.statusNotes()
	require.Equal(t, exitFailed, code)
	require.Equal(t, "knows no leader", notes[fmt.Sprint(survivor)])
	for _, id := range lost {
		require.Contains(t, notes[fmt.Sprint(id)], fmt.Sprintf("server %d %s", survivor, unrecognizedStoreNote(id)))
	}
	e := oarlock(t, "status", c.path)
	e.fails(t, exitFailed, "no server of "+c.path+" knows a leader: writes and linearizable reads are unavailable")
	oarlock(t, "kv", "-c", c.path, "--timeout", "5s", "put", "second", "history").fails(t, exitNoResult, "not sent")

	// The survivor still has every acknowledged write.
	after, err := c.group(survivor)
	require.NoError(t, err)
	require.Equal(t, before.First, after.First)
	require.GreaterOrEqual(t, after.Next, before.Next) // a leader elected during the kills may have added an entry
	alone := c.connect(onlyServer(c.member(survivor)))
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	for key, want := range p {
		result, err := alone.QueryLocal(ctx, kv.Get([]byte(key)))
		require.NoError(t, err)
		value, _, err := kv.DecodeGet(result)
		require.NoError(t, err)
		require.Equal(t, want, string(value), key)
	}
}

// requireNoLeader checks, for the given time, that no server is leader or reports one.
func (c *testCluster) requireNoLeader(d time.Duration) {
	c.t.Helper()
	requireNever(c.t, d, func() string {
		for _, m := range c.conf.Members {
			g, err := c.group(m.ID)
			if err == nil && (g.Leader != 0 || g.Role == raft.RoleLeader.String()) {
				return fmt.Sprintf("server %d: %+v", m.ID, g)
			}
		}
		return ""
	})
}

// requireNever calls happened repeatedly for the given time, and fails the test if it returns a description.
func requireNever(t *testing.T, d time.Duration, happened func() string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d)
	defer cancel()
	for clock.Sleep(ctx, 20*time.Millisecond) {
		require.Empty(t, happened())
	}
}

// An old copy of a data directory has the right store id. Only the leader can detect it, because the leader remembers
// which entries the server has acknowledged.
func TestOldCopyOfADataDirectoryIsRefused(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	cl := c.connect()
	p := ackedWrites{}
	c.write(cl, p, "old", 20, 100)
	victim := c.followers()[0]
	c.awaitCaughtUp(victim, c.leader())
	code := c.nodes[victim].terminate()
	require.Zero(t, code)
	copied := filepath.Join(t.TempDir(), "copy")
	require.NoError(t, os.CopyFS(copied, os.DirFS(c.dataDir(victim))))
	c.start(victim)
	c.write(cl, p, "new", 20, 100)
	c.awaitCaughtUp(victim, c.leader())
	// The leader may not have received the acknowledgement of the last entries yet. After one more round of writes, it
	// has.
	c.write(cl, p, "newer", 20, 100)
	c.awaitCaughtUp(victim, c.leader())
	c.nodes[victim].kill()
	require.NoError(t, os.RemoveAll(c.dataDir(victim)))
	require.NoError(t, os.CopyFS(c.dataDir(victim), os.DirFS(copied)))
	require.NoError(t, os.Chmod(c.dataDir(victim), 0o700))
	n := c.start(victim)
	// The leader learns where the server's log ends only when it appends entries.
	c.write(cl, p, "after", 20, 100)
	n.awaitLog(fmt.Sprintf("the log of server %d is missing entries that the server had acknowledged: this store has lost data; stop the server, move its data directory away", victim))
	c.write(cl, p, "beside", 20, 100)
	c.requireKept(cl, p)
	g, err := c.group(victim)
	require.NoError(t, err)
	require.Less(t, g.Next, raft.Index(len(p)), "it was given what it had lost, as if nothing had been")

	// The store remembers the loss, even after both this server and the leader that detected the loss have been killed.
	c.nodes[victim].kill()
	n = c.start(victim)
	n.awaitLog("is missing entries that the server had acknowledged: this store has lost data")
	leader := c.leader()
	c.nodes[leader].kill()
	requireNever(t, 4*c.conf.Timing.ElectionTimeoutMax, func() string {
		for _, m := range c.conf.Members {
			if g, err := c.group(m.ID); err == nil && g.Role == raft.RoleLeader.String() {
				return fmt.Sprintf("server %d leads, and has the word of server %d alone", m.ID, victim)
			}
		}
		return ""
	})
	c.start(leader)
	require.NotEqual(t, victim, c.leader())
	c.requireKept(cl, p)
}

func TestOldCopyElectsNobodyUntilItIsAccepted(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	cl, p := c.connect(), ackedWrites{}
	c.write(cl, p, "old", 5, 100)
	c.stop()
	copied := filepath.Join(t.TempDir(), "copy")
	require.NoError(t, os.CopyFS(copied, os.DirFS(c.dataDir(2))))
	keepLog := []string{"repair", c.path, "2", "--keep-log", "--confirm", c.conf.Cluster.String()}
	oarlock(t, keepLog...).fails(t, exitFailed, "nothing was changed")

	c.start(2)
	c.start(3)
	c.write(cl, p, "new", 5, 100)
	c.awaitLineage(3, func(l lineage.Encoded) bool {
		g, err := c.group(3)
		return err == nil && slices.ContainsFunc(l.Decode().Marks, func(m raft.StoreMark) bool { return m.ID == 2 && m.Saved.Term == g.Term })
	})
	c.nodes[2].kill()
	c.nodes[3].kill()
	require.NoError(t, os.RemoveAll(c.dataDir(2)))
	require.NoError(t, os.CopyFS(c.dataDir(2), os.DirFS(copied)))
	require.NoError(t, os.Chmod(c.dataDir(2), 0o700))

	c.start(2)
	c.start(3).awaitLog("server 2 runs on an old copy of its data directory")
	c.nodes[2].awaitLog("oarlock repair --keep-log")
	require.Zero(t, c.nodes[2].terminate())
	require.Contains(t, oarlock(t, keepLog...).succeeds(t), "its vote counts again")
	c.start(2)
	c.requireKept(cl, p)
}

// awaitLineage waits until a running server has written a record that satisfies ok.
func (c *testCluster) awaitLineage(id raft.ServerID, ok func(lineage.Encoded) bool) {
	eventually(c.t, "the server records its marks", func() error {
		paths, err := filepath.Glob(filepath.Join(c.dataDir(id), "snapshots", "*", lineage.RecordName+"-*.record"))
		if err != nil || len(paths) == 0 {
			return errors.Join(err, os.ErrNotExist)
		}
		file, err := os.ReadFile(paths[0])
		if err != nil {
			return err
		}
		const magicBytes, checksumBytes = 8, 4
		var record lineage.Record
		if err := wire.DecodeClientValue(file[magicBytes:len(file)-checksumBytes], &record); err != nil || ok(record.Lineage) {
			return err
		}
		return fmt.Errorf("it has only %+v", record.Lineage)
	})
}

// loseLogTail restarts a follower on an old copy of its data directory, and waits until the follower reports that it
// has lost data.
func (c *testCluster) loseLogTail(id raft.ServerID) {
	c.t.Helper()
	cl := c.connect()
	c.awaitCaughtUp(id, c.leader())
	code := c.nodes[id].terminate()
	require.Zero(c.t, code)
	copied := filepath.Join(c.t.TempDir(), "copy")
	require.NoError(c.t, os.CopyFS(copied, os.DirFS(c.dataDir(id))))
	c.start(id)
	for range 2 { // the second round ensures that the leader has received the acknowledgements of the first
		c.write(cl, ackedWrites{}, "later", 20, 100)
		c.awaitCaughtUp(id, c.leader())
	}
	c.nodes[id].kill()
	require.NoError(c.t, os.RemoveAll(c.dataDir(id)))
	require.NoError(c.t, os.CopyFS(c.dataDir(id), os.DirFS(copied)))
	require.NoError(c.t, os.Chmod(c.dataDir(id), 0o700))
	n := c.start(id)
	c.write(cl, ackedWrites{}, "last", 20, 100)
	n.awaitLog("this store has lost data; stop the server, move its data directory away, run `oarlock join`, start the server, and run `oarlock member replace`")
}

func TestAddAndReplaceRefuseAStoreThatHasLostData(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3, slowElections)
	lost := c.followers()[0]
	c.loseLogTail(lost)
	eventually(t, "its status says so", func() error {
		if notes, _ := c.statusNotes(); !containsAll(notes[formatID(lost)], "this store has lost data; stop the server") {
			return fmt.Errorf("notes: %v", notes)
		}
		return nil
	})
	before := c.listMembers()
	words := []string{fmt.Sprintf("server %d runs on the store that is to be replaced", lost), "has lost data", "nothing was changed", "move its data directory away", "oarlock join"}
	oarlock(t, "member", "replace", c.path, formatID(lost)).fails(t, exitFailed, words...)
	oarlock(t, "member", "plan", c.path, "replace", formatID(lost)).fails(t, exitFailed, words...)
	require.Equal(t, before.Members[lost-1].Store, c.listMembers().Members[lost-1].Store)
	oarlock(t, "member", "remove", c.path, formatID(lost)).succeeds(t)
	oarlock(t, "member", "add", c.path, formatID(lost)).fails(t, exitFailed, "a store that has lost data", "oarlock join")

	// Following the advice in the errors repairs the cluster.
	c.nodes[lost].kill()
	require.NoError(t, os.Rename(c.dataDir(lost), filepath.Join(t.TempDir(), "away")))
	oarlock(t, "join", c.path, formatID(lost)).succeeds(t)
	c.start(lost)
	c.awaitAnswer(lost)
	oarlock(t, "member", "add", c.path, formatID(lost)).succeeds(t)
	require.Equal(t, voters(1, 2, 3), c.roles())
}
