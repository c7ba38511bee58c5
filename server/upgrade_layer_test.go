package server_test

import (
	"bytes"
	"context"
	"errors"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
)

const shortLog, longLog = 1 << 10, 1 << 30

func TestNewMemberReplaysOnlyALogWithTheInitialStateAndTheActiveSchema(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 1, level, longLog)
		c.sell(3)
		require.NoError(t, c.members[0].server.TakeSnapshot(t.Context(), group))
		require.Equal(t, level >= 2, c.addServer(2).executedSales() == 3)

		c.sell(2)
		c.programs[3] = tillProgram{extra: "refunds"}
		for _, m := range c.members {
			c.restart(m, byKill, c.programs[3])
		}
		added := c.addServer(3)
		require.Zero(t, added.executedSales(), "a snapshot follows the new schema")
		require.EqualValues(t, 1, c.members[0].status().First)
		c.requireAllSales(added)
	})
}

func TestNewMemberJoinsAlthoughTheLeadersSnapshotIsDamaged(t *testing.T) {
	for _, program := range []tillProgram{{}, {dropsTips: true}} {
		inBubble(t, func(t *testing.T) {
			c := startTills(t, 1, 1, longLog)
			m := c.members[0]
			c.mustUpgrade(server.UpgradeHold)
			c.sell(3)
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			c.restart(m, byKill, program)
			damageSnapshot(t, m.dir, m.status().Snapshot)
			c.requireAllSales(c.addServer(2))
		})
	}
}

func TestCloseTakesASnapshotAtLevelTwoAndTheNextStartCompacts(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 1, level, 2*shortLog)
		m := c.members[0]
		c.sell(2)
		c.restart(m, byKill, tillProgram{})
		require.Equal(t, 2, m.executedSales())
		c.restart(m, byClose, tillProgram{})
		require.Equal(t, level >= 2, m.executedSales() == 0)
		for range 20 {
			c.sell(10)
			c.restart(m, byClose, tillProgram{})
		}
		c.requireAllSales(m)
		require.Greater(t, m.status().First, raft.Index(1))
		require.Less(t, len(m.snapshotIndexes()), 12, "some are kept for backups with history, but not one for each restart")
	})
}

func TestCloseDoesNotWaitForASlowStateMachine(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 1, wire.LevelMax, longLog)
		c.restart(c.members[0], byKill, tillProgram{slowness: 8 * time.Second})
		c.sell(1)
		c.check(server.CheckNow)
		c.sell(1)
		began := time.Now()
		c.members[0].stop()
		require.Less(t, time.Since(began), time.Second)
	})
}

func TestOptionalSnapshotThatRevealsAProblemIsNotUsed(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 1, wire.LevelMax, longLog)
		m, program := c.members[0], tillProgram{unstorable: true}
		c.sell(2)
		c.restart(m, byKill, program)
		c.restart(m, byClose, program)
		require.Equal(t, 2, m.executedSales())
		require.Empty(t, m.snapshotIndexes())

		require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		require.NotZero(t, m.status().Snapshot)
		require.Equal(t, "the drawer cannot be stored", m.problems())
	})
}

func TestChangedCommandIsReportedUntilItIsDismissed(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 1, level, longLog)
		m, changed := c.members[0], tillProgram{surcharge: 1}
		c.sell(2)
		if level == 1 {
			m.storeOldRecord(nil)
		} else {
			time.Sleep(5 * time.Second) // The only member checks its state.
		}
		c.restart(m, byKill, changed)
		require.Regexp(t, `executes entries \d to \d differently`, m.checks().ReplayDiffers)
		require.Contains(t, m.problems(), m.checks().ReplayDiffers)
		m.takeBackup(false)

		c.restart(m, byClose, tillProgram{})
		c.requireAllSales(m)
		require.Empty(t, m.checks().ReplayDiffers)
		require.Contains(t, m.problems(), "a program that ran on this server")

		c.restart(m, byKill, changed)
		c.check(server.CheckDismiss)
		require.Empty(t, m.problems())
		c.restart(m, byKill, changed)
		require.Empty(t, m.problems())
	})
}

func TestReplayIsPendingUntilItsHashIsCompared(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 3, 1, longLog)
		c.sell(1)
		c.check(server.CheckNow)
		m := c.others(c.leader())[0]
		c.restart(m, byKill, tillProgram{slowness: 2 * time.Second})
		require.True(t, m.checks().ReplayPending)
		time.Sleep(5 * time.Second)
		require.False(t, m.checks().ReplayPending)
		require.Empty(t, m.problems())
	})
}

