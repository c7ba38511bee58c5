package server_test

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

const (
	previousLevel     = wire.LevelMax - 1
	levelBeforeReload = wire.LevelReload - 1
)

// previousTill is a program that was built with the previous release.
var previousTill = tillProgram{levelMax: previousLevel}

// startPreviousTills starts a cluster of that program, with some sales.
func startPreviousTills(t *testing.T, n int, options func(*server.Options)) *tills {
	return startTillsAt(t, n, previousLevel, options)
}

func startTillsAt(t *testing.T, n int, level uint64, options func(*server.Options)) *tills {
	return startTillsOf(t, n, tillProgram{levelMax: level}, options)
}

func startTillsOf(t *testing.T, n int, program tillProgram, options func(*server.Options)) *tills {
	c := &tills{cluster: newCluster(t, n), programs: map[raft.ServerID]tillProgram{}}
	c.machine = func(m *member) statemachine.StateMachine { return &till{tillProgram: c.programs[m.id]} }
	c.options = options
	for _, m := range c.members {
		c.programs[m.id] = program
	}
	c.start()
	c.sell(2)
	require.Equal(t, program.levelMax, c.settled().Level)
	return c
}

func defaultOptions(*server.Options) {}

// settled returns the leader's status once any rise has had its time. It sends no request, which could cause the rise.
func (c *cluster) settled() server.UpgradeStatus {
	time.Sleep(15 * time.Second)
	return c.leader().status().Upgrade
}

func (c *tills) rollOut(end func(*server.Server) error, program tillProgram) {
	for _, m := range c.members {
		c.restart(m, end, program)
	}
}

func requireWaits(t *testing.T, status server.UpgradeStatus, level uint64, reason string) {
	t.Helper()
	require.Equal(t, level, status.Level)
	require.Contains(t, fmt.Sprint(status.LevelBlockers), reason)
}

func TestLevelRisesExactlyAfterACorrectRolloutWithoutAHold(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	rounds := 16
	if testing.Short() {
		rounds = 4
	}
	for round := range rounds {
		inBubble(t, func(t *testing.T) {
			isHeld, isFaulty := round%4 == 1, round%4 == 2
			checksAreOff := !isFaulty && random.IntN(2) == 0
			c := startPreviousTills(t, 1+random.IntN(3), func(o *server.Options) {
				if checksAreOff {
					o.Group.CheckInterval = -1
				}
			})
			for _, m := range c.members {
				m.storeOldRecord(nil)
			}
			next := tillProgram{}
			if isFaulty {
				next.surcharge = 1
			}
			if isHeld {
				c.mustUpgrade(server.UpgradeHold)
			}
			for _, k := range random.Perm(len(c.members)) {
				require.EqualValues(t, previousLevel, c.leader().status().Upgrade.Level)
				end := byKill // A clean stop leaves no entries that could show the fault.
				if !isFaulty && random.IntN(2) == 0 {
					end = byClose
				}
				c.restart(c.members[k], end, next)
				c.sell(random.IntN(3))
			}
			if status := c.settled(); isHeld || isFaulty {
				require.EqualValues(t, previousLevel, status.Level)
				require.Equal(t, isFaulty, len(status.LevelBlockers) > 0)
				c.rollOut(byKill, previousTill)
			} else {
				require.EqualValues(t, wire.LevelMax, status.Level)
				require.Empty(t, status.LevelBlockers)
			}
			for _, m := range c.members {
				c.requireAllSales(m)
			}
		})
	}
}

func TestLevelWaitsForEveryMemberAndBlocksNoActivation(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startPreviousTills(t, 3, defaultOptions)
		c.programs[4] = previousTill
		learner := c.join(4, raft.StoreID{4})
		c.mustChange(raft.Change{Kind: raft.ChangeAddLearner, Member: learner.asMember()})
		for _, m := range c.others(learner) {
			c.restart(m, byClose, tillProgram{extra: "discounts"})
		}
		c.restart(learner, byClose, tillProgram{extra: "discounts", levelMax: previousLevel})
		status := c.settled()
		requireWaits(t, status, previousLevel, "{4 its program lacks level")
		require.Equal(t, 3, status.SchemaItems)

		learner.stop()
		requireWaits(t, c.settled(), previousLevel, "{4 it is unreachable")
		c.mustChange(removeMember(learner))
		require.EqualValues(t, wire.LevelMax, c.settled().Level)
	})
}

func TestLevelWaitsWhileReplicasDifferAlthoughNoReplayShowsIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startPreviousTills(t, 2, func(o *server.Options) { o.Group.CheckInterval = -1 })
		faulty := tillProgram{surcharge: 1}
		c.restart(c.members[0], byClose, faulty)
		c.sell(1)
		c.restart(c.members[1], byClose, faulty)
		requireWaits(t, c.settled(), previousLevel, "have not agreed")
	})
}

