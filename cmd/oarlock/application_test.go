package main

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// shopMachine is another application that happens to understand the key-value commands.
type shopMachine struct{ *kv.Machine }

func (shopMachine) Application() (name, version string) { return "shop", "3" }

func TestCommandsRespectAnotherApplication(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	oarlock(t, "init", c.path).succeeds(t)
	s, err := c.conf.OpenServer(1, shopMachine{kv.New()}, nil)
	require.NoError(t, err)
	oarlock(t, "kv", "-c", c.path, "--any-application", "put", "a", "1").succeeds(t)
	oarlock(t, "kv", "-c", c.path, "put", "a", "2").fails(t, exitUsage, `the application "shop"`, "--any-application")
	eventually(t, "the name is recorded", func() error {
		if localApplication(c.path) == nil {
			return os.ErrNotExist
		}
		return nil
	})
	require.NoError(t, s.Close())
	oarlock(t, "node", c.path, "1").fails(t, exitServerConfig, `the application "shop"`, "oarlock kv")
	require.NotContains(t, startAdvice("the server", c.path, 1), "oarlock node")

	file := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "recover", c.dataDir(1), "--to", file, "--json").fails(t, exitUsage, "add --confirm")
	recovery := c.runConfirmed("recover", c.dataDir(1), "--to", file, "--json")
	require.Contains(t, decoded[object](t, recovery), "backup")
	require.Contains(t, recovery.stderr, "must never start again")
	require.Contains(t, oarlock(t, "backup", "--check", file).succeeds(t), "shop, version 3")
	restored := newTestCluster(t, 1)
	oarlock(t, "init", restored.path, "--member", "1", "--from-backup", file).succeeds(t)
	oarlock(t, "node", restored.path, "1").fails(t, exitServerConfig, `a backup of the application "shop"`)
	require.Equal(t, "shop", describeApplication("shop", ""))
}

// futureMachine is a key-value store that has dropped all of today's versions.
type futureMachine struct{ *kv.Machine }

func (futureMachine) Versions() (lowest, highest uint64)       { return 90, 91 }
func (futureMachine) SetVersion(uint64)                        {}
func (futureMachine) Migrate(uint64, statemachine.Entry) error { return nil }

func TestMemberAddRefusesAnotherApplicationOrVersion(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.write(c.connect(), ackedWrites{}, "before", 1, 10)
	oarlock(t, "join", c.path, "2", "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))).succeeds(t)
	c.reloadConfig()
	for cause, machine := range map[string]statemachine.StateMachine{
		`server 2 runs the application "shop", but the cluster runs the built-in key-value store`: shopMachine{kv.New()},
		"the program of server 2 implements versions 90 to 91, but the active version is":         futureMachine{kv.New()},
	} {
		s, err := c.conf.OpenServer(2, machine, nil)
		require.NoError(t, err)
		for _, flags := range [][]string{nil, {"--learner"}, {"--learner", "--store", s.Status().Identity.Store.String()}} {
			oarlock(t, append([]string{"member", "add", c.path, "2"}, flags...)...).fails(t, exitFailed, cause, "nothing was changed")
		}
		require.NoError(t, s.Close())
		require.Equal(t, voters(1), c.roles())
	}
	c.start(2)
	c.awaitAnswer(2)
	oarlock(t, "member", "add", c.path, "2", "--learner").succeeds(t)
}

func TestMemberAddChecksTheProgramOfEachServer(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	c.write(c.connect(), ackedWrites{}, "before", 1, 10)
	for _, id := range []string{"2", "3"} {
		oarlock(t, "join", c.path, id, "--address", fmt.Sprintf("127.0.0.1:%d", testPorts(t, 1))).succeeds(t)
	}
	c.reloadConfig()
	c.start(2)
	c.awaitAnswer(2)
	s, err := c.conf.OpenServer(3, futureMachine{kv.New()}, nil)
	require.NoError(t, err)
	oarlock(t, "member", "add", c.path, "2", "3", "--learner").fails(t, exitFailed, "the program of server 3 implements versions 90 to 91")
	require.NoError(t, s.Close())
	require.Equal(t, voters(1), c.roles())
}

func TestMemberAddAndRecoverRefuseAnotherHistory(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 1)
	other := newTestCluster(t, 1, func(conf *config.Config) { conf.Cluster, conf.Members[0].ID = c.conf.Cluster, 2 })
	oarlock(t, "init", other.path).succeeds(t)
	other.start(2)
	for id, cluster := range map[raft.ServerID]*testCluster{1: c, 2: other} {
		require.Equal(t, id, cluster.leader())
	}
	oarlock(t, "member", "add", c.path, "2@"+other.member(2).Address, "--learner").
		fails(t, exitFailed, "server 2 has a different history than server 1")
	require.Zero(t, c.nodes[1].terminate())
	require.Zero(t, other.nodes[2].terminate())

	file := filepath.Join(t.TempDir(), "backup")
	oarlock(t, "recover", c.dataDir(1), other.dataDir(2), "--to", file, "--confirm", c.conf.Cluster.String()).
		fails(t, exitFailed, "have different histories", "nothing was written")
	require.NoFileExists(t, file)
	oarlock(t, "recover", other.dataDir(2), "--to", file, "--confirm", c.conf.Cluster.String()).succeeds(t)
}

// editedMachine is a key-value store whose builds all reach different states, in the same version.
type editedMachine struct {
	futureMachine
	build uint64
}

func (m editedMachine) Build() uint64     { return m.build }
func (m editedMachine) StateHash() uint64 { return m.build }

func TestMemberWaitFailsWhileAProgramExecutesOldEntriesDifferently(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := newTestCluster(t, 1)
	oarlock(t, "init", c.path).succeeds(t)
	for _, build := range []uint64{1, 2, 1} {
		s, err := c.conf.OpenServer(1, editedMachine{futureMachine{kv.New()}, build}, nil)
		require.NoError(t, err)
		if wait := oarlock(t, "member", "wait", c.path); build == 2 {
			wait.fails(t, exitFailed, "do not restart another server", "executes entries 1 to", "start the previous program")
		} else {
			wait.succeeds(t)
			oarlock(t, "verify", c.path).succeeds(t)
		}
		require.NoError(t, s.Close())
	}
}