func TestDifferentAttributesAreOnlyReported(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 2, level, longLog)
		for _, m := range c.members {
			c.restart(m, byClose, tillProgram{attributes: uint64(m.id)})
		}
		c.sell(1) // Without an entry after the snapshot of Close, the last restart would have nothing to replay.
		result := c.check(server.CheckNow)
		require.True(t, result.Agrees())
		require.Equal(t, level >= 2, strings.Contains(result.Replicas[0].Reason, "an attribute differs from server 2"))
		require.Equal(t, level >= 2, c.members[0].problems() != "")
		for _, m := range c.members {
			c.restart(m, byKill, tillProgram{attributes: 3})
			require.Equal(t, level >= 2, strings.Contains(m.problems(), "its previous run"), "the replay has other attributes")
			require.Empty(t, m.checks().ReplayDiffers)
		}
		c.check(server.CheckDismiss)
		require.Empty(t, c.members[0].problems()+c.members[1].problems())
	})
}

// startDropping returns a held cluster whose only server drops the tips, and has outgrown the limit of its log.
func startDropping(t *testing.T) (*tills, *member) {
	c := startTills(t, 1, wire.LevelMax, shortLog)
	m := c.members[0]
	c.mustUpgrade(server.UpgradeHold)
	c.restart(m, byKill, tillProgram{dropsTips: true})
	c.sell(40)
	require.Contains(t, m.problems(), "the log grows, because this program drops tips")
	return c, m
}

func TestProgramThatDropsAFieldServesBackupsAndRollbacks(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, m := startDropping(t)
		taken := m.takeBackup(false)
		c.propose("mistake")
		for range 2 {
			index, err := m.requestSnapshot()
			require.NoError(t, err)
			require.Equal(t, []raft.Index{index}, m.snapshotIndexes())
		}
		_, err := c.rollBack(taken, func() {})
		require.NoError(t, err)
		c.requireAllSales(m)
		require.Zero(t, m.status().Snapshot)

		c.mustUpgrade(server.UpgradeRelease)
		time.Sleep(time.Second)
		require.NotZero(t, m.status().Snapshot)
		require.Empty(t, m.problems())
	})
}

func TestLowDiskSpaceGivesUpADroppedFieldAndNamesIt(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, m := startDropping(t)
		c.disks[1].setAndWait(persistentlog.SpaceState{Low: true, Free: 1 << 30})
		require.NotZero(t, m.status().Snapshot)
		require.Contains(t, m.problems(), "this server has lost tips")

		c.disks[1].setAndWait(persistentlog.SpaceState{Free: 1 << 30})
		for _, program := range []tillProgram{{}, {dropsTips: true}} {
			c.restart(m, byKill, program)
			require.Contains(t, m.problems(), "this server has lost tips")
		}
		c.mustUpgrade(server.UpgradeRelease)
		time.Sleep(time.Second)
		c.restart(m, byKill, c.programs[1])
		require.Empty(t, m.problems())
	})
}

func TestNewMemberGetsTheLogOfALeaderThatHasLostAField(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, m := startDropping(t)
		c.disks[1].setAndWait(persistentlog.SpaceState{Low: true, Free: 1 << 30})
		require.NotZero(t, m.status().Snapshot)
		c.requireAllSales(c.addServer(2))
	})
}

func TestLowDiskSpaceGivesUpTheOriginalResultsAndSaysSo(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 1, level, longLog)
		m := c.members[0]
		c.sell(2)
		c.check(server.CheckNow)
		if level == 1 {
			m.storeOldRecord(nil)
		}
		c.restart(m, byKill, tillProgram{surcharge: 1})
		c.disks[1].setAndWait(persistentlog.SpaceState{Low: true, Free: 1 << 30})
		require.Contains(t, m.problems(), "going back does not repair it")
		c.requireAllSales(c.addServer(2))
		c.restart(m, byKill, tillProgram{})
		require.Contains(t, m.problems(), "going back does not repair it")
	})
}

// A recovery from the stopped server would find such a snapshot.
func TestCloseRemovesASnapshotThatLacksAField(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		_, m := startDropping(t)
		m.takeBackup(false)
		m.stop()
		files, err := persistentlog.OpenFiles(m.dir, persistentlog.FilesOptions{})
		require.NoError(t, err)
		list, err := files.List(group)
		require.NoError(t, errors.Join(err, files.Close()))
		require.Empty(t, list)
	})
}