func TestIdleGroupRisesOnceTheReplicaThatDiffersIsRemoved(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startPreviousTills(t, 3, defaultOptions)
		odd := c.others(c.leader())[0]
		c.restart(odd, byClose, tillProgram{surcharge: 1})
		c.sell(1)
		for _, m := range c.others(odd) {
			c.restart(m, byClose, tillProgram{})
		}
		requireWaits(t, c.settled(), previousLevel, "have not agreed")
		odd.stop()
		c.mustChange(removeMember(odd))
		time.Sleep(time.Minute)
		require.EqualValues(t, wire.LevelMax, c.settled().Level)
	})
}

func TestDismissalOfADifferentReplayLetsTheLevelRise(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startPreviousTills(t, 1, defaultOptions)
		c.members[0].storeOldRecord(nil)
		c.rollOut(byKill, tillProgram{surcharge: 1})
		requireWaits(t, c.settled(), previousLevel, "its state differs")
		c.check(server.CheckDismiss)
		require.EqualValues(t, wire.LevelMax, c.settled().Level)
	})
}

func TestLevelWaitsWhileTheReloadWouldFailOrLoseData(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTillsAt(t, 3, levelBeforeReload, defaultOptions)
		c.rollOut(byKill, tillProgram{unstorable: true})
		requireWaits(t, c.settled(), levelBeforeReload, "would lose data: the drawer cannot be stored")

		var stuck atomic.Bool
		stuck.Store(true)
		c.mustUpgrade(server.UpgradeHold)
		c.rollOut(byKill, tillProgram{noSnapshot: &stuck})
		c.mustUpgrade(server.UpgradeRelease)
		requireWaits(t, c.settled(), levelBeforeReload, "the drawer is stuck")
		c.sell(1)
		stuck.Store(false)
		time.Sleep(time.Minute)
		require.EqualValues(t, wire.LevelMax, c.settled().Level)
		c.requireAllSales(c.leader())
	})
}

func TestRiseIsAnEntryOfItsOwnAndPrecedesTheActivationAndTheFirstCommand(t *testing.T) {
	for _, size := range []int{1, 3} {
		inBubble(t, func(t *testing.T) {
			p := &levelProgram{release: releaseOne}
			c := newCluster(t, size, p.runOn, keepLevel).start()
			c.propose("old")
			c.options, p.release = defaultOptions, releaseTwo
			c.restartWithoutSnapshots()
			c.propose("new")
			require.Equal(t, []string{"old at 0", "schema a,b", "migrate 2", "new at 2"}, c.agreedCommands())
			require.Equal(t, []uint64{0, 1, 2}, c.leader().machine.(*levelLedger).levels)
		})
	}
	inBubble(t, func(t *testing.T) {
		c := startPreviousTills(t, 3, defaultOptions)
		c.mustUpgrade(server.UpgradeHold)
		c.rollOut(byClose, tillProgram{extra: "discounts"})
		status := c.mustUpgrade(server.UpgradeRelease)
		require.Equal(t, []any{uint64(wire.LevelMax), 3}, []any{status.Level, status.SchemaItems})
		require.EqualValues(t, wire.LevelMax, c.leader().machine.(*till).activatedAt.Load())
	})
}

func TestHoldOfLevel0OutlastsTheLeaderThatStoredIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, keepLevel).start()
		c.propose("old")
		holder := c.leader()
		absent := c.others(holder)[0]
		absent.stop()
		require.True(t, c.mustUpgrade(server.UpgradeHold).Held)
		absent.start()
		time.Sleep(time.Second)
		holder.stop()
		c.mustChange(removeMember(holder))
		c.options = defaultOptions
		for _, m := range c.others(holder) {
			m.stop()
			m.start()
		}
		status := c.settled()
		require.Equal(t, []any{uint64(0), true}, []any{status.Level, status.Held})
		status = c.mustUpgrade(server.UpgradeRelease)
		require.Equal(t, []any{uint64(wire.LevelMax), false}, []any{status.Level, status.Held})
	})
}

func TestWitnessMustBeReachableForARiseButNeedsNoCheck(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		program := previousTill
		c := newWitnessCluster(t, 3, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine { return &till{tillProgram: program} }
		})
		c.start()
		witness := c.members[2]
		c.propose("sale")
		witness.stop()
		program = tillProgram{}
		for _, m := range c.others(witness) {
			m.stop()
			m.start()
		}
		requireWaits(t, c.settled(), previousLevel, fmt.Sprintf("{%d it is unreachable", witness.id))
		witness.start()
		require.EqualValues(t, wire.LevelMax, c.settled().Level)
	})
}

