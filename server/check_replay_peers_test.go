package server_test

import (
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// awaitReplay waits as `oarlock member wait` does.
func (m *member) awaitReplay() server.CheckStatus {
	for began := time.Now(); m.checks().ReplayPending; time.Sleep(100 * time.Millisecond) {
		require.Less(m.cluster.t, time.Since(began), time.Minute, "the comparison does not end")
	}
	return m.checks()
}

// hasSealOf reports whether a program has sealed the state at an entry or a later one.
func (m *member) hasSealOf(program tillProgram, entry raft.Index) bool {
	return slices.ContainsFunc(m.marksInLog(), func(mark apply.Mark) bool {
		return mark.Seal != nil && mark.Seal.Hash.Build == program.build() && mark.Seal.Hash.Index >= entry
	})
}

// No routine check runs, so seals cover few sales.
func TestRolloutComparesUnhashedEntriesWithThePreviousProgramOrNamesThem(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	hasNamed := false
	for round := range 8 {
		inBubble(t, func(t *testing.T) {
			c := startTills(t, 1+round%4, wire.LevelMax, longLog)
			c.options = func(o *server.Options) { o.Group.CheckInterval = time.Hour }
			old := tillProgram{slowness: time.Duration(round/4) * 8 * time.Second}
			for _, m := range c.members {
				c.restart(m, byKill, old)
			}
			c.sell(1 + random.IntN(3))
			time.Sleep(time.Second)
			order := random.Perm(len(c.members))
			if len(order) == 4 {
				c.members[order[0]].stopBy(byKill)
				order = order[1:]
			}
			for i, k := range order {
				m, last := c.members[k], i == len(order)-1
				if !last && (i == 0 || random.IntN(2) == 0) {
					c.restart(m, byKill, tillProgram{surcharge: 1})
					require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
					require.Contains(t, m.awaitReplay().ReplayDiffers, "start the previous program again")
				}
				sale := c.leader().status().Next // or a later entry
				c.sell(1)
				synctest.Wait() // A sale needs only a majority. Unless this server has stored it too, it has nothing to replay.
				c.restart(m, byKill, tillProgram{release: 2})
				found := m.awaitReplay()
				c.requireAllSales(m)
				require.Empty(t, found.ReplayDiffers)
				isUnchecked := last && !m.hasSealOf(old, sale) // A mixed group may have sealed the sale before its answer.
				hasNamed = hasNamed || isUnchecked && len(order) > 1
				require.Equal(t, isUnchecked, found.ReplayUnchecked != "", "round %d, step %d", round, i)
				require.Equal(t, isUnchecked, strings.Contains(m.noteText(), "a new program has executed entries"))
				require.Equal(t, isUnchecked, len(c.check(server.CheckNow).Unchecked) == 1)
				require.Empty(t, c.check(server.CheckDismiss).Unchecked)
				require.Empty(t, m.noteText()+m.problems())
				c.sell(1)
			}
		})
	}
	require.True(t, hasNamed)
}

func TestRolloutWithLastSnapshotsLeavesNothingUnchecked(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 3, wire.LevelMax, longLog)
		c.sell(2)
		time.Sleep(time.Second)
		for _, m := range c.members {
			c.restart(m, byClose, tillProgram{surcharge: 1})
			require.False(t, m.checks().ReplayPending)
			require.Empty(t, m.noteText())
		}
	})
}

func TestRolloutWithCleanStopsUnderLoadLeavesNothingUnchecked(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for round := range 8 {
		inBubble(t, func(t *testing.T) {
			c := startTills(t, 3, bothLevels[round%2], longLog)
			c.options = func(o *server.Options) { o.Group.CheckInterval = time.Hour }
			c.check(server.CheckNow) // Below level 4, the first check names the trusted build.
			for release := range 3 {
				for _, k := range random.Perm(3) {
					m, closing := c.members[k], c.members[k].server
					if m == c.leader() {
						require.NoError(t, closing.TransferLeadership(t.Context(), group, c.others(m)[0].id))
					}
					c.sell(1)
					leader, during := c.leader().server, random.IntN(3)
					var selling sync.WaitGroup
					selling.Go(func() {
						for range during {
							time.Sleep(20 * time.Millisecond)
							assert.NoError(t, errorOf(leader.Propose(t.Context(), group, []byte("sale"))))
						}
					})
					m.stopBy(byClose)
					selling.Wait()
					c.sales += during
					c.sell(random.IntN(2))
					c.programs[m.id] = tillProgram{release: release, slowness: 50 * time.Millisecond}
					m.start()
					time.Sleep(time.Second)
					require.Empty(t, m.awaitReplay().ReplayUnchecked+m.noteText()+m.problems(), "round %d, release %d", round, release)
					c.requireAllSales(m)
				}
			}
			// A clean stop must not excuse the entries of a later run.
			c.check(server.CheckNow) // Until the trust has moved, the sale would be sealed at once.
			c.sell(1)
			time.Sleep(time.Second)
			for _, m := range c.members {
				m.stopBy(byKill)
				c.programs[m.id] = tillProgram{release: 9}
			}
			for _, m := range c.members {
				m.start()
			}
			time.Sleep(time.Second)
			for _, m := range c.members {
				require.NotEmpty(t, m.awaitReplay().ReplayUnchecked, "round %d", round)
			}
		})
	}
}

func TestEqualHashConfirmsAProgramThatLacksAnActiveItem(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 1, wire.LevelMax, longLog)
		m, full := c.members[0], tillProgram{extra: "refund", hasTables: true}
		c.restart(m, byClose, full)
		time.Sleep(5 * time.Second)
		c.mustUpgrade(server.UpgradeHold)
		for _, next := range []tillProgram{{hasTables: true}, full} {
			c.sell(2)
			c.check(server.CheckNow)
			c.restart(m, byKill, next)
			require.Empty(t, m.awaitReplay().ReplayUnchecked+m.noteText()+m.problems())
		}
		c.restart(m, byKill, tillProgram{surcharge: 1, hasTables: true})
		require.NotEmpty(t, m.awaitReplay().ReplayDiffers, "the remaining fields are compared")
	})
}

func TestChecksNameWhatTheyLeaveOut(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := startTills(t, 2, wire.LevelMax, longLog)
		m := c.members[0]
		c.restart(m, byKill, tillProgram{unhashed: "the drawer", slowness: 2 * time.Second})
		time.Sleep(20 * time.Second)
		c.sell(1) // An idle group has no routine check.
		time.Sleep(20 * time.Second)
		result := c.check(server.CheckNow)
		require.True(t, result.Agrees())
		require.Equal(t, []string{"the state checks do not compare the drawer"}, result.Unchecked)
		require.Contains(t, m.noteText(), result.Unchecked[0])
		require.Contains(t, m.noteText(), "compared only minutes apart")
		require.Empty(t, m.problems()+c.members[1].noteText())
	})
}
