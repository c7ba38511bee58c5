package server_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// levelProgram is the program that each server runs after its next start.
type levelProgram struct {
	release
	lacksLevel2 raft.ServerID
	initial     string // the first line of the ledger
	timer       int64  // the initial state's timer
	problems    []string
	onSnapshot  func() error
}

// levelLedger is a layer. It records each command together with the active level.
type levelLedger struct {
	versionedLedger
	program  levelProgram
	levelMax uint64
	levels   []uint64 // the announced levels, without repetitions
}

func (l *levelLedger) LevelMax() uint64 { return l.levelMax }
func (l *levelLedger) Inspects() bool   { return true }

func (l *levelLedger) Inspect() statemachine.Inspection {
	return statemachine.Inspection{Problems: l.program.problems}
}

func (l *levelLedger) SetSchema(active statemachine.Schema) error {
	if n := len(l.levels); n == 0 || l.levels[n-1] != active.Level {
		l.levels = append(l.levels, active.Level)
	}
	return l.versionedLedger.SetSchema(active)
}

func (l *levelLedger) Apply(e statemachine.Entry) []byte {
	e.Command = fmt.Appendf(nil, "%s at %d", e.Command, l.active.Level)
	return l.ledger.Apply(e)
}

func (l *levelLedger) Snapshot() (statemachine.Snapshot, error) {
	if l.program.onSnapshot != nil && l.active.Level > 0 {
		if err := l.program.onSnapshot(); err != nil {
			return nil, err
		}
	}
	return l.ledger.Snapshot()
}

func (p *levelProgram) runOn(c *cluster) {
	c.machine = func(m *member) statemachine.StateMachine {
		l := &levelLedger{program: *p, levelMax: 2}
		l.ruleKeeper, l.due = ruleKeeper{release: p.release, book: &l.ledger}, p.timer
		if m.id == p.lacksLevel2 {
			l.levelMax = 1
		}
		if p.initial != "" {
			l.entries = []string{"0 " + p.initial}
		}
		return l
	}
}

// restartWithoutSnapshots restarts all servers with the installed program.
func (c *cluster) restartWithoutSnapshots() {
	for _, m := range c.members {
		m.stopBy((*server.Server).CloseNow)
	}
	c.start()
}

func TestHeldLevelRisesOnlyOnRequestAndOnceEveryMemberHasIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		p := &levelProgram{release: releaseOne, lacksLevel2: 3}
		c := newCluster(t, 3, p.runOn).start()
		c.propose("mixed")
		require.Zero(t, c.mustUpgrade(server.UpgradeHold).LevelDue)
		_, err := c.upgrade(server.UpgradeLevel2)
		require.ErrorIs(t, err, server.ErrUpgrade)
		require.ErrorContains(t, err, "server 3: its program lacks level 2")

		p.lacksLevel2 = 0
		c.restartWithoutSnapshots()
		status := c.mustUpgrade(server.UpgradeFinalize)
		require.Equal(t, []any{uint64(1), uint64(2), 0}, []any{status.Level, status.LevelDue, len(status.Blockers)})
		leader := c.leader()
		down := c.others(leader)[0]
		time.Sleep(10 * time.Millisecond) // its last responses arrive
		down.stop()
		_, err = leader.server.Upgrade(t.Context(), group, server.UpgradeLevel2)
		require.ErrorContains(t, err, "unreachable")
		down.start()

		status = c.mustUpgrade(server.UpgradeLevel2)
		require.Equal(t, []any{uint64(2), uint64(0), true}, []any{status.Level, status.LevelDue, status.Held})
		c.propose("raised")
		require.Equal(t, []string{"schema a", "mixed at 1", "raised at 2"}, c.agreedCommands())

		p.lacksLevel2 = 4
		unfit := c.join(4, raft.StoreID{4})
		_, err = c.tryChange(addVoter(unfit))
		require.ErrorContains(t, err, "server 4: its program lacks level 2")
		unfit.abandon()

		require.NoError(t, down.server.TakeSnapshot(t.Context(), group))
		down.stop()
		p.lacksLevel2 = down.id
		down.start()
		<-down.server.Done()
		require.ErrorContains(t, down.server.Err(), "it needs level 2")
		down.abandon()
	})
}

