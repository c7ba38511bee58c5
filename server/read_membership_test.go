package server_test

import (
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// In a transfer, followers vote for the successor despite the promises on which the lease rests. So the lease must end
// first.
func TestLeaseEndsBeforeALeadershipTransfer(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.ClockDriftPPM = 1000 }
		}).start()
		c.propose("a")
		time.Sleep(time.Second)
		old := c.leader()
		lease := server.Consistency{Level: server.Lease}
		_, err := old.query(lease)
		require.NoError(t, err)
		require.EqualValues(t, 1, old.status().Reads.Leased)

		var written sync.Mutex
		answered := "a"
		var wg sync.WaitGroup
		wg.Go(func() {
			for range 500 {
				written.Lock()
				want := answered
				written.Unlock()
				if got, err := old.query(lease); err == nil && !containsCommand(got, want) {
					t.Errorf("by lease, after %q was answered elsewhere: %q", want, got)
				}
				time.Sleep(time.Millisecond)
			}
		})
		time.Sleep(20 * time.Millisecond)
		to := c.others(old)[0]
		require.NoError(t, old.server.TransferLeadership(t.Context(), group, to.id))
		for {
			if _, err := to.server.Propose(t.Context(), group, []byte("b")); err == nil {
				break
			}
			time.Sleep(time.Millisecond)
		}
		written.Lock()
		answered = "b"
		written.Unlock()
		wg.Wait()
		require.Positive(t, old.status().Reads.Leased)
		got, err := old.query(lease)
		require.NoError(t, err)
		require.Contains(t, got, "b")
	})
}

// containsCommand reports whether the result of a ledger query includes a command.
func containsCommand(answer, command string) bool {
	for line := range strings.Lines(answer) {
		if _, c, _ := strings.Cut(strings.TrimSpace(line), " "); c == command {
			return true
		}
	}
	return false
}

func TestRemovedServerServesOnlyStaleReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("a")
		c.awaitSameState()
		gone := c.others(c.leader())[0]
		c.mustChange(removeMember(gone))
		c.propose("b")
		time.Sleep(10 * time.Second)
		for _, bad := range []server.Consistency{{}, {Level: server.Lease}, {Level: server.Bounded, MaxAge: time.Second}} {
			_, err := gone.query(bad)
			requireReadRefused(t, err)
		}
		got, err := gone.query(server.Consistency{Level: server.Stale})
		require.NoError(t, err)
		require.Contains(t, got, "a")
	})
}

// A learner has no vote, but serves linearizable reads like any other member.
func TestLearnerServesLinearizableReads(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3).start()
		c.propose("a")
		learner := c.others(c.leader())[0]
		c.mustChange(raft.Change{Kind: raft.ChangeDemote, Member: raft.Member{ID: learner.id}})
		for _, command := range []string{"b", "c", "d"} {
			c.propose(command)
			got, err := learner.query(server.Consistency{})
			require.NoError(t, err)
			require.True(t, containsCommand(got, command), "%q in %q", command, got)
		}
	})
}

// During the restore, no linearizable read may miss an acknowledged write.
func TestReadsDuringARestoreWaitOrAreRefused(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, withSnapshotLimits(10_000, 1), kind).start()
		c.propose("first")
		away := c.others(c.leader())[0]
		away.stop()
		for k := range 100 {
			c.propose(fmt.Sprintf("%d %01000d", k, 0))
			if k%30 == 29 {
				time.Sleep(time.Second) // virtual time stands still during file I/O, so let the snapshots finish
			}
		}
		c.propose("last")
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMax: 20 * time.Millisecond}))
		away.start()
		for {
			got, err := away.query(server.Consistency{})
			if err == nil {
				require.True(t, containsCommand(got, "last"))
				require.Len(t, strings.Split(got, "\n"), 102)
				break
			}
			requireReadRefused(t, err)
			if got, err := away.query(server.Consistency{Level: server.Stale}); err == nil {
				require.True(t, containsCommand(got, "first"), "what it had, or all")
			}
		}
		require.Greater(t, away.status().First, raft.Index(10), "it was a snapshot")
	})
}
