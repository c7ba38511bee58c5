package raft

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// startWithLeader starts a cluster, and returns its leader once all followers have seen a confirmed round.
func startWithLeader(t *testing.T, seed uint64, voters int, change func(*Config)) (*cluster, *host) {
	c := newCluster(t, seed)
	c.addHosts(voters, voters, change)
	c.startAll()
	c.runUntil(10*time.Second, "a leader", func() bool { return c.leader() != nil })
	c.runFor(time.Second)
	return c, c.leader()
}

// reportGone reports to each of the hosts that a server's process has ended.
func (c *cluster) reportGone(gone *host, to ...*host) {
	for _, h := range to {
		if h != gone && h.node != nil && c.now >= h.pausedUntil {
			c.logf("%d: server %d is gone", h.id, gone.id)
			h.node.PeerGone(c.now, gone.id, gone.disk.store)
			h.endTurn()
		}
	}
}

func TestFollowersThatKnowOfTheLeadersEndElectAnotherAtOnce(t *testing.T) {
	for seed := range uint64(20) {
		c, old := startWithLeader(t, seed, 3+int(seed%3), nil)
		term := old.node.hardState.Term
		old.crash(0)
		c.runFor(5 * time.Millisecond) // Its last messages arrive before the report.
		for _, h := range c.hosts {
			c.reportGone(old, h)
			c.runFor(time.Duration(c.rng.IntN(3)) * time.Millisecond)
		}
		c.runUntil(old.config.withDefaults().ElectionTimeoutMin/3, "a new leader", func() bool { return c.leader() != nil })
		require.Equal(t, term+1, c.leader().node.hardState.Term, "seed %d has split the vote", seed)
	}
}

func TestFalseReportToAMinorityCausesNoElection(t *testing.T) {
	c, leader := startWithLeader(t, 1, 3, nil)
	term, cut := leader.node.hardState.Term, c.hosts[leader.id%3]
	c.net.cutLinks[[2]ServerID{leader.id, cut.id}] = true
	c.runFor(5 * time.Millisecond)
	c.reportGone(leader, cut)
	require.Zero(t, cut.node.Status().Leader)
	c.runFor(5 * time.Second)
	require.Equal(t, RoleLeader, leader.node.role)
	require.Equal(t, term, leader.node.hardState.Term)
}

func TestReportOfAnotherStoreIsIgnored(t *testing.T) {
	c, leader := startWithLeader(t, 1, 3, nil)
	follower := c.hosts[leader.id%3]
	follower.node.PeerGone(c.now, leader.id, storeOf(leader.id, 2))
	require.Equal(t, leader.id, follower.node.Status().Leader)
}

func TestFalseReportEndsNoLease(t *testing.T) {
	c, old := startWithLeader(t, 1, 3, func(g *Config) { g.ClockDriftPPM = 1 })
	for _, h := range c.hosts {
		c.net.cutLinks[[2]ServerID{old.id, h.id}], c.net.cutLinks[[2]ServerID{h.id, old.id}] = true, true
	}
	c.runFor(5 * time.Millisecond)
	c.reportGone(old, c.hosts...)
	_, hasLease := old.node.Lease(c.now)
	require.True(t, hasLease)
	c.runUntil(time.Second, "a new leader", func() bool { return c.leader() != old && c.leader() != nil })
	_, hasLease = old.node.Lease(c.now)
	require.False(t, hasLease)
}
