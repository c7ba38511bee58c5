package server_test

import (
	"bytes"
	"hash/crc32"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

func hashOfLedger(l *ledger) uint64 { return uint64(crc32.ChecksumIEEE([]byte(l.dump()))) }

// spoil changes the state outside the log.
func (l *ledger) spoil() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.entries[0] += " spoiled"
}

type hashedLedger struct {
	concurrentLedger
	hashTime time.Duration
	build    uint64
	declared bool
	panics   atomic.Bool
}

func (l *hashedLedger) StateHash() uint64 {
	if l.panics.Load() {
		panic("the ledger has no hash")
	}
	time.Sleep(l.hashTime)
	return hashOfLedger(&l.ledger)
}

func (l *hashedLedger) Build() uint64                            { return l.build }
func (l *hashedLedger) SetVersion(uint64)                        {}
func (l *hashedLedger) Migrate(uint64, statemachine.Entry) error { return nil }

func (l *hashedLedger) Versions() (lowest, highest uint64) {
	if l.declared {
		return 1, 1
	}
	return 0, 0
}

type hashedDurableLedger struct{ durableLedger }

func (l *hashedDurableLedger) StateHash() uint64 { return hashOfLedger(&l.ledger) }

func withHashedLedgers(c *cluster) {
	c.machine = func(*member) statemachine.StateMachine { return new(hashedLedger) }
}

func withHashedDurableLedgers(c *cluster) {
	c.machine = func(m *member) statemachine.StateMachine { return &hashedDurableLedger{durableLedger{disk: &m.disk}} }
}

func (m *member) checks() server.CheckStatus {
	st, _ := m.server.GroupStatus(group)
	return st.Checks
}

func (m *member) spoil() { m.machine.(interface{ spoil() }).spoil() }

func (m *member) problems() string { return strings.Join(m.server.Status().Troubles, "\n") }

type savedStateCall chan []byte

func (c savedStateCall) Complete(result []byte, _ error) { c <- result }

// readSavedState returns a saved state as a verified backup, or nil if it cannot be opened.
func (m *member) readSavedState(index raft.Index) (all []byte) {
	t, done := m.cluster.t, make(savedStateCall, 1)
	m.server.SubmitSavedState(group, index, done)
	var opened wire.ClientBackup
	if result := <-done; result == nil || wire.DecodeClientValue(result, &opened) != nil {
		return nil
	}
	for {
		part, err := m.readBackup(opened.Backup, len(all))
		require.NoError(t, err)
		if len(part) == 0 {
			_, err := backup.Check(bytes.NewReader(all))
			require.NoError(t, err)
			return all
		}
		all = append(all, part...)
	}
}

func TestWrongLeaderIsQuarantinedUntilItsStateIsReplaced(t *testing.T) {
	for name, kind := range map[string]func(*cluster){"concurrent": withHashedLedgers, "durable": withHashedDurableLedgers} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				ctx, c := t.Context(), newCluster(t, 3, kind).start()
				c.propose("a")
				wrong, client := c.leader(), c.newClient()
				wrong.spoil()
				_, err := client.Propose(ctx, []byte("b"))
				require.NoError(t, err)
				require.NoError(t, wrong.server.TakeSnapshot(ctx, group))
				time.Sleep(5 * time.Second)

				require.NotSame(t, wrong, c.leader())
				require.Contains(t, wrong.problems(), "quarantined")
				require.Contains(t, c.leader().problems(), "the state differs")
				for _, level := range []server.Consistency{{}, {Level: server.Stale}} {
					_, err = wrong.server.Query(ctx, group, nil, level)
					require.ErrorIs(t, err, server.ErrQuarantined)
					answer, err := client.Query(ctx, nil, level)
					require.NoError(t, err)
					require.NotContains(t, string(answer), "spoiled")
				}
				require.ErrorIs(t, wrong.server.Barrier(ctx, group), server.ErrQuarantined)
				_, err = wrong.beginBackup(true)
				require.ErrorIs(t, err, server.ErrBackup)
				_, err = wrong.server.Members(ctx, group)
				require.NoError(t, err)

				saved, err := c.leader().server.Check(ctx, group, server.CheckSave)
				require.NoError(t, err)
				for i, m := range c.members {
					require.Equal(t, m == wrong, saved.Replicas[i].Outcome == server.OutcomeDiffers)
					require.Equal(t, m == wrong, bytes.Contains(m.readSavedState(saved.Index), []byte("spoiled")))
					require.Nil(t, m.readSavedState(saved.Index), "a saved state is deleted after it was read")
				}

				for _, m := range c.others(wrong) {
					_, err = m.server.ReplaceState(ctx, group, false)
					require.ErrorIs(t, err, server.ErrRejected, "the majority's state is never replaced without force")
				}
				_, err = wrong.server.ReplaceState(ctx, group, false)
				require.NoError(t, err)
				require.Contains(t, string(wrong.readSavedState(0)), "spoiled")
				result, err := c.leader().server.Check(ctx, group, server.CheckNow)
				require.NoError(t, err)
				require.True(t, result.Agrees(), "%+v", result)
				wrong.stop()
				wrong.start()
				time.Sleep(5 * time.Second)
				require.NotContains(t, string(wrong.takeBackup(true)), "spoiled")
				for _, m := range c.members {
					require.Empty(t, m.problems())
				}
			})
		})
	}
}