func TestUsedStatePassesThroughEveryLevel(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		p := &levelProgram{release: releaseOne}
		c := newCluster(t, 1, p.runOn, keepLevel).start()
		c.propose("kept")
		legacy := c.leader().takeBackup(false)
		c.mustUpgrade(server.UpgradeLevel2)
		machine := c.leader().machine.(*levelLedger)
		require.Equal(t, []uint64{0, 1, 2}, machine.levels)
		c.propose("mistake")
		_, err := c.rollBack(legacy, func() {})
		require.NoError(t, err)
		c.propose("after")
		require.Equal(t, []string{"kept at 0", "schema a", "after at 2"}, c.agreedCommands())
		require.Equal(t, []uint64{0, 1, 2, 1, 2, 1, 2}, machine.levels, "the trial and the rollback restore level 1")

		p.lacksLevel2 = 1
		old := newCluster(t, 1, p.runOn).start()
		old.propose("first")
		_, err = old.rollBack(c.leader().takeBackup(false), func() {})
		require.ErrorContains(t, err, "the backup has level 2 of oarlock's rules, but the group has level 1")
	})
}

func TestNewGroupIsLimitedByTheDefaultGroup(t *testing.T) {
	for lacksLevel2, want := range map[raft.ServerID]uint64{0: 2, 1: 1} {
		inBubble(t, func(t *testing.T) {
			m := newCluster(t, 1, (&levelProgram{release: releaseOne, lacksLevel2: lacksLevel2}).runOn).start().members[0]
			require.NoError(t, m.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: []raft.Member{{ID: 1}}}))
			awaitFinalized(t, m.server, 2)
			status, _ := m.server.GroupStatus(2)
			require.Equal(t, want, status.Upgrade.Level)
		})
	}
}

func TestMembershipChangeWaitsForTheLevelOfANewGroup(t *testing.T) {
	// start returns the group's leader, and a channel for the result of a change that is waiting.
	start := func(t *testing.T) (*member, <-chan error) {
		m := newCluster(t, 2).members[0]
		m.start() // Group 1 gets no level without its second member.
		founders := []raft.Member{{ID: 1, Address: m.asMember().Address}}
		require.NoError(t, m.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: founders}))
		joiner := m.cluster.join(3, raft.StoreID{3})
		require.NoError(t, joiner.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger)}))
		require.Eventually(t, func() bool {
			status, _ := m.server.GroupStatus(2)
			return status.Applied > 0
		}, time.Minute, 10*time.Millisecond)
		result := make(chan error, 1)
		go func() {
			_, err := m.server.ChangeMembership(t.Context(), 2, raft.MembershipChange{Changes: []raft.Change{addVoter(joiner)}})
			result <- err
		}()
		synctest.Wait()
		require.Empty(t, result)
		return m, result
	}
	inBubble(t, func(t *testing.T) {
		m, result := start(t)
		require.NoError(t, <-result)
		awaitFinalized(t, m.server, 2)
	})
	inBubble(t, func(t *testing.T) {
		m, result := start(t)
		m.stop()
		err := <-result
		require.ErrorIs(t, err, server.ErrClosed)
		require.NotErrorIs(t, err, server.ErrUnknown)
	})
}

func TestNewGroupGetsTheLevelOfALateDefaultGroup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		m := c.members[0]
		m.start()
		founders := []raft.Member{{ID: 1, Address: m.asMember().Address}}
		require.NoError(t, m.server.OpenGroup(server.GroupOptions{ID: 2, StateMachine: new(ledger), Founders: founders}))
		time.Sleep(1500 * time.Millisecond) // Group 1 needs this long if its votes split twice.
		c.members[1].start()
		awaitFinalized(t, m.server, 2)
		status, err := m.server.Upgrade(t.Context(), 2, server.UpgradeShow)
		require.NoError(t, err)
		require.EqualValues(t, wire.LevelMax, status.Level)
	})
}

func TestReplayStartsFromTheLoggedInitialState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		p := &levelProgram{release: releaseTwo, initial: "ten", timer: int64(2 * time.Second)}
		p.onSnapshot = func() error { time.Sleep(3 * time.Second); return nil } // The timer becomes due meanwhile.
		c := newCluster(t, 3, p.runOn).start()
		time.Sleep(5 * time.Second)
		c.propose("first")
		want := []string{"ten", "schema a,b", "migrate 2", "first at 2"}
		require.Equal(t, want, c.agreedCommands())
		require.Len(t, ledgerOf(c.leader().machine).expiries(), 1)

		p.initial, p.onSnapshot = "hundred", nil
		c.restartWithoutSnapshots()
		c.mustChange(addVoter(c.join(4, raft.StoreID{4})))
		require.Equal(t, want, c.agreedCommands())
		require.Zero(t, c.leader().status().Snapshot)
	})
}

