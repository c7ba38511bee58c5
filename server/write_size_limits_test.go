package server_test

import (
	"bytes"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// withSizeLimits sets the limits of commands and results, and the limits that depend on them.
func withSizeLimits(bytes int) func(*cluster) {
	return func(c *cluster) {
		c.blockBytesMax, c.frameBytesMax = bytes+1<<10, bytes+16<<10
		c.options = func(o *server.Options) {
			o.CommandBytesMax, o.BlockBytesMax, o.FrameBytesMax = bytes, c.blockBytesMax, c.frameBytesMax
			o.Group.Limits.ResultBytesMax = uint32(bytes)
		}
	}
}

// addLearner starts server 2 and adds it to the group.
func (c *cluster) addLearner() {
	c.join(2, raft.StoreID{2})
	_, err := c.leader().server.ChangeMembership(c.t.Context(), group, raft.MembershipChange{Changes: []raft.Change{
		{Kind: raft.ChangeAddLearner, Member: raft.Member{ID: 2, Store: raft.StoreID{2}, Address: memnet.Address(2)}},
	}})
	require.NoError(c.t, err)
}

func TestRaisedSizeLimitsReachBackupsRestoresAndRollbacks(t *testing.T) {
	slowtest.Mark(t)
	const size = 8<<20 + 100 // above the default limits of results, commands, blocks and frames
	inBubble(t, func(t *testing.T) {
		raised := withSizeLimits(size + 100)
		old := newCluster(t, 1, raised).start()
		source := old.leader()
		session, err := source.server.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = source.server.ProposeIn(t.Context(), sessionProposal(session, 1, 1, fmt.Sprint("large ", size)))
		require.NoError(t, err)
		old.propose(strings.Repeat("x", size))
		want, history := old.awaitSameState(), source.takeBackup(true)

		info, _ := openBackupState(t, history)
		var replayed, salvaged bytes.Buffer
		info, err = server.Replay(bytes.NewReader(history), info.Last, new(ledger), &replayed)
		require.NoError(t, err)
		require.NoError(t, source.server.TakeSnapshot(t.Context(), group)) // includes the session's large result
		_, err = server.Salvage(source.log, source.files, group, &salvaged)
		require.NoError(t, err)

		for _, taken := range [][]byte{history, salvaged.Bytes()} {
			c := restoreCluster(t, taken, 0, raised)
			c.addLearner()
			require.True(t, want == c.awaitSameState())
			require.Len(t, c.propose(fmt.Sprint("large ", size)), size)
		}
		old.propose("mistake")
		_, err = old.newClient().Rollback(t.Context(), info, &replayed, client.RollbackOptions{})
		require.NoError(t, err)
		require.True(t, want == old.awaitSameState())
	})
}

func TestEntryAboveThePeersLimitIsReportedAndSentInASnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		c.propose(strings.Repeat("x", 200<<10))
		want := c.awaitSameState()
		c.members[0].stop()
		withSizeLimits(64 << 10)(c)
		c.members[0].start()
		leader := c.leader().server
		events := leader.Events(1000)
		c.addLearner()
		require.True(t, want == c.awaitSameState())
		time.Sleep(time.Second)
		require.Empty(t, leader.Status().Troubles)
		events.Close()
		var problems []error
		for e := range events.Events() {
			problems = append(problems, e.Err)
		}
		require.ErrorContains(t, errors.Join(problems...), "exceeds sizes.block_bytes_max (66560)")
	})
}
