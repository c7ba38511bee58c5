package main

import (
	"context"
	"fmt"
	"log/slog"
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"

	library "github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// 0.2.0 reports neither a history nor an active version.
func TestJoinChecksAClusterOfARelease(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	old := releasedBinary(t, release020)
	c := releasedCluster(t, old, 1)
	c.startWith(1, exec.Command(old, "node", c.path, "1"))
	c.leader()
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	options := func(id raft.ServerID, machine library.StateMachine) library.Options {
		return library.Options{
			Cluster: c.conf.Cluster.String(), ID: id, Dir: t.TempDir(), Address: fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1)),
			Machine: machine, Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"log.memtable_bytes": "1 MiB"},
		}
	}

	separate := options(2, kv.New())
	n, err := library.Create(separate)
	require.NoError(t, err)
	require.NoError(t, n.WaitReady(ctx))
	require.NoError(t, n.Close())
	separate.Machine = kv.New()
	_, err = library.Join(ctx, separate, c.member(1).Address)
	require.ErrorContains(t, err, "no member in common")

	_, err = library.Join(ctx, options(3, futureMachine{kv.New()}), c.member(1).Address)
	require.ErrorContains(t, err, "implements versions 90 to 91, but the active version is 1")

	n, err = library.Join(ctx, options(4, kv.New()), c.member(1).Address)
	require.NoError(t, err)
	require.NoError(t, n.Close())
}

func TestMemberAddRefusesAReleaseAsLearnerOfAFinalizedGroup(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	old := releasedBinary(t, release020)
	c.write(c.connect(), ackedWrites{}, "before", 1, 10)
	oarlock(t, "join", c.path, "2", "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))).succeeds(t)
	c.reloadConfig()
	c.startWith(2, exec.Command(old, "node", c.path, "2"))
	c.awaitAnswer(2)
	oarlock(t, "member", "add", c.path, "2", "--learner").fails(t, exitFailed, "0.2.0 or earlier, but the group is finalized")
	require.Equal(t, voters(1), c.roles())
}