// The quarantined server alone has the newest entries, and the third voter is down.
func TestQuarantineAndOneCrashDoNotStopTheGroup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withHashedLedgers).start()
		c.propose("a")
		time.Sleep(time.Second)
		right := c.leader()
		wrong, behind := c.others(right)[0], c.others(right)[1]
		wrong.spoil()
		_, err := right.server.Check(t.Context(), group, server.CheckNow)
		require.NoError(t, err)
		behind.stop()
		c.propose("b")
		right.stop()
		behind.start()
		time.Sleep(10 * time.Second)
		require.Same(t, behind, c.leader())
		require.Equal(t, "3", c.propose("c"))
		require.True(t, wrong.checks().Quarantined)
	})
}

func TestReleaseLastsAndLetsAVoterFetchTheSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		ctx := t.Context()
		c := newCluster(t, 3, withHashedLedgers, func(c *cluster) {
			c.options = func(o *server.Options) { o.Group.SnapshotKeepBytes = 1 }
		}).start()
		c.propose("a")
		time.Sleep(time.Second)
		right := c.leader()
		wrong, behind := c.others(right)[0], c.others(right)[1]
		wrong.spoil()
		_, err := right.server.Check(ctx, group, server.CheckNow)
		require.NoError(t, err)
		require.NoError(t, wrong.server.ReleaseQuarantine(ctx, group))
		require.NoError(t, wrong.server.TakeSnapshot(ctx, group))
		wrong.stop()
		wrong.start()
		time.Sleep(5 * time.Second)
		require.NoError(t, wrong.server.Barrier(ctx, group), "the release survives a restart and further checks")
		require.Contains(t, wrong.problems(), "the state differs")

		// With a damaged record the server is quarantined again, now with a log that the other voter cannot continue.
		behind.stop()
		for range 3 {
			c.propose("b")
			time.Sleep(100 * time.Millisecond)
			require.NoError(t, wrong.server.TakeSnapshot(ctx, group))
		}
		time.Sleep(time.Second)
		require.NoError(t, wrong.files.WriteRecord(group, "checks", []byte{0xc1}))
		right.stop()
		wrong.stop()
		wrong.start()
		behind.start()
		time.Sleep(10 * time.Second)
		require.Contains(t, wrong.problems(), "the snapshot of this quarantined leader is needed")
		_, err = wrong.server.Propose(ctx, group, []byte("refused"))
		require.ErrorIs(t, err, server.ErrQuarantined)
		require.NotErrorIs(t, err, server.ErrUnknown)
		require.NotContains(t, behind.machine.(*hashedLedger).dump(), "spoiled")

		require.NoError(t, wrong.server.ReleaseQuarantine(ctx, group))
		time.Sleep(2 * time.Second)
		c.propose("c")
	})
}

func TestSlowHashesStayWithinTheirBudget(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		const hashTime, elapsed = 800 * time.Millisecond, 250 * time.Second // longer than an election timeout
		c := newCluster(t, 3, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine { return &hashedLedger{hashTime: hashTime} }
			c.options = func(o *server.Options) { o.Group.HeartbeatInterval = 100 * time.Millisecond }
		}).start()
		leader := c.leader()
		for start := time.Now(); time.Since(start) < elapsed; time.Sleep(time.Second) {
			_, err := leader.server.Propose(t.Context(), group, []byte("a"))
			require.NoError(t, err, "hashing is not a hang, so the leader stays")
		}
		for _, m := range c.members {
			st := m.checks()
			require.LessOrEqual(t, time.Duration(st.HashNanos), elapsed/100+hashTime)
			require.Greater(t, st.StateIndex, raft.Index(150), "states are still compared")
			require.GreaterOrEqual(t, st.Checks, uint64(elapsed/(5*time.Second)), "results are compared within 5 s of a command")
		}
	})
}

func TestOtherBuildIsComparedOnlyUnderADeclaredVersionAndNeverQuarantined(t *testing.T) {
	for _, declared := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 3, func(c *cluster) {
				c.machine = func(m *member) statemachine.StateMachine {
					return &hashedLedger{build: 1 + uint64(m.id)/3, declared: declared}
				}
			}).start()
			c.propose("a")
			time.Sleep(time.Second)
			c.members[2].spoil()
			result, err := c.leader().server.Check(t.Context(), group, server.CheckNow)
			require.NoError(t, err)
			require.Equal(t, declared, result.Replicas[2].Outcome == server.OutcomeDiffers)
			require.Equal(t, !declared, result.Replicas[2].Outcome == server.OutcomeNotCompared)
			require.False(t, c.members[2].checks().Quarantined)
		})
	}
}

func TestPanicInStateHashIsReportedAndStopsNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, withHashedLedgers).start()
		leader := c.leader()
		leader.machine.(*hashedLedger).panics.Store(true)
		c.propose("a")
		time.Sleep(5 * time.Second)
		require.Contains(t, leader.problems(), "StateHash fails")
		leader.machine.(*hashedLedger).panics.Store(false)
		c.propose("b")
		time.Sleep(5 * time.Second)
		require.Empty(t, leader.problems())
	})
}
