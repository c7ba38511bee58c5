package server_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// sessionProposal returns a proposal in a session.
func sessionProposal(session, sequence, floor uint64, command string) server.Proposal {
	return server.Proposal{Group: group, Session: session, Sequence: sequence, Floor: floor, Command: []byte(command)}
}

func withGroupLimits(l raft.GroupLimits) func(*cluster) {
	return func(c *cluster) { c.options = func(o *server.Options) { o.Group.Limits = l } }
}

func withBatchLedgers(c *cluster) {
	c.machine = func(*member) statemachine.StateMachine { return new(batchLedger) }
}

func withDurableLedgers(c *cluster) {
	c.machine = func(m *member) statemachine.StateMachine { return &durableLedger{disk: &m.disk} }
}

// forEachMachineKind runs a test with a plain, a batching and a durable state machine.
func forEachMachineKind(t *testing.T, scenario func(t *testing.T, kind func(*cluster))) {
	for name, kind := range map[string]func(*cluster){"plain": func(*cluster) {}, "batches": withBatchLedgers, "durable": withDurableLedgers} {
		t.Run(name, func(t *testing.T) { inBubble(t, func(t *testing.T) { scenario(t, kind) }) })
	}
}

func TestRetryInASessionIsExecutedOnceAndGetsTheSameResult(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind).start()
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		first, err := s.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "a"))
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 2, 1, "b"))
		require.NoError(t, err)
		again, err := s.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "a"))
		require.NoError(t, err)
		require.Equal(t, first, again)
		c.leader().crash(0) // the next leader has the same session table
		again, err = c.leader().server.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "a"))
		require.NoError(t, err)
		require.Equal(t, first, again)
		require.Equal(t, []string{"a", "b"}, ledgerOf(c.leader().machine).commands())
	})
}

func TestConcurrentRetriesAreExecutedOnce(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		answers := make(chan string, 300)
		for k := range 300 { // the attempts arrive together and form one batch
			s.Submit(server.Proposal{
				Group: group, Kind: raft.KindCommand, Session: id, Sequence: uint64(1 + k%100), Floor: 1, Command: fmt.Append(nil, k%100),
			}, completion(func(result []byte, err error) { answers <- fmt.Sprint(string(result), " ", err) }))
		}
		seen := make(map[string]int)
		for range 300 {
			seen[<-answers]++
		}
		require.Len(t, seen, 100)
		for answer, n := range seen {
			require.Equal(t, 3, n, answer)
		}
		require.Len(t, ledgerOf(c.members[0].machine).commands(), 100)
	})
}

func TestSequenceBelowTheFloorIsRefusedEvenIfNeverSeen(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind).start()
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 5, 5, "a"))
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 4, 1, "late"))
		require.ErrorIs(t, err, server.ErrSequence)
		require.NotErrorIs(t, err, server.ErrUnknown)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 5+256, 5, "early"))
		require.ErrorIs(t, err, server.ErrSequence)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 4+256, 5, "just in"))
		require.NoError(t, err)
		require.Equal(t, []string{"a", "just in"}, ledgerOf(c.members[0].machine).commands())
	})
}

func TestSessionExpiresByClusterTimeAlone(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 3, kind, withGroupLimits(raft.GroupLimits{SessionExpiryNanos: int64(6 * time.Second)})).start()
		s := c.leader().server
		kept, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		unused, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		for k := range 3 {
			time.Sleep(4 * time.Second)
			_, err = s.ProposeIn(t.Context(), sessionProposal(kept, uint64(k+1), 1, "used"))
			require.NoError(t, err)
		}
		_, err = s.ProposeIn(t.Context(), sessionProposal(unused, 1, 1, "late"))
		require.ErrorIs(t, err, server.ErrSessionExpired)
		st, _ := s.GroupStatus(group)
		require.EqualValues(t, 1, st.Sessions)
		time.Sleep(12 * time.Second) // without commands, a clock entry expires the session
		st, _ = s.GroupStatus(group)
		require.EqualValues(t, 0, st.Sessions)
	})
}

func TestLeastRecentlyUsedSessionIsEvicted(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind, withGroupLimits(raft.GroupLimits{SessionsMax: 2})).start()
		s := c.leader().server
		a, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		b, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(a, 1, 1, "a"))
		require.NoError(t, err)
		_, err = s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(b, 1, 1, "b"))
		require.ErrorIs(t, err, server.ErrSessionExpired)
		_, err = s.ProposeIn(t.Context(), sessionProposal(a, 2, 1, "a"))
		require.NoError(t, err)
	})
}

func TestClosedSessionRefusesCommands(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		require.NoError(t, s.CloseSession(t.Context(), group, id))
		require.NoError(t, s.CloseSession(t.Context(), group, id))
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "a"))
		require.ErrorIs(t, err, server.ErrSessionExpired)
	})
}

func TestOversizedResultFailsOnEveryRetry(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind, withGroupLimits(raft.GroupLimits{ResultBytesMax: 100})).start()
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		for range 2 {
			_, err = s.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "large 101"))
			require.ErrorIs(t, err, server.ErrResultTooLarge)
		}
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 2, 1, "large 100"))
		require.NoError(t, err)
		require.Equal(t, []string{"large 101", "large 100"}, ledgerOf(c.members[0].machine).commands())
	})
}

func TestFullResultCacheRefusesCommandsUntilTheFloorRises(t *testing.T) {
	forEachMachineKind(t, func(t *testing.T, kind func(*cluster)) {
		c := newCluster(t, 1, kind, withGroupLimits(raft.GroupLimits{SessionResultBytes: 1000})).start()
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		propose := func(sequence, floor uint64, command string) error {
			_, err := s.ProposeIn(t.Context(), sessionProposal(id, sequence, floor, command))
			return err
		}
		require.NoError(t, propose(2, 1, "large 1000"))
		require.ErrorIs(t, propose(3, 1, "no"), server.ErrBusy)
		require.NoError(t, propose(2, 1, "large 1000"), "a retry")
		require.NoError(t, propose(1, 1, "lowest"))
		require.ErrorIs(t, propose(3, 2, "no"), server.ErrBusy)
		require.NoError(t, propose(4, 3, "yes"), "its own floor releases the results")
		require.Equal(t, []string{"large 1000", "lowest", "yes"}, ledgerOf(c.members[0].machine).commands())
	})
}

func TestFullResultCacheSkipsCommandsBelowLevel4(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.options = func(o *server.Options) { o.Group.Limits.SessionResultBytes, o.Group.InternalKeepsLevel = 1000, true }
		s := c.start().leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "large 1000"))
		require.NoError(t, err)
		_, err = s.ProposeIn(t.Context(), sessionProposal(id, 2, 1, "no"))
		require.ErrorIs(t, err, server.ErrSequence)
	})
}

// completion adapts a function to the Completion interface.
type completion func([]byte, error)

// Complete implements server.Completion.
func (f completion) Complete(result []byte, err error) { f(result, err) }
