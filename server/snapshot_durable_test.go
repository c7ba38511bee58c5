package server_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

// proposeInSession opens a session, executes commands in it, and returns their results.
func proposeInSession(t *testing.T, c *cluster, snapshot bool) (session uint64, results []string) {
	s := c.leader().server
	session, err := s.OpenSession(t.Context(), group)
	require.NoError(t, err)
	c.propose("outside of the session")
	for k := range 6 {
		if snapshot && k == 2 {
			require.NoError(t, s.TakeSnapshot(t.Context(), group))
		}
		result, err := s.ProposeIn(t.Context(), sessionProposal(session, uint64(k+1), 1, fmt.Sprint("command ", k)))
		require.NoError(t, err)
		results = append(results, string(result))
	}
	return session, results
}

func TestDurableMachineResumesWithoutExecutingACommandTwice(t *testing.T) {
	for _, snapshot := range []bool{false, true} {
		for lost := range 14 {
			t.Run(fmt.Sprintf("snapshot %t, transactions lost %d", snapshot, lost), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newCluster(t, 1, withDurableLedgers).start()
					m := c.members[0]
					id, results := proposeInSession(t, c, snapshot)
					before := c.awaitSameState()
					m.crash(0)
					m.disk.dropLatest(lost) // a crash can lose transactions that ApplyDurable had finished
					m.start()
					c.leader()
					require.Equal(t, before, c.awaitSameState())
					// The newest command is retried first, so that no other retry can be what restores its result.
					for k := len(results) - 1; k >= 0; k-- {
						got, err := c.leader().server.ProposeIn(t.Context(), sessionProposal(id, uint64(k+1), 1, "again"))
						require.NoError(t, err)
						require.Equal(t, results[k], string(got))
					}
					require.Equal(t, before, c.awaitSameState())
				})
			})
		}
	}
}

func TestDurableMachineStoresTheSessionFloor(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers).start()
		m := c.members[0]
		s := c.leader().server
		id, err := s.OpenSession(t.Context(), group)
		require.NoError(t, err)
		for sequence := range uint64(2) {
			_, err = s.ProposeIn(t.Context(), sessionProposal(id, sequence+1, sequence+1, fmt.Sprint("command ", sequence)))
			require.NoError(t, err)
		}
		before := c.awaitSameState()
		m.crash(0)
		m.start()
		// The second command's floor has released the first result, so only the stored floor prevents a second
		// execution.
		_, err = c.leader().server.ProposeIn(t.Context(), sessionProposal(id, 1, 1, "command 0"))
		require.ErrorIs(t, err, server.ErrSequence)
		require.Equal(t, before, c.awaitSameState())
	})
}

func TestDurableMachineRecoversFromAFailureInAnyTransaction(t *testing.T) {
	for _, after := range []bool{false, true} {
		for at := 1; at <= 8; at++ {
			t.Run(fmt.Sprintf("transaction %d, committed %t", at, after), func(t *testing.T) {
				inBubble(t, func(t *testing.T) {
					c := newCluster(t, 1, withDurableLedgers)
					m := c.members[0]
					m.disk.failAt, m.disk.failAfterCommit = at, after
					c.start()
					var session uint64
					var want []string
					for k := 0; len(want) < 6; {
						s := m.server
						var result []byte
						var err error
						if session == 0 {
							session, err = s.OpenSession(t.Context(), group)
						} else if result, err = s.ProposeIn(t.Context(), sessionProposal(session, uint64(k+1), 1, fmt.Sprint("command ", k))); err == nil {
							want, k = append(want, string(result)), k+1
						}
						if errors.Is(err, server.ErrUnknown) || errors.Is(err, server.ErrFenced) {
							<-s.Done()
							require.ErrorIs(t, s.Err(), errTransactionFailed)
							m.crash(0)
							m.start()
						} else if err != nil {
							time.Sleep(20 * time.Millisecond) // no leader yet
						}
					}
					require.Equal(t, []string{"1", "2", "3", "4", "5", "6"}, want, "each was executed once, and answered as if for the first time")
					require.Zero(t, m.disk.failAt, "the machine was to break on the way")
				})
			})
		}
	}
}

func TestDurableMachineAheadOfTheCommitIndexCanTakeASnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers).start()
		m := c.members[0]
		c.propose("a") // the commit index is stored only with the next save, and there is none
		m.crash(0)
		m.start()
		require.NoError(t, m.server.TakeSnapshot(t.Context(), group), "asked for before there is a leader")
		require.Equal(t, "2", c.propose("b"))
	})
}

func TestDurableMachineCatchesUpFromTheLogIfTheSnapshotIsDamaged(t *testing.T) {
	for _, lost := range []int{4, 100} { // the machine is behind the snapshot, or empty
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, withDurableLedgers).start()
			m := c.members[0]
			for k := range 5 {
				c.propose(fmt.Sprint(k))
			}
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			c.propose("behind the snapshot")
			want := c.awaitSameState()
			list, err := m.files.List(group)
			require.NoError(t, err)
			m.crash(0)
			damageSnapshot(t, m.dir, list[0].Index)
			m.disk.dropLatest(lost)
			m.start()
			c.leader()
			require.Equal(t, want, c.awaitSameState())
		})
	}
}

// ledgerWithoutRecords is a durable machine that never calls the changes callback.
type ledgerWithoutRecords struct{ durableLedger }

func (s *ledgerWithoutRecords) ApplyDurable(entries []statemachine.Entry, results [][]byte, _ uint64, _ func() []statemachine.Record) error {
	for i, e := range entries {
		results[i] = s.Apply(e)
	}
	return nil
}

func TestDurableMachineThatIgnoresTheRecordsIsStopped(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.machine = func(m *member) statemachine.StateMachine { return &ledgerWithoutRecords{durableLedger{disk: &m.disk}} }
		}).start()
		s := c.members[0].server
		<-s.Done()
		require.ErrorContains(t, s.Err(), "without calling changes")
	})
}

func TestDurableMachineAheadOfTheLogIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers).start()
		m := c.members[0]
		for k := range 5 {
			c.propose(fmt.Sprint(k))
		}
		old := m.log.CrashCopy(0)
		c.propose("behind the copy")
		time.Sleep(time.Second)
		m.stop()
		m.log = old // an operator replaces the log with an old copy
		m.start()
		<-m.server.Done()
		require.ErrorContains(t, m.server.Err(), "older copy")
		_, err := m.server.Propose(t.Context(), group, nil)
		require.ErrorIs(t, err, server.ErrFenced)
	})
}

// An old copy of the log can be long enough, but end with entries that were replaced later.
func TestDurableMachineWithADivergedLogIsRefused(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withDurableLedgers).start()
		m := c.members[0]
		c.propose("in both")
		old := m.log.CrashCopy(0)
		c.propose("here")
		time.Sleep(time.Second)
		m.stop()
		kept := m.disk.transactions
		m.log, m.disk.transactions = old, nil
		m.start()
		c.propose("there")
		c.propose("there, and more")
		time.Sleep(time.Second)
		m.stop()
		m.disk.transactions = kept
		m.start()
		<-m.server.Done()
		require.ErrorContains(t, m.server.Err(), "a different log")
	})
}
