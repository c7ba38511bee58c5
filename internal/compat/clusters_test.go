package compat

import (
	"context"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// A storedCluster starts the servers of a configuration file that a release wrote. Their addresses lead to other ports.
type storedCluster struct {
	t         *testing.T
	ctx       context.Context
	file      string
	members   []config.Member
	listeners map[string]net.Listener
	// equip sets the state machines of one start.
	equip func(*oarlock.Options)
	nodes []*oarlock.Node
}

func startStoredCluster(t *testing.T, dir string, equip func(*oarlock.Options)) *storedCluster {
	c := &storedCluster{t: t, ctx: testcluster.Context(t), file: filepath.Join(dir, "cluster.toml"), equip: equip, listeners: map[string]net.Listener{}}
	conf, err := config.Load(c.file)
	require.NoError(t, err)
	c.members = conf.Members
	require.Len(t, c.members, 3)
	for _, m := range c.members {
		c.listeners[m.Address] = testcluster.Listen(t)
	}
	c.start()
	return c
}

func (c *storedCluster) start() {
	c.nodes = nil
	for _, m := range c.members {
		o, err := oarlock.Load(c.file, m.ID)
		require.NoError(c.t, err)
		o.Logger, o.Listener = slog.New(slog.DiscardHandler), c.listeners[m.Address]
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			listener, isMember := c.listeners[address]
			if !isMember {
				return nil, fmt.Errorf("the server at %s was removed", address)
			}
			return new(net.Dialer).DialContext(ctx, "tcp", listener.Addr().String())
		}
		c.equip(&o)
		n, err := oarlock.Start(o)
		require.NoError(c.t, err)
		c.t.Cleanup(func() { require.NoError(c.t, n.Close()) })
		c.nodes = append(c.nodes, n)
	}
	for _, n := range c.nodes {
		require.NoError(c.t, n.WaitReady(c.ctx))
	}
}

// riseAndRestart waits for the highest level, kills all servers, and starts them again.
func (c *storedCluster) riseAndRestart() {
	for _, n := range c.nodes {
		awaitHighestLevel(c.t, n)
	}
	for _, n := range c.nodes {
		kill(c.t, n)
	}
	c.start()
}

// pairsOf returns all keys and values in one server's replica of a group.
func pairsOf(t *testing.T, n *oarlock.Node, group raft.GroupID) map[string]string {
	var answer []byte
	testcluster.Retry(t, "a linearizable read of the server's own replica", func() (err error) {
		answer, err = n.Server().Query(testcluster.Context(t), group, kv.Scan(nil, nil, 100))
		return err
	})
	pairs, _, err := kv.DecodeScan(answer)
	require.NoError(t, err)
	all := map[string]string{}
	for _, p := range pairs {
		all[string(p.Key)] = string(p.Value)
	}
	return all
}

func (c *storedCluster) requirePairs(group raft.GroupID, want map[string]string) {
	for i, n := range c.nodes {
		require.Equal(c.t, want, pairsOf(c.t, n, group), "server %d", i+1)
	}
}

func withKeys(o *oarlock.Options) { o.Machine = kv.New() }

func TestWholeClusterOfAFirstReleaseOpensRisesAndRestarts(t *testing.T) {
	t.Parallel()
	for _, version := range []string{"0.1.0", "0.2.0"} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			dir, want := unpack[map[string]string](t, version, "cluster")
			c := startStoredCluster(t, dir, withKeys)
			c.requirePairs(1, want)
			c.riseAndRestart()
			c.requirePairs(1, want)
			_, err := c.nodes[2].Propose(c.ctx, kv.Append([]byte("rounds"), []byte("6,")))
			require.NoError(t, err)
			want["rounds"] += "6,"
			c.requirePairs(1, want)
		})
	}
}

// pairsOfRounds returns the state that the recorded cluster had after its first rounds.
func pairsOfRounds(final map[string]string, rounds int) map[string]string {
	pairs := maps.Clone(final)
	pairs["rounds"] = pairs["rounds"][:len("1,")*rounds]
	for later := rounds + 1; later <= 5; later++ {
		delete(pairs, fmt.Sprint("round-", later))
	}
	return pairs
}

func TestBackupsOfTheSecondReleaseAreRestoredAndRolledBackTo(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	for name, rounds := range map[string]int{"third.backup": 3, "history.backup": 4} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			old, final := unpack[map[string]string](t, "0.2.0", "cluster")
			want, dir := pairsOfRounds(final, rounds), t.TempDir()
			s := startBank(t, dir, kv.New(), func(o oarlock.Options) (*oarlock.Node, error) {
				o.Cluster = "restored"
				return oarlock.Restore(o, filepath.Join(old, name))
			})
			require.Equal(t, want, pairsOf(t, s.Node, 1))
			awaitHighestLevel(t, s.Node)
			kill(t, s.Node)
			require.Equal(t, want, pairsOf(t, startBank(t, dir, kv.New(), oarlock.Start).Node, 1))

			c := startStoredCluster(t, old, withKeys)
			c.riseAndRestart()
			require.NoError(t, c.nodes[0].Rollback(c.ctx, filepath.Join(old, name), oarlock.RollbackOptions{Scratch: t.TempDir()}))
			c.requirePairs(1, want)
		})
	}
}

func TestModelAndSecondGroupOfTheSecondReleaseOpenRiseAndRestart(t *testing.T) {
	t.Parallel()
	dir, lines := unpack[[]string](t, "0.2.0", "groups")
	c := startStoredCluster(t, dir, func(o *oarlock.Options) {
		o.Machine = diaryModel.New()
		o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
			return open(2, kv.New(), 1, 2, 3)
		}
	})
	requireStored := func() {
		for _, n := range c.nodes {
			var got []string
			require.NoError(t, diaryModel.Read(c.ctx, n, func(d *diary) { got = slices.Clone(d.Lines) }))
			require.Equal(t, lines, got)
		}
		c.requirePairs(2, map[string]string{"lines": "in a snapshot;in all logs;not on server 3;"})
	}
	requireStored()
	c.riseAndRestart()
	requireStored()
	got, err := diaryModel.Propose(c.ctx, c.nodes[2], "upgraded")
	require.NoError(t, err)
	require.Equal(t, append(lines, "upgraded"), got)
}
