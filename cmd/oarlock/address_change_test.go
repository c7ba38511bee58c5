package main

import (
	"context"
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// changeAddresses gives servers new ports in the configuration file, as if they had moved to another network.
func (c *testCluster) changeAddresses(ids ...raft.ServerID) {
	c.t.Helper()
	content, err := os.ReadFile(c.path)
	require.NoError(c.t, err)
	text, first := string(content), testPorts(c.t, len(ids))
	for k, id := range ids {
		text = strings.ReplaceAll(text, c.member(id).Address, fmt.Sprintf("127.0.0.1:%d", first+k))
	}
	require.NoError(c.t, os.WriteFile(c.path, []byte(text), 0o600))
	c.reloadConfig()
}

// The membership in the log still has the old addresses. Only the configuration file of servers and clients has the new
// ones.
func TestServersThatHaveAllMovedFindEachOther(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	p := ackedWrites{}
	c.write(c.connect(), p, "before", 3, 10)
	for round := range 2 {
		for _, m := range c.conf.Members {
			c.nodes[m.ID].kill()
		}
		c.changeAddresses(1, 2, 3)
		for _, m := range c.conf.Members {
			c.start(m.ID)
		}
		c.leader()
		c.write(c.connect(), p, fmt.Sprint("after ", round), 3, 10)
		c.requireKept(c.connect(), p)

		// A client that knows any one server finds the others.
		for _, m := range c.conf.Members {
			cl := c.connect(func(o *client.Options) { o.Addresses, o.Servers = nil, []string{m.Address} })
			ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
			_, err := cl.Propose(ctx, kv.Put([]byte("through"), []byte(m.Address)))
			cancel()
			require.NoError(t, err)
		}
	}
	for _, m := range c.conf.Members { // record the new addresses in the membership
		oarlock(t, "member", "address", c.path, formatID(m.ID), m.Address).succeeds(t)
	}
	require.Equal(t, addressesOf(c.conf), c.addressesInTheLog())
}

// Each new address is recorded in the membership before the next server moves. A client with the original configuration
// keeps writing throughout.
func TestClientFollowsServersThatMoveOneAfterTheOther(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	cl, p := c.connect(), ackedWrites{}
	for _, id := range []raft.ServerID{1, 2, 3} {
		c.nodes[id].kill()
		c.changeAddresses(id)
		c.start(id)
		c.awaitAnswer(id)
		oarlock(t, "member", "address", c.path, formatID(id), c.member(id).Address).succeeds(t)
		for n := range 20 {
			c.write(cl, p, fmt.Sprint(id, "/", n), 1, 10)
			clock.Sleep(t.Context(), 100*time.Millisecond)
		}
	}
	c.requireKept(cl, p)
}

// The moved server tells its peers its new address when it connects, and the peers pass that address on to clients.
func TestClientsReachALeaderAtAnUnrecordedAddress(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	c := startedCluster(t, 3)
	old, p := c.conf.Clone(), ackedWrites{}
	c.nodes[1].kill()
	c.changeAddresses(1)
	c.start(1)
	c.awaitAnswer(1)
	c.makeLeader(1)
	c.write(c.connect(func(o *client.Options) { o.Addresses = old.ClientAddresses() }), p, "there", 3, 10)
}

func addressesOf(conf *config.Config) map[raft.ServerID]string {
	all := make(map[raft.ServerID]string)
	for _, m := range conf.Members {
		all[m.ID] = m.Address
	}
	return all
}

func (c *testCluster) addressesInTheLog() map[raft.ServerID]string {
	ctx, cancel := context.WithTimeout(c.t.Context(), testTimeout)
	defer cancel()
	at, err := c.connect().Members(ctx)
	require.NoError(c.t, err)
	all := make(map[raft.ServerID]string)
	for _, m := range at.Membership.Voters {
		all[m.ID] = m.Address
	}
	return all
}