func TestProgramThatDropsAFieldKeepsAFetchedSnapshotAsItsNewest(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 3, wire.LevelMax, longLog)
		c.sell(2)
		m := c.others(c.leader())[0]
		c.restart(m, byKill, tillProgram{dropsTips: true})
		m.takeBackup(false)
		c.sell(2)
		lastSale := c.leader().status().Applied
		_, err := m.server.ReplaceState(t.Context(), group, true)
		require.NoError(t, err)
		time.Sleep(time.Second)
		fetched := m.status().Snapshot
		require.GreaterOrEqual(t, fetched, lastSale)
		require.Equal(t, fetched, slices.Max(m.snapshotIndexes()))
		for range 2 { // A check has followed that snapshot, so each backup takes another one.
			m.takeBackup(false)
			require.Equal(t, fetched, m.status().Snapshot)
			require.Contains(t, m.snapshotIndexes(), fetched)
			c.sell(1)
		}
		c.restart(m, byKill, tillProgram{})
		c.requireAllSales(m)
	})
}

func TestProblemOfACallKeepsTheSnapshotAtClose(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 1, wire.LevelMax, longLog)
		m := c.members[0]
		c.restart(m, byKill, tillProgram{garbles: true})
		c.sell(2)
		require.Empty(t, m.problems())
		require.NotEmpty(t, m.server.Status().Notes)
		c.restart(m, byClose, tillProgram{surcharge: 1})
		c.requireAllSales(m)
	})
}

func TestAdviceOfAMachineIsANoteThatFiresNoAlert(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 1, wire.LevelMax, longLog)
		m := c.members[0]
		c.restart(m, byClose, tillProgram{advice: "open a second till"})
		c.sell(2)
		status := m.server.Status()
		require.Contains(t, status.Notes, "open a second till")
		require.Empty(t, status.Troubles)
		require.Zero(t, status.Events[server.EventProblem])
	})
}

func TestBackupWhoseEntriesHadARemovedFieldIsReported(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 1, level, longLog)
		m, later := c.members[0], tillProgram{dropsTips: true}
		c.sell(2)
		history, plain := m.takeBackup(true), m.takeBackup(false)
		c.restart(m, byClose, later)
		restore := func(taken []byte, program tillProgram) string {
			return restoreCluster(t, taken, 0, program.runOn).members[0].problems()
		}
		const report = `a program that lacks "tips"`
		stopped := newCluster(t, 1, later.runOn)
		require.NoError(t, stopped.members[0].restore(history, 0))
		stopped.start()
		time.Sleep(5 * time.Second)
		stopped.members[0].requireStopped("the restore has lost the data in tips")
		require.Contains(t, stopped.members[0].problems(), report)
		require.Empty(t, restore(history, tillProgram{})+restore(plain, later))

		require.NoError(t, c.rollBackTo(plain, 0, client.RollbackOptions{}))
		require.Empty(t, m.problems())
		require.ErrorContains(t, c.rollBackTo(history, 0, client.RollbackOptions{}), "would lose the data in tips")
		require.Empty(t, m.problems())
		require.NoError(t, c.rollBackTo(history, 0, consent))
		c.restart(m, byKill, later)
		require.Contains(t, m.problems(), report)
		c.check(server.CheckDismiss)
		c.restart(m, byKill, later)
		require.Empty(t, m.problems())
	})
}

func TestBackupThatMayDependOnItsProgramCausesAWarning(t *testing.T) {
	atBothLevels(t, func(t *testing.T, level uint64) {
		c := startTills(t, 1, level, longLog)
		logOfRestore := func(history bool, program tillProgram) string {
			c.sell(1)
			var log bytes.Buffer
			m := restoreCluster(t, c.members[0].takeBackup(history), 0, program.runOn, func(c *cluster) {
				c.options = func(o *server.Options) { o.Logger = slog.New(slog.NewTextHandler(&log, nil)) }
			}).members[0]
			require.Empty(t, m.problems())
			m.stop()
			return log.String()
		}
		const initial, lacks = "initial values from this program", "a program that lacks"
		require.Equal(t, level == 1, strings.Contains(logOfRestore(true, tillProgram{}), initial))
		c.restart(c.members[0], byClose, tillProgram{extra: "refunds"})
		require.Contains(t, logOfRestore(true, c.programs[1]), initial)
		require.Contains(t, logOfRestore(true, tillProgram{}), lacks)
		require.NotRegexp(t, initial+"|"+lacks, logOfRestore(false, tillProgram{}))
	})
}

func TestProgramThatDropsAFieldReplacesTheStateOfAnother(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, m := startDropping(t)
		c.programs[2] = c.programs[1]
		_, err := c.addServer(2).server.ReplaceState(t.Context(), group, true)
		require.NoError(t, err)
		require.Contains(t, m.problems(), "this server has lost tips")
	})
}

