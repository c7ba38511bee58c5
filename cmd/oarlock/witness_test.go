package main

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/demo"
	"github.com/oarlock/oarlock/cmd/oarlock/internal/inspect"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

func (c *testCluster) startWitness(id raft.ServerID) *testNode {
	c.t.Helper()
	return c.startWith(id, exec.Command(binary, "node", c.path, formatID(id), "--witness"))
}

// witnessedCluster starts n servers, of which the last is a witness, and waits until all are ready.
func witnessedCluster(t *testing.T, n raft.ServerID, edits ...func(*config.Config)) *testCluster {
	t.Helper()
	c := newTestCluster(t, int(n), edits...)
	oarlock(t, "init", c.path).succeeds(t)
	for id := raft.ServerID(1); id < n; id++ {
		c.start(id)
	}
	c.startWitness(n)
	require.Contains(t, oarlock(t, "member", "wait", c.path, "--timeout", "3m").succeeds(t), fmt.Sprintf("server %d is ready: witness", n))
	return c
}

func (c *testCluster) mustGroup(id raft.ServerID) (g client.GroupStatus) {
	c.t.Helper()
	eventually(c.t, "the server answers", func() (err error) {
		g, err = c.group(id)
		return err
	})
	return g
}

func TestPausedServerServesTheWritesThatOnlyTheWitnessHas(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	if !canSuspend {
		t.Skip("this system has no signal that stops a process for a while")
	}
	for _, role := range []string{"leader", "follower"} {
		for _, log := range []string{"whole", "compacted"} {
			t.Run(fmt.Sprintf("paused %s, %s log", role, log), func(t *testing.T) {
				t.Parallel()
				loseDiskWhileTheOtherServerIsPaused(t, role == "leader", log == "compacted")
			})
		}
	}
}

func loseDiskWhileTheOtherServerIsPaused(t *testing.T, pauseLeader, compact bool) {
	c := witnessedCluster(t, 3, func(conf *config.Config) {
		conf.Sizes.InflightMessagesMax = 4 // Otherwise the paused server would find the writes in its socket.
		if compact {
			conf.Snapshots.LogBytes, conf.Snapshots.KeepBytes = 64<<10, 64<<10
		}
	})
	ctx, cl, large := testcluster.Context(t), c.connect(), ackedWrites{}
	load := demo.StartLoad(ctx, cl, 4)
	defer load.Stop()
	require.NoError(t, load.WaitFor(ctx, 100))
	paused := c.leader()
	if !pauseLeader {
		paused = 3 - paused
	}
	other := 3 - paused
	require.NoError(t, c.nodes[paused].cmd.Process.Signal(stopSignal))
	require.NoError(t, load.WaitFor(ctx, load.Written()+200))
	c.write(cl, large, "first", 4, 16<<10)
	lacked := c.mustGroup(other).Commit
	for round := 0; compact && c.mustGroup(3).First <= lacked; round++ {
		require.NoError(t, ctx.Err(), "the witness has not compacted its log")
		c.write(cl, large, fmt.Sprint("more ", round%2), 4, 16<<10)
	}
	require.Equal(t, compact, c.mustGroup(3).First > 1)

	c.nodes[other].kill()
	require.NoError(t, os.RemoveAll(c.dataDir(other)))
	oarlock(t, "join", c.path, formatID(other)).succeeds(t)
	c.start(other) // The empty server must not keep the others from electing the paused one.
	require.NoError(t, c.nodes[paused].cmd.Process.Signal(resumeSignal))
	require.NoError(t, load.WaitFor(ctx, load.Written()+100))
	require.NoError(t, load.Finish())
	lost, err := load.ReadBack(ctx)
	require.NoError(t, err)
	require.Zero(t, lost)
	c.requireKept(cl, large)
	require.Contains(t, c.nodes[3].log.String(), "role=leader", "only the witness had the writes")

	oarlock(t, "member", "replace", c.path, formatID(other), "--timeout", "3m").succeeds(t)
	oarlock(t, "member", "wait", c.path, "--timeout", "3m").succeeds(t)
	oarlock(t, "verify", c.path).succeeds(t)
}