func TestDefaultGroupKeepsTheWayBackOfTheOtherGroups(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 3, server.GroupOptions{})
		programs := map[raft.GroupID]tillProgram{1: previousTill, 2: previousTill, 3: previousTill}
		c.machineOf = func(_ *member, id raft.GroupID) statemachine.StateMachine { return &till{tillProgram: programs[id]} }
		upgrade := func(id raft.GroupID, action server.UpgradeAction) (status server.UpgradeStatus) {
			c.atLeader(func(ctx context.Context, s *server.Server) (err error) {
				status, err = s.Upgrade(ctx, id, action)
				return err
			})
			return status
		}
		restart := func(groups int) {
			c.groups = groups
			for _, m := range c.members {
				m.stopBy(byKill)
			}
			c.startAll()
			time.Sleep(20 * time.Second)
		}
		c.startAll()
		c.atLeader(func(ctx context.Context, s *server.Server) error {
			_, err := s.Propose(ctx, 3, []byte("sale"))
			return err
		})
		time.Sleep(20 * time.Second)
		for _, m := range c.members {
			m.storeOldRecordIn(c.stores[m.id], 3, nil)
		}

		clear(programs)
		restart(2)
		requireWaits(t, upgrade(1, server.UpgradeShow), previousLevel, "in group 3, its replica is not open")
		requireWaits(t, upgrade(2, server.UpgradeShow), previousLevel, "group 1 must rise first")

		programs[3] = tillProgram{surcharge: 1}
		restart(3)
		requireWaits(t, upgrade(1, server.UpgradeShow), previousLevel, "in group 3, its state differs")

		upgrade(2, server.UpgradeHold)
		clear(programs)
		restart(3)
		requireWaits(t, upgrade(1, server.UpgradeShow), previousLevel, "in group 2, it is held")

		upgrade(2, server.UpgradeRelease)
		time.Sleep(20 * time.Second)
		for _, m := range c.members {
			for id := range raft.GroupID(3) {
				require.EqualValues(t, wire.LevelMax, m.statusOf(id+1).Upgrade.Level)
			}
		}
	})
}

func TestDefaultGroupDoesNotWaitForAReplicaThatHasLeftItsGroup(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 3, 2, server.GroupOptions{})
		program := previousTill
		c.machineOf = func(*member, raft.GroupID) statemachine.StateMachine { return &till{tillProgram: program} }
		c.startAll()
		c.atLeader(func(ctx context.Context, s *server.Server) error {
			_, err := s.ChangeMembership(ctx, 2, raft.MembershipChange{Changes: []raft.Change{removeMember(c.members[2])}})
			return err
		})
		time.Sleep(20 * time.Second)
		program = tillProgram{}
		for _, m := range c.members {
			m.stopBy(byKill)
		}
		c.startAll()
		time.Sleep(20 * time.Second)
		require.EqualValues(t, wire.LevelMax, c.members[0].statusOf(1).Upgrade.Level)
		require.EqualValues(t, wire.LevelMax, c.members[0].statusOf(2).Upgrade.Level)
	})
}

// slowTill writes its snapshots slowly, like a model with large tables.
type slowTill struct{ *till }

type slowTillImage struct{ statemachine.Snapshot }

func (m slowTill) Snapshot() (statemachine.Snapshot, error) {
	image, err := m.till.Snapshot()
	return slowTillImage{image}, err
}

func (i slowTillImage) WriteTo(w io.Writer) (int64, error) {
	time.Sleep(20 * time.Second)
	return i.Snapshot.WriteTo(w)
}

// busyTill executes the command "slow" slowly.
type busyTill struct{ *till }

func (m busyTill) Apply(e statemachine.Entry) []byte {
	if string(e.Command) == "slow" {
		time.Sleep(6 * time.Second)
	}
	return m.till.Apply(e)
}

func TestCommandsContinueDuringTheTrialSnapshotOfARise(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTillsAt(t, 3, levelBeforeReload, defaultOptions)
		c.mustUpgrade(server.UpgradeHold)
		c.machine = func(m *member) statemachine.StateMachine { return slowTill{&till{tillProgram: c.programs[m.id]}} }
		c.rollOut(byKill, tillProgram{extra: "discounts"})
		time.Sleep(time.Minute)
		requireWaits(t, c.mustUpgrade(server.UpgradeRelease), levelBeforeReload, "trial snapshot")
		c.sell(1)
		status := c.leader().status().Upgrade
		requireWaits(t, status, levelBeforeReload, "trial snapshot")
		require.Equal(t, 2, status.SchemaItems)
		time.Sleep(2 * time.Minute)
		require.EqualValues(t, wire.LevelMax, c.leader().machine.(slowTill).activatedAt.Load())
	})
}

