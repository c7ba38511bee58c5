package slim

import (
	"errors"
	"net"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/secret"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
)

var testCluster = raft.ClusterID{1}

// startCluster starts three members, and returns a client of the cluster.
func startCluster(t *testing.T, cluster *testcluster.Cluster[*Server]) *client.Client {
	t.Helper()
	for _, m := range cluster.Members(3) {
		listener, err := net.Listen("tcp", m.Address)
		require.NoError(t, err)
		cluster.Add(m.ID)(Open(Options{Dir: cluster.Dir(m.ID), Listener: listener, Server: server.Options{
			Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: kv.New(), Founders: cluster.Members(3)},
		}}))
	}
	c, err := client.New(client.Options{Servers: cluster.RunningAddresses(), Cluster: testCluster})
	require.NoError(t, err)
	return c
}

func TestServersReplicateAndKeepDataAcrossRestarts(t *testing.T) {
	cluster, ctx := testcluster.New[*Server](t), testcluster.Context(t)
	for _, m := range cluster.Members(3) {
		require.NoError(t, Format(cluster.Dir(m.ID), testCluster, m.ID))
		require.ErrorIs(t, Format(cluster.Dir(m.ID), testCluster, m.ID), persistentlog.ErrFormatted)
	}
	for run, closeServer := range []func(*Server) error{(*Server).Close, (*Server).CloseNow, (*Server).Close} {
		c := startCluster(t, cluster)
		if run == 0 {
			_, err := c.Propose(ctx, kv.Put([]byte("oar"), []byte("lock")))
			require.NoError(t, err)
		}
		answer, err := c.Query(ctx, kv.Get([]byte("oar")))
		require.NoError(t, err)
		require.Contains(t, string(answer), "lock")
		require.NoError(t, c.Close())
		for _, s := range cluster.Nodes {
			require.NoError(t, closeServer(s))
			require.NoError(t, closeServer(s), "a second call must have no effect")
		}
	}
}

func TestRunFormsAClusterAndReplacesALostDisk(t *testing.T) {
	slowtest.Mark(t)
	cluster, ctx := testcluster.New[*Node](t), testcluster.Context(t)
	run := func(id raft.ServerID, replaceDisk bool) *Node {
		listener, err := net.Listen("tcp", cluster.Address(id))
		require.NoError(t, err)
		return cluster.Add(id)(Run(ctx, RunOptions{Cluster: testCluster, ID: id, ReplaceDisk: replaceDisk, Options: Options{
			Dir: cluster.Dir(id), Listener: listener, Server: server.Options{Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: kv.New()}},
		}}, cluster.Members(3)...))
	}
	for _, m := range cluster.Members(3) {
		run(m.ID, false)
	}
	_, err := cluster.Any().Client().Propose(ctx, kv.Put([]byte("oar"), []byte("lock")))
	require.NoError(t, err)
	for _, n := range cluster.Nodes {
		require.NoError(t, n.WaitReady(ctx))
	}
	cluster.Stop(2)
	require.NoError(t, os.RemoveAll(cluster.Dir(2)))
	require.ErrorIs(t, run(2, false).WaitReady(ctx), ErrMemberExists)
	cluster.Stop(2)
	replaced := run(2, true)
	require.NoError(t, replaced.WaitReady(ctx))
	answer, err := replaced.Server().Query(ctx, raft.DefaultGroup, kv.Get([]byte("oar")))
	require.NoError(t, err)
	require.Contains(t, string(answer), "lock")
}

func TestListedSpareBecomesALearner(t *testing.T) {
	cluster, ctx := testcluster.New[*Node](t), testcluster.Context(t)
	for _, m := range cluster.Members(2) {
		listener, err := net.Listen("tcp", m.Address)
		require.NoError(t, err)
		cluster.Add(m.ID)(Run(ctx, RunOptions{Cluster: testCluster, ID: m.ID, Spares: []raft.ServerID{2}, Options: Options{
			Dir: cluster.Dir(m.ID), Listener: listener, Server: server.Options{Group: server.GroupOptions{ID: raft.DefaultGroup, StateMachine: kv.New()}},
		}}, cluster.Members(2)...))
	}
	spare := cluster.Nodes[2]
	require.NoError(t, spare.WaitReady(ctx))
	require.Len(t, spare.Server().Status().Groups[0].Membership.Learners, 1)
	require.Equal(t, server.MarkSpare, spare.Server().Profiles(raft.DefaultGroup)[2].Mark)
}