func TestMemoryOfAWitnessDoesNotGrowWithTheState(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	const mib = 1 << 20
	c := witnessedCluster(t, 2, slowElections, func(conf *config.Config) { conf.Snapshots.LogBytes, conf.Snapshots.KeepBytes = 8*mib, 4*mib })
	ctx, cl, value, keys := testcluster.Context(t), c.connect(), randomBytes(1, mib/4), 0
	growTo := func(stateBytes int) (full, witness int) {
		for ; keys*len(value) < stateBytes; keys++ {
			_, err := cl.Propose(ctx, kv.Put(fmt.Append(nil, keys), value))
			require.NoError(t, err)
		}
		testcluster.Wait(t, "the witness has fetched a large snapshot", func() bool { return int(c.mustGroup(2).First) > keys/4 })
		return c.nodes[1].residentBytes(), c.nodes[2].residentBytes()
	}
	fullBefore, witnessBefore := growTo(64 * mib)
	full, witness := growTo(256 * mib)
	t.Logf("the full server has grown from %d to %d MiB, and the witness from %d to %d MiB", fullBefore/mib, full/mib, witnessBefore/mib, witness/mib)
	require.Greater(t, full, 256*mib)
	require.Less(t, witness-witnessBefore, 64*mib)
}

func TestCommandsSkipTheWitnessAndRecoverFromItsDirectory(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := witnessedCluster(t, 3, func(conf *config.Config) { conf.Snapshots.LogBytes, conf.Snapshots.KeepBytes = 64<<10, 64<<10 })
	cl, written, file := c.connect(), ackedWrites{}, filepath.Join(t.TempDir(), "backup")
	c.write(cl, written, "early", 32, 8<<10)
	testcluster.Wait(t, "the witness has compacted its log", func() bool { return c.mustGroup(3).First > 1 })
	status := oarlock(t, "status", c.path)
	require.Regexp(t, `(?m)^3 .* witness$`, status.succeeds(t))
	require.Contains(t, status.stderr, "3 of 3 servers up; the cluster survives one failure")
	require.NotContains(t, oarlock(t, "snapshot", c.path).succeeds(t), "server 3")
	oarlock(t, "backup", c.path, file, "--server", "3").fails(t, exitFailed, "is a witness")
	oarlock(t, "leader", "transfer", c.path, "3").fails(t, exitFailed, "is a witness")
	oarlock(t, "backup", c.path, file).succeeds(t)
	c.write(cl, ackedWrites{}, "early", 1, 1)
	c.runConfirmed("rollback", c.path, file).succeeds(t)

	c.nodes[c.followers()[0]].kill()
	c.write(cl, written, "late", 4, 10)
	c.nodes[1].kill()
	c.nodes[2].kill()
	eventually(t, "the verdict", func() error {
		if status = oarlock(t, "status", c.path); !strings.Contains(status.stderr, "1 of 3 servers up; the cluster is stopped") {
			return errors.New(status.stderr)
		}
		return nil
	})
	status.fails(t, exitFailed, "only witnesses")
	c.nodes[3].kill()
	require.Contains(t, oarlock(t, "recover", c.dataDir(1), c.dataDir(2)).stderr, "warning: the directories of the servers [3] are missing")
	require.NotContains(t, oarlock(t, "recover", c.dataDir(1), c.dataDir(2), c.dataDir(3)).stderr, "are missing")
	c.runConfirmed("recover", c.dataDir(3), "--to", file, "--force").succeeds(t)
	restored := newTestCluster(t, 1)
	oarlock(t, "init", restored.path, "--from-backup", file).succeeds(t)
	restored.start(1)
	restored.requireKept(restored.connect(), written)
}