func TestHistoryBeginsAfterAFieldHasLeftTheSchema(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 1, wire.LevelMax, longLog)
		m := c.members[0]
		base := func() raft.Index {
			c.sell(2)
			r, err := backup.NewReader(bytes.NewReader(m.takeBackup(true)))
			require.NoError(t, err)
			return r.Info().Snapshot.Index
		}
		c.restart(m, byClose, tillProgram{extra: "refunds"})
		c.mustUpgrade(server.UpgradeHold)
		c.restart(m, byClose, tillProgram{extra: "refunds", dropsTips: true})
		require.Zero(t, base())
		c.mustUpgrade(server.UpgradeRelease)
		time.Sleep(time.Second)
		require.Equal(t, m.status().Snapshot, base())
	})
}

func TestManyGroupsKeepADroppedFieldBeyondTheirBudget(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const groups, sales = 10, 20
		c := newGroupCluster(t, 1, groups, server.GroupOptions{SnapshotLogBytes: 64 << 10, SnapshotKeepBytes: 64 << 10})
		m := c.members[0]
		run := func(program tillProgram, inGroup func(id raft.GroupID)) {
			m.stop()
			c.machineOf = func(*member, raft.GroupID) statemachine.StateMachine { return &till{tillProgram: program} }
			c.startMember(m)
			time.Sleep(5 * time.Second)
			for id := range raft.GroupID(groups) {
				inGroup(id + 1)
			}
		}
		run(tillProgram{}, func(id raft.GroupID) {
			c.atLeader(func(ctx context.Context, s *server.Server) error {
				_, err := s.Upgrade(ctx, id, server.UpgradeHold)
				return err
			})
		})
		run(tillProgram{dropsTips: true}, func(id raft.GroupID) {
			st, _ := m.server.GroupStatus(id)
			require.NotZero(t, st.Snapshot, "Close takes a snapshot of every group")
			c.write(id, sales, 2<<10)
		})
		run(tillProgram{dropsTips: true}, func(raft.GroupID) {})
		run(tillProgram{unstorable: true}, func(id raft.GroupID) {
			state, err := m.server.Query(t.Context(), id, nil)
			require.NoError(t, err)
			require.JSONEq(t, `{"Sales": 20, "Tips": 20}`, string(state))
			require.NoError(t, m.server.TakeSnapshot(t.Context(), id))
		})
		require.Equal(t, "the drawer cannot be stored", m.problems(), "a problem of all groups is listed once")
	})
}

// Servers switch between three programs under a hold: the original, one that drops a field, and a faulty one.
func TestPreviousProgramAlwaysFindsItsData(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	atBothLevels(t, func(t *testing.T, level uint64) {
		random := rand.New(rand.NewPCG(seed, level))
		c := startTills(t, 1+2*random.IntN(2), level, shortLog<<(4*random.IntN(2)))
		c.mustUpgrade(server.UpgradeHold)
		for range 30 {
			m := c.members[random.IntN(len(c.members))]
			end := []func(*server.Server) error{byClose, byKill}[random.IntN(2)]
			c.sell(random.IntN(8))
			switch step := random.IntN(8); {
			case step < 3:
				c.restart(m, end, tillProgram{dropsTips: step > 0})
			case step == 3:
				m.takeBackup(random.IntN(2) == 0)
			case step == 4:
				require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			case step == 5 && len(c.members) < 4:
				m = c.addServer(raft.ServerID(len(c.members) + 1))
			case step == 6 && !c.programs[m.id].dropsTips:
				c.tryFaultyProgram(m, end)
			default:
				time.Sleep(5 * time.Second)
			}
			c.requireAllSales(m)
			require.NotContains(t, m.problems(), "differ")
		}
		for _, m := range c.members {
			c.restart(m, byClose, tillProgram{})
			c.requireAllSales(m)
			require.Empty(t, m.problems())
		}
	})
}

// tryFaultyProgram starts a program whose command has changed, and goes back. Any command that it replays must be reported.
func (c *tills) tryFaultyProgram(m *member, end func(*server.Server) error) {
	// Without a peer that runs the same program, only a seal protects the entries.
	if !slices.ContainsFunc(c.others(m), func(other *member) bool { return c.programs[other.id] == c.programs[m.id] }) {
		c.check(server.CheckNow)
	}
	if m.status().Upgrade.Level < wire.LevelSeals {
		c.sell(1) // A dismissal covers the earlier entries.
		m.storeOldRecord(nil)
	}
	time.Sleep(time.Second)
	c.restart(m, end, tillProgram{surcharge: 1})
	require.Equal(c.t, m.executedSales() > 0, m.awaitReplay().ReplayDiffers != "")
	require.NoError(c.t, m.server.TakeSnapshot(c.t.Context(), group))
	c.restart(m, end, tillProgram{})
	c.check(server.CheckDismiss)
}
