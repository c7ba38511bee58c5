package main

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
)

// counterCluster runs testdata/counter on three servers, with one shard. It is held at oldLevel.
type counterCluster struct {
	*typedCluster
	groups []raft.GroupID // group 1 and the shard
	total  int            // what each of their counters must be
}

func startCounters(t *testing.T, release, program string) *counterCluster {
	c := &counterCluster{typedCluster: &typedCluster{
		testCluster: releasedCluster(t, releasedBinary(t, release), 3), running: map[raft.ServerID]string{},
	}}
	c.startHeldAtOldLevel(func(id raft.ServerID) { c.startAs(program, id) })
	c.toCluster = c.connect()
	_, err := c.toCluster.CreateShards(testcluster.Context(t), "counters", client.ShardOptions{Kind: "counter", Count: 1})
	require.NoError(t, err)
	c.groups = []raft.GroupID{raft.DefaultGroup, c.loadCatalog().Map("counters").Shards[0].Group}
	c.count()
	oarlock(t, "snapshot", c.path).succeeds(t) // No snapshot is due afterwards, so a kill leaves the next command to replay.
	c.count()
	return c
}

// count adds one to each counter, and waits until every replica has executed that.
func (c *counterCluster) count() {
	c.t.Helper()
	c.total++
	for _, group := range c.groups {
		_, index, err := c.toCluster.Group(group).ProposeIndexed(testcluster.Context(c.t), c.marshal(1))
		require.NoError(c.t, err)
		for _, m := range c.conf.Members {
			eventually(c.t, "the replica has executed the command", func() error {
				status, err := inspectCluster(c.conf).Ask(m.Address, group, testTimeout/4)
				for _, g := range status.Groups {
					if g.Group == group && uint64(g.Applied) >= index {
						return nil
					}
				}
				return fmt.Errorf("%+v: %w", status.Groups, err)
			})
		}
	}
}

// requireTotals checks the counters of every replica.
func (c *counterCluster) requireTotals() {
	c.t.Helper()
	for _, m := range c.conf.Members {
		server := c.connect(onlyServer(m))
		for _, group := range c.groups {
			eventually(c.t, fmt.Sprint("the counter is ", c.total), func() error {
				got, err := server.Group(group).QueryLocal(testcluster.Context(c.t), nil)
				if err == nil && string(got) != fmt.Sprint(c.total) {
					err = fmt.Errorf("server %d has %s in group %d", m.ID, got, group)
				}
				return err
			})
		}
	}
}

// The operator ignores every warning, and gives all servers a program that has the new oarlock and a faulty edit.
func TestFaultyEditKeepsTheLevelAndTheWayBackToTheLastRelease(t *testing.T) {
	slowtest.Mark(t)
	forLastRelease(t, func(t *testing.T, version string) {
		old, corrected := releasedModel(t, version, "counter", nil), buildModel(t, ".", "counter", "corrected", nil)
		inGroup := buildModel(t, ".", "counter", "faulty-group", map[string]string{"groupStep = 1": "groupStep = 2"})
		inShards := buildModel(t, ".", "counter", "faulty-shards", map[string]string{"shardStep = 1": "shardStep = 2"})
		// A server that already knows of a difference takes no snapshot when it stops, so its replay can differ too.
		const diverges = "(the replicas have not agreed|its state differs)"
		for _, s := range []struct {
			name, faulty string
			killed       bool
			reason       string
		}{
			{"group 1 replays differently", inGroup, true, "its state differs"},
			{"a shard replays differently", inShards, true, `in group \d+, its state differs`},
			{"group 1 diverges after clean stops", inGroup, false, diverges},
			{"a shard diverges after clean stops", inShards, false, `in group \d+, ` + diverges},
		} {
			t.Run(s.name, func(t *testing.T) {
				t.Parallel()
				c := startCounters(t, version, old)
				oarlock(t, "verify", c.path).succeeds(t)
				for _, m := range c.conf.Members {
					if s.killed {
						c.startAs(s.faulty, m.ID)
						continue
					}
					c.count()
					c.install(s.faulty, m.ID)
				}
				oarlock(t, "upgrade", "release", c.path).succeeds(t)
				c.awaitLevelBlocker(`server \d: ` + s.reason)
				c.requireLevel(oldLevel)

				for _, m := range c.conf.Members {
					c.install(old, m.ID)
				}
				c.count()
				c.requireTotals()

				for _, m := range c.conf.Members {
					c.install(corrected, m.ID)
				}
				c.awaitHighestLevel()
				c.count()
				c.requireTotals()
			})
		}
	})
}