func TestNamedWitnessFetchesASnapshotAndRecoverPrefersTheNewerOne(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := witnessedCluster(t, 3, slowElections)
	c.write(c.connect(), ackedWrites{}, "key", 4, 10)
	follower := c.followers()[0]
	require.Contains(t, oarlock(t, "snapshot", c.path, "3").succeeds(t), "server 3: the newest snapshot includes entry")
	testcluster.Wait(t, "the logs are equal", func() bool { return c.mustGroup(follower).Next == c.mustGroup(3).Next })
	c.nodes[follower].kill()
	c.nodes[3-follower].kill()
	eventually(t, "the refusal", func() error {
		if got := oarlock(t, "snapshot", c.path, "3"); !strings.Contains(got.stderr, "has no leader") {
			return errors.New(got.stderr)
		}
		return nil
	})
	c.nodes[3].kill()
	file := filepath.Join(t.TempDir(), "backup")
	c.runConfirmed("recover", c.dataDir(follower), c.dataDir(3), "--to", file).succeeds(t)
	require.Contains(t, oarlock(t, "backup", "--info", file).succeeds(t), "server 3")
}

func TestMemberAddTakesAWitnessOnlyWithoutShards(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	joinAsWitness := func(id raft.ServerID) {
		oarlock(t, "join", c.path, formatID(id), "--address", unusedAddress(t)).succeeds(t)
		c.startWitness(id).awaitLog("data in")
	}
	joinAsWitness(4)
	oarlock(t, "member", "add", c.path, "4").succeeds(t)
	oarlock(t, "member", "remove", c.path, "1", "2", "3", "--force").fails(t, exitFailed, "run the application")
	oarlock(t, "member", "remove", c.path, "4").succeeds(t)

	c.createKeyValueShards("users", 1)
	joinAsWitness(5)
	oarlock(t, "member", "add", c.path, "5", "--learner").fails(t, exitFailed, "server 5 is a witness, but the cluster has several groups or shards")
}

func TestWitnessOfAListCannotHaveTheLowestID(t *testing.T) {
	t.Parallel()
	c := newListCluster(t, "shop", 1)
	oarlock(t, c.args(1, "--witness")...).fails(t, exitServerConfig, "give the witness a higher id")
	require.NoDirExists(t, c.data(1))
}

// witnessAnswer returns the answer of a witness with the id 3 in a group of three voters.
func witnessAnswer(leader raft.ServerID) inspect.Answer {
	g := client.GroupStatus{Group: raft.DefaultGroup, Born: true, Leader: leader}
	g.Witness, g.Membership.Membership.Voters = true, []raft.Member{{ID: 1}, {ID: 2}, {ID: 3}}
	if leader == 3 {
		g.Role = raft.RoleLeader.String()
	}
	return inspect.Answer{ID: 3, Status: client.Status{Server: 3, Groups: []client.GroupStatus{g}}}
}

func TestLoneWitnessMeansStoppedOnlyIfTheOthersAreKnownToBeDown(t *testing.T) {
	level := func(leader raft.ServerID, err error) health.Level {
		return inspect.Judge([]inspect.Answer{{ID: 1, Err: err}, {ID: 2, Err: err}, witnessAnswer(leader)}, nil, time.Second).Level
	}
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	require.Equal(t, health.LevelDown, level(0, refused))
	require.Equal(t, health.LevelUnknown, level(0, context.DeadlineExceeded))
	require.Equal(t, health.LevelUnknown, level(1, refused), "only this command cannot reach the leader")
}

func TestStatusFailsWhileTheWitnessLeads(t *testing.T) {
	failure := func(leader raft.ServerID) error {
		full := inspect.Answer{ID: 1, Status: client.Status{Groups: []client.GroupStatus{{Group: raft.DefaultGroup, Leader: leader}}}}
		answers := []inspect.Answer{full, witnessAnswer(leader)}
		return inspect.Cluster{Config: config.Default()}.Failure(inspect.Observation{Listed: answers, All: answers}, 0)
	}
	require.NoError(t, failure(1))
	require.ErrorContains(t, failure(3), "leads until another server has its log")
}

func TestWitnessDoesNotVouchForTheKeyValueStore(t *testing.T) {
	_, known := confirmedApplication(witnessAnswer(1).Status)
	require.False(t, known)
}
