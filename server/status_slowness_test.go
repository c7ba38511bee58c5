package server_test

import (
	"bytes"
	"log/slog"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
)

// writeSlowly commits a few commands, and checks that the leader stays.
func (c *cluster) writeSlowly() *member {
	time.Sleep(20 * time.Second)
	at := slices.IndexFunc(c.members, func(m *member) bool { return m.status().Role == raft.RoleLeader })
	require.GreaterOrEqual(c.t, at, 0, "no leader")
	leader := c.members[at]
	term := leader.status().Term
	for range 5 {
		_, err := leader.server.Propose(c.t.Context(), group, []byte("slow"))
		require.NoError(c.t, err)
	}
	time.Sleep(10 * time.Second)
	require.Equal(c.t, term, leader.status().Term)
	return leader
}

func TestSlowDisksElectALeaderAndGetANote(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Log = slowLog{o.Log, 700 * time.Millisecond} }
		}).start()
		leader := c.writeSlowly()
		require.Equal(t, 8*700*time.Millisecond, leader.status().RaisedTimeout.Round(time.Millisecond))
		st := leader.server.Status()
		require.Empty(t, st.Troubles)
		require.Equal(t, []string{"the disk is slow: a sync of the log takes 700ms, and each write waits for one; use a faster disk, or " +
			"set timing.election_timeout_min to 4s and timing.election_timeout_max to 8s on all servers"}, st.Notes)
	})
}

func TestDistantServersElectALeaderAndGetANoteWhileThatLasts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: 350 * time.Millisecond, DelayMax: 350 * time.Millisecond}))
		leader := c.start().writeSlowly()
		st := leader.server.Status()
		require.Empty(t, st.Troubles)
		require.Len(t, st.Notes, 1)
		require.Regexp(t, `a round trip takes 700ms to server \d and 700ms to server \d, .* timing.election_timeout_min to 2s`, st.Notes[0])

		require.NoError(t, c.net.SetFaults(memnet.Faults{}))
		time.Sleep(5 * time.Second)
		require.Empty(t, leader.server.Status().Notes)
		require.Zero(t, leader.status().RaisedTimeout)
	})
}

// fullLinks reports a narrow link from server 2, and a wide one from server 3.
type fullLinks struct{ transport.Transport }

func (fullLinks) Status() transport.Status {
	return transport.Status{Peers: []transport.PeerStatus{{ID: 2, FullRate: 250_000}, {ID: 3, FullRate: 100 << 20}}}
}

func TestNarrowLinkThatIsFullGetsANote(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.options = func(o *server.Options) { o.Transport = fullLinks{o.Transport} }
		}).start()
		notes := c.leader().server.Status().Notes
		require.Len(t, notes, 1)
		require.Contains(t, notes[0], "the link from server 2 is full at 2.0 Mbit/s, so 1 MB takes 4s")
	})
}

func TestLeaderSaysWhyAPriorityHasNoEffectAndWhyItGivesWay(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var log bytes.Buffer
		handler := slog.NewTextHandler(&log, nil)
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) {
				o.Logger = slog.New(handler)
				if o.Log == c.members[0].log {
					o.Group.Priority = 10
				}
			}
		})
		setDelay := func(d time.Duration) {
			for _, m := range c.members[1:] {
				require.NoError(t, c.net.SetFaultsBetween(1, m.id, memnet.Faults{DelayMin: d, DelayMax: d}))
			}
		}
		setDelay(400 * time.Millisecond)
		leader := c.start().writeSlowly()
		require.NotSame(t, c.members[0], leader)
		st := leader.server.Status()
		require.Empty(t, st.Troubles)
		require.Len(t, st.Notes, 1)
		require.Regexp(t, `the priority of server 1 has no effect, .* timing.election_timeout_min to 1s`, st.Notes[0])

		setDelay(0)
		require.Same(t, c.members[0], c.writeSlowly())
		require.Empty(t, leader.server.Status().Notes)
		for _, m := range c.members {
			m.stop()
		}
		require.Regexp(t, `msg="the leader gives way" .* reason="the successor has a higher priority"`, log.String())
		require.NotContains(t, log.String(), "reason=requested")
	})
}
