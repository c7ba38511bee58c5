package server_test

import (
	"errors"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
)

// tableLedger rejects commands without a schema, as a layer with tables does.
type tableLedger struct {
	statemachine.StateMachine
	hasSchema bool
}

func (*tableLedger) DeclaresTables() bool        { return true }
func (*tableLedger) Schema() []string            { return []string{"a table"} }
func (*tableLedger) ChangeSchema([]string) error { return nil }

func (l *tableLedger) SetSchema(active statemachine.Schema) error {
	l.hasSchema = active.Items != nil
	return nil
}

func (l *tableLedger) Admit([]byte) error {
	if !l.hasSchema {
		return errors.New("no schema")
	}
	return nil
}

// lateReports drops all notices for a while.
type lateReports struct {
	transport.Transport
	until time.Time
}

func (l lateReports) Send(messages []raft.Message) {
	l.Transport.Send(slices.DeleteFunc(slices.Clone(messages), func(m raft.Message) bool {
		return m.Type == raft.MessageNotice && time.Now().Before(l.until)
	}))
}

func TestCommandsForTablesAreRejectedOnlyIfNoFirstSchemaCanCome(t *testing.T) {
	for _, manual := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c, until := newCluster(t, 3), time.Now().Add(20*time.Second)
			c.options = func(o *server.Options) {
				o.Group.StateMachine, o.Group.InternalKeepsLevel = &tableLedger{StateMachine: o.Group.StateMachine}, manual
				o.Transport = lateReports{o.Transport, until}
			}
			c.start()
			_, err := c.leader().server.Propose(t.Context(), raft.DefaultGroup, []byte("early"))
			if manual {
				require.ErrorIs(t, err, server.ErrRejected)
				return
			}
			require.ErrorIs(t, err, server.ErrNotReady)
			require.ErrorContains(t, err, "waits for its first schema")
			time.Sleep(30 * time.Second) // virtual
			c.propose("late")
		})
	}
}

// restartTogether kills the given members, closes the others, and then starts a program on all.
func (c *tills) restartTogether(killed []*member, program tillProgram) {
	for _, m := range c.members {
		if slices.Contains(killed, m) {
			m.stopBy(byKill)
		} else {
			m.stopBy(byClose)
		}
		c.programs[m.id] = program
	}
	for _, m := range c.members {
		m.start()
	}
	time.Sleep(time.Minute)
}

// The faulty release is like one that replays a move into a table without the map: its commands add no rows.
func TestRemovalWaitsExactlyWhileAReplayHasLostRows(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for round := range 18 {
		inBubble(t, func(t *testing.T) {
			c := startTills(t, 1+round/6, bothLevels[random.Uint64N(2)], longLog)
			previous := tillProgram{hasTables: true}
			c.restartTogether(nil, previous)
			c.sell(1 + random.IntN(3))
			c.check(server.CheckNow)
			time.Sleep(time.Second)
			for _, m := range c.members {
				if m.status().Upgrade.Level < wire.LevelSeals {
					m.storeOldRecord(nil)
				}
			}

			next := tillProgram{hasTables: true, dropsTips: true, slowness: time.Duration(random.IntN(2)) * time.Second}
			killed := c.members[random.IntN(len(c.members)):]
			if isFaulty := round%3 > 0; isFaulty {
				faulty := next
				faulty.surcharge = -1
				c.restartTogether(killed, faulty)
				status := c.mustUpgrade(server.UpgradeShow)
				require.Equal(t, 2, status.SchemaItems, "round %d", round)
				require.GreaterOrEqual(t, len(status.Blockers), len(killed))
			}
			if acceptsLoss := round%3 == 2; acceptsLoss {
				c.check(server.CheckDismiss)
				time.Sleep(time.Minute)
			} else {
				for _, program := range []tillProgram{previous, next} {
					c.restartTogether(killed, program)
					for _, m := range c.members {
						c.requireAllSales(m)
					}
				}
			}
			status := c.mustUpgrade(server.UpgradeShow)
			require.Equal(t, 1, status.SchemaItems, "round %d", round)
			require.Empty(t, status.Blockers)
		})
	}
}

// A member reports its program at its start, when its replay is still unconfirmed. Under a hold, that report becomes outdated.
func TestReleaseOfAHoldNamesNoBlockerAfterACorrectRemoval(t *testing.T) {
	slowtest.Mark(t)
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for round := range 4 {
		inBubble(t, func(t *testing.T) {
			c := startTills(t, 2+round, bothLevels[random.Uint64N(2)], longLog)
			c.restartTogether(nil, tillProgram{hasTables: true})
			c.sell(1 + random.IntN(3))
			c.mustUpgrade(server.UpgradeHold)
			for _, i := range random.Perm(len(c.members)) {
				c.restart(c.members[i], byClose, tillProgram{hasTables: true, dropsTips: true})
				time.Sleep(10 * time.Second)
			}
			require.Equal(t, 2, c.mustUpgrade(server.UpgradeShow).SchemaItems, "round %d", round)
			status := c.mustUpgrade(server.UpgradeRelease)
			require.Empty(t, status.Blockers, "round %d", round)
			require.Equal(t, 1, status.SchemaItems, "round %d", round)
		})
	}
}
