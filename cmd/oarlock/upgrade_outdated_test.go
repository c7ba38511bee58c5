package main

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/compat"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// An operator skips a release, server by server. At first the outdated servers have the majority, and then the current ones.
func TestOutdatedServerIsRefusedWithEitherAsTheLeader(t *testing.T) {
	slowtest.Mark(t)
	t.Parallel()
	all := compat.Releases()
	outdated, previous := releasedBinary(t, all[len(all)-2]), releasedBinary(t, all[len(all)-1])
	m := &mixedCluster{testCluster: releasedCluster(t, outdated, 3)}
	replace := func(id raft.ServerID, command string) {
		require.Zero(t, m.nodes[id].terminate(), "%s", m.nodes[id].log)
		m.startAs(id, command)
	}
	for id := raft.ServerID(1); id <= 3; id++ {
		m.startAs(id, outdated)
	}
	m.awaitFinalized()
	acked := ackedWrites{}
	m.write(m.connect(), acked, "before", 10, 10)

	replace(3, binary)
	m.requireNothingReaches(3, func() {
		m.awaitRefusal(3, 1)
		m.awaitRefusal(3, 2)
		m.write(m.connectTo(1, 2), acked, "outdated leader", 10, 10)
	})

	replace(2, binary)
	m.awaitRefusal(2, 1)
	m.write(m.connectTo(2, 3), acked, "first", 1, 10)
	eventually(t, "the outdated server does not lead", func() error { // A leader still appends entries.
		if m.mustGroup(1).Role == raft.RoleLeader.String() {
			return errors.New("it leads")
		}
		return nil
	})
	m.requireNothingReaches(1, func() { m.write(m.connectTo(2, 3), acked, "current leader", 10, 10) })

	replace(1, previous) // This also shows that the outdated server has kept running.
	m.awaitCaughtUp(1, m.leader())
	for id := raft.ServerID(2); id <= 3; id++ {
		eventually(t, "the problems end", func() error {
			status, err := m.status(id)
			if err == nil && len(status.Troubles) > 0 {
				err = fmt.Errorf("%q", status.Troubles)
			}
			return err
		})
	}
	m.requireKept(m.connect(), acked)
	oarlock(t, "verify", m.path).succeeds(t)
}

// connectTo returns a client that begins with the given servers.
func (c *testCluster) connectTo(ids ...raft.ServerID) *client.Client {
	return c.connect(func(o *client.Options) {
		o.Addresses = make(map[raft.ServerID]string)
		for _, id := range ids {
			o.Addresses[id] = c.member(id).Address
		}
	})
}

// awaitRefusal waits until the current server lists the refusal as a problem, and both servers have logged it.
func (c *testCluster) awaitRefusal(current, outdated raft.ServerID) {
	c.t.Helper()
	text := wire.RefuseRelease(current, outdated, "").Reason // 0.10.0 names no release in its handshake.
	eventually(c.t, "both servers show the refusal", func() error {
		if problems := c.mustStatus(current).Troubles; !slices.Contains(problems, text) {
			return fmt.Errorf("the problems are %q", problems)
		}
		for _, id := range []raft.ServerID{current, outdated} {
			if log := c.nodes[id].log.String(); !strings.Contains(log, text) {
				return fmt.Errorf("server %d has logged:\n%s", id, log)
			}
		}
		return nil
	})
}

func (c *testCluster) mustStatus(id raft.ServerID) client.Status {
	c.t.Helper()
	status, err := c.status(id)
	require.NoError(c.t, err)
	return status
}

// requireNothingReaches checks that a server gets neither a term nor an entry while the others work.
func (c *testCluster) requireNothingReaches(id raft.ServerID, work func()) {
	c.t.Helper()
	before := c.mustGroup(id)
	work()
	after := c.mustGroup(id)
	require.Equal(c.t, before.Term, after.Term)
	require.Equal(c.t, before.Next, after.Next)
}