func TestGroupStartsAlthoughItsInitialStateCannotBeLogged(t *testing.T) {
	var calls atomic.Int32
	for name, p := range map[string]*levelProgram{
		"too large": {initial: strings.Repeat("x", 3<<20)},
		"problem":   {initial: "x", problems: []string{"a field cannot be stored"}},
		"error":     {initial: "x", onSnapshot: func() error { return errors.New("no snapshot") }},
		"panic": {initial: "x", onSnapshot: func() error {
			if calls.Add(1) == 1 {
				panic("no snapshot")
			}
			return nil
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				p.release = releaseOne
				c := newCluster(t, 1, p.runOn).start()
				c.propose("first")
				require.Equal(t, []string{"schema a", "first at 2"}, c.agreedCommands()[1:])
			})
		})
	}
}

func TestSchemaIsNotActivatedWhileSnapshotsFail(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		var failing atomic.Bool
		p := &levelProgram{release: releaseOne, onSnapshot: func() error {
			if failing.Load() {
				return errors.New("field Colour cannot be read back")
			}
			return nil
		}}
		c := newCluster(t, 3, p.runOn).start()
		c.propose("first")
		failing.Store(true)
		p.highest = 2
		c.restartWithoutSnapshots()
		require.EqualValues(t, 2, c.mustUpgrade(server.UpgradeShow).Version, "a migration may repair the state")

		p.release = releaseTwo
		c.restartWithoutSnapshots()
		require.Contains(t, fmt.Sprint(c.mustUpgrade(server.UpgradeShow).Blockers), "field Colour")
		require.Contains(t, fmt.Sprint(c.leader().server.Status().Troubles), "activates no new schema")
		c.propose("blocked")
		failing.Store(false)
		time.Sleep(time.Minute)
		require.Equal(t, []string{"schema a", "first at 2", "migrate 2", "blocked at 2", "schema a,b"}, c.agreedCommands())
		require.NotContains(t, fmt.Sprint(c.leader().server.Status().Troubles), "activates no new schema")
	})
}

func TestCommandsWaitForASlowTrialSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		p := &levelProgram{release: releaseOne, timer: int64(time.Minute)} // The timer causes entries during the trial.
		c := newCluster(t, 3, p.runOn).start()
		c.mustUpgrade(server.UpgradeHold)
		var calls atomic.Int32
		began := make(chan struct{})
		p.release, p.onSnapshot = releaseTwo, func() error {
			if calls.Add(1) == 1 {
				close(began)
				time.Sleep(10 * time.Second)
			}
			return nil
		}
		c.restartWithoutSnapshots()
		leader, released := c.leader(), make(chan error)
		go func() {
			_, err := leader.server.Upgrade(t.Context(), group, server.UpgradeRelease)
			released <- err
		}()
		<-began
		_, err := leader.server.Propose(t.Context(), group, []byte("waited"))
		require.NoError(t, errors.Join(err, <-released))
		require.Equal(t, []string{"schema a", "schema a,b", "migrate 2", "waited at 2"}, c.agreedCommands())
	})
}

func TestMembershipChangeWaitsUntilANewGroupHasExecutedItsFirstEntry(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 2)
		require.NoError(t, c.net.SetFaults(memnet.Faults{DelayMin: 10 * time.Millisecond, DelayMax: 10 * time.Millisecond}))
		c.start()
		joiner := c.join(3, raft.StoreID{3})
		leader := -1
		require.Eventually(t, func() bool {
			leader = slices.IndexFunc(c.members, func(m *member) bool { return m.statusOf(1).Role == raft.RoleLeader })
			return leader >= 0
		}, time.Minute, time.Millisecond)
		m := c.members[leader]
		require.Zero(t, m.statusOf(1).Applied)
		_, err := m.server.ChangeMembership(t.Context(), 1, raft.MembershipChange{Changes: []raft.Change{addVoter(joiner)}})
		require.NoError(t, err)
		require.True(t, m.statusOf(1).Upgrade.Finalized)
	})
}