func TestWitnessNeedsNoStateMachine(t *testing.T) {
	cluster, ctx := testcluster.New[*Node](t), testcluster.Context(t)
	for _, m := range cluster.Members(2) {
		listener, err := net.Listen("tcp", m.Address)
		require.NoError(t, err)
		o := server.Options{Group: server.GroupOptions{ID: raft.DefaultGroup}, Witness: m.ID == 2}
		if !o.Witness {
			o.Group.StateMachine = kv.New()
		}
		options := RunOptions{Cluster: testCluster, ID: m.ID, Options: Options{Dir: cluster.Dir(m.ID), Listener: listener, Server: o}}
		cluster.Add(m.ID)(Run(ctx, options, cluster.Members(2)...))
	}
	witness := cluster.Nodes[2]
	require.NoError(t, witness.WaitReady(ctx))
	_, err := witness.Client().Propose(ctx, kv.Put([]byte("oar"), []byte("lock")))
	require.NoError(t, err)
	require.True(t, witness.Server().Status().Groups[0].Witness)
}

func TestDirectoryWithoutAStoreIsRefusedAndTheListenerClosed(t *testing.T) {
	listener := testcluster.Listen(t)
	_, err := Open(Options{Dir: t.TempDir(), Listener: listener})
	require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
	require.ErrorIs(t, listener.Close(), net.ErrClosed)
	_, err = Open(Options{Dir: t.TempDir()})
	require.ErrorContains(t, err, "Options.Listener")
}

// A small set of dependencies is the purpose of this package.
func TestSlimLinksNeitherPebbleNorTheConfigParser(t *testing.T) {
	out, err := exec.Command("go", "list", "-deps", ".").CombinedOutput()
	require.NoError(t, err, "%s", out)
	for _, heavy := range []string{"github.com/cockroachdb/pebble/v2", "github.com/oarlock/oarlock/config", "github.com/pelletier/go-toml/v2"} {
		require.NotContains(t, strings.Split(string(out), "\n"), heavy)
	}
	require.Contains(t, strings.Split(string(out), "\n"), "github.com/oarlock/oarlock/persistentlog/seglog")
}

func TestSecretProtectsServersOfBothKindsOfStart(t *testing.T) {
	slowtest.Mark(t)
	line, ctx := client.Secret(secret.New()), testcluster.Context(t)
	opened, run := testcluster.New[*Server](t), testcluster.New[*Node](t)
	options := func(dir, address string, founders []raft.Member) Options {
		listener, err := net.Listen("tcp", address)
		require.NoError(t, err)
		group := server.GroupOptions{ID: raft.DefaultGroup, StateMachine: kv.New(), Founders: founders}
		return Options{Dir: dir, Listener: listener, Secret: line, Server: server.Options{Group: group}}
	}
	for id := raft.ServerID(1); id <= 2; id++ {
		require.NoError(t, Format(opened.Dir(id), testCluster, id))
		opened.Add(id)(Open(options(opened.Dir(id), opened.Address(id), opened.Members(2))))
		run.Add(id)(Run(ctx, RunOptions{Cluster: testCluster, ID: id, Options: options(run.Dir(id), run.Address(id), nil)}, run.Members(2)...))
	}
	for _, addresses := range [][]string{opened.RunningAddresses(), run.RunningAddresses()} {
		c, err := client.New(client.Options{Servers: addresses, Secret: line})
		require.NoError(t, err)
		_, err = c.Propose(ctx, kv.Put([]byte("oar"), []byte("lock")))
		require.NoError(t, errors.Join(err, c.Close()))
	}
}