func TestLevelWaitsWhileTheReportsOfAMemberAreLost(t *testing.T) {
	slowtest.Mark(t)
	inBubble(t, func(t *testing.T) {
		c := startTillsAt(t, 3, levelBeforeReload, defaultOptions)
		c.mustUpgrade(server.UpgradeHold)
		var silent atomic.Uint64
		c.options = func(o *server.Options) { o.Transport = silencedReports{o.Transport, &silent} }
		c.machine = func(m *member) statemachine.StateMachine { return slowTill{&till{tillProgram: c.programs[m.id]}} }
		c.rollOut(byKill, tillProgram{})
		time.Sleep(time.Minute)
		requireWaits(t, c.mustUpgrade(server.UpgradeRelease), levelBeforeReload, "trial snapshot")
		time.Sleep(time.Second)

		odd := c.others(c.leader())[0] // It has reported that it is ready.
		silent.Store(uint64(odd.id))
		synctest.Wait()
		odd.machine.(slowTill).unstorable = true
		require.NoError(t, odd.server.TakeSnapshot(t.Context(), group))
		require.EqualValues(t, levelBeforeReload, c.settled().Level, "the level has risen on an outdated report")
		silent.Store(0)
		requireWaits(t, c.settled(), levelBeforeReload, "would lose data")

		c.restart(odd, byKill, tillProgram{})
		time.Sleep(2 * time.Minute)
		require.EqualValues(t, wire.LevelMax, c.settled().Level)
	})
}

// silencedReports drops the notices of one server.
type silencedReports struct {
	transport.Transport
	server *atomic.Uint64
}

func (s silencedReports) Send(messages []raft.Message) {
	s.Transport.Send(slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool {
		return m.Type == raft.MessageNotice && uint64(m.From) == s.server.Load()
	}))
}

// bareTill has a hash, but neither versions nor a schema. So its replays are not compared.
type bareTill struct {
	statemachine.StateMachine
	statemachine.Hasher
	statemachine.Built
	apply.Binding
}

func TestLevelWaitsAfterAMachineWithoutReplayChecksHasDifferedInTheRollout(t *testing.T) {
	for _, surcharge := range []int{0, 1} {
		inBubble(t, func(t *testing.T) {
			c := &tills{cluster: newCluster(t, 2), programs: map[raft.ServerID]tillProgram{1: previousTill, 2: previousTill}}
			c.machine = func(m *member) statemachine.StateMachine {
				inner := &till{tillProgram: c.programs[m.id]}
				return bareTill{inner, inner, inner, inner}
			}
			c.start()
			c.sell(2)
			for _, m := range c.members {
				c.restart(m, byKill, tillProgram{surcharge: surcharge})
				c.settled()
			}
			if surcharge != 0 {
				requireWaits(t, c.settled(), previousLevel, "has differed from that of the previous program")
				c.check(server.CheckDismiss)
			}
			require.EqualValues(t, wire.LevelMax, c.settled().Level)
		})
	}
}

func TestUnusedDefaultGroupWaitsForAGroupThatDiffersAlsoWhileThatCloses(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newGroupCluster(t, 1, 2, server.GroupOptions{InternalKeepsLevel: true})
		programs := map[raft.GroupID]tillProgram{1: {levelMax: wire.LevelWithoutRise}, 2: {levelMax: wire.LevelWithoutRise}}
		c.machineOf = func(_ *member, id raft.GroupID) statemachine.StateMachine {
			return busyTill{&till{tillProgram: programs[id]}}
		}
		m := c.startAll().members[0]
		c.atLeader(func(ctx context.Context, s *server.Server) error {
			_, err := s.Upgrade(ctx, 2, server.UpgradeFinalize)
			return err
		})
		c.write(2, 1, 4)
		time.Sleep(time.Minute)
		m.storeOldRecordIn(c.stores[m.id], 2, nil)
		m.stopBy(byKill)
		c.template.InternalKeepsLevel, programs[1], programs[2] = false, tillProgram{}, tillProgram{surcharge: 1}
		c.startAll()
		time.Sleep(2 * time.Minute)
		requireWaits(t, m.statusOf(1).Upgrade, wire.LevelWithoutRise, "in group 2, its state differs")

		proposed := make(chan error, 1)
		go func() {
			_, err := m.server.Propose(t.Context(), 2, []byte("slow"))
			proposed <- err
		}()
		synctest.Wait()
		require.NoError(t, m.server.CloseGroup(t.Context(), 2))
		require.NoError(t, <-proposed)
		time.Sleep(time.Minute)
		requireWaits(t, m.statusOf(1).Upgrade, wire.LevelWithoutRise, "in group 2, its replica is not open")
	})
}
