package server_test

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/statemachine"
)

// A tray holds items. The command "clear" removes them, "look" changes nothing, and any other command adds one.
type tray struct {
	items       atomic.Int64
	isHollow    bool // its snapshot leaves the items out
	allowsEmpty bool
	snapshots   atomic.Int64
	open        atomic.Int64
}

func (m *tray) Apply(e statemachine.Entry) []byte {
	switch string(e.Command) {
	case "clear":
		m.items.Store(0)
	case "look":
	default:
		m.items.Add(1)
	}
	return fmt.Append(nil, m.items.Load())
}

func (m *tray) Query([]byte) ([]byte, error) { return nil, nil }
func (m *tray) AllowsEmptySnapshots() bool   { return m.allowsEmpty }

type trayImage struct {
	statemachine.Snapshot
	of *tray
}

func (i trayImage) Close() error {
	i.of.open.Add(-1)
	return nil
}

func (m *tray) Snapshot() (statemachine.Snapshot, error) {
	m.snapshots.Add(1)
	if m.open.Add(1) > 1 {
		return nil, fmt.Errorf("%d snapshots are open", m.open.Load())
	}
	if m.isHollow {
		return trayImage{statemachine.Encoded([]byte("0")), m}, nil
	}
	return trayImage{statemachine.Encoded(fmt.Append(nil, m.items.Load())), m}, nil
}

func (m *tray) Restore(from io.Reader) error {
	var items int64
	_, err := fmt.Fscan(from, &items)
	m.items.Store(items)
	return err
}

// withTrays reads *isHollow at each start, so that a test can correct the program.
func withTrays(isHollow *bool) func(*cluster) {
	return func(c *cluster) {
		withSnapshotLimits(500, 1000)(c)
		c.machine = func(*member) statemachine.StateMachine { return &tray{isHollow: *isHollow} }
	}
}

func (c *cluster) requireTrays(items int) {
	require.Equal(c.t, fmt.Sprint(items), c.propose("look"))
	time.Sleep(5 * time.Second)
	synctest.Wait()
	for _, m := range c.members {
		require.EqualValues(c.t, items, m.machine.(*tray).items.Load(), "server %d", m.id)
	}
}

func TestHollowSnapshotsLoseNothingAndSoundOnesAreNeverRefused(t *testing.T) {
	slowtest.Mark(t)
	seed := testcluster.Seed(t)
	for _, isHollow := range []bool{true, false} {
		inBubble(t, func(t *testing.T) {
			r, c := rand.New(rand.NewPCG(seed, 0)), newCluster(t, 3, withTrays(&isHollow)).start()
			for _, m := range c.members[:r.IntN(4)] {
				c.leader()
				time.Sleep(time.Second)
				require.NoError(t, m.server.TakeSnapshot(t.Context(), group), "no command was executed")
				m.stop()
				m.start()
			}
			time.Sleep(time.Second)
			c.propose("add")
			items := 1
			for range 40 {
				switch m := c.members[r.IntN(3)]; r.IntN(8) {
				case 0:
					c.requireTrays(items)
					m.crash(r.Uint64())
					m.start()
				case 1: // The log passes the stopped server, unless snapshots are hollow.
					m.stop()
					for range 6 {
						c.propose(strings.Repeat("add", 200))
					}
					items += 6
					m.start()
				case 2, 3:
					c.requireTrays(items)
					if err := m.server.TakeSnapshot(t.Context(), group); isHollow {
						require.ErrorIs(t, err, apply.ErrHollow)
					} else {
						require.NoError(t, err)
						require.Empty(t, m.problems())
					}
				case 4, 5:
					c.propose("clear")
					items = 0
				default:
					c.propose("add")
					items++
				}
			}
			c.requireTrays(items)
		})
	}
}

func TestLogThatGrowsForAHollowSnapshotIsAProblemUntilTheProgramIsCorrected(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		isHollow := true
		c := newCluster(t, 1, withTrays(&isHollow)).start()
		m := c.leader()
		c.propose("add")
		require.ErrorIs(t, m.server.TakeSnapshot(t.Context(), group), apply.ErrHollow)
		require.Empty(t, m.problems(), "the log is short")
		for range 5 {
			c.propose(strings.Repeat("add", 200))
		}
		c.requireTrays(6)
		require.Regexp(t, "its log grows.*AllowsEmptySnapshots", fmt.Sprint(m.problems()))
		m.stop()
		isHollow = false
		m.start()
		c.requireTrays(6)
		require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
		require.Empty(t, m.problems())
	})
}

func TestBackupOfAHollowMachineHasItsLog(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, withTrays(new(true))).start()
		c.propose("add")
		c.propose("add")
		var file bytes.Buffer
		_, err := c.newClient().Backup(t.Context(), &file, client.BackupOptions{})
		require.NoError(t, err)
		for _, isHollow := range []bool{true, false} {
			restored := restoreCluster(t, file.Bytes(), 0, withTrays(&isHollow))
			restored.requireTrays(2)
			restored.members[0].stop()
			restored.members[0].start()
			restored.requireTrays(2)
		}
		unused := newCluster(t, 1, withTrays(new(true))).start()
		for range 5 { // A rollback needs a cluster that is ahead of the backup.
			m := unused.leader()
			m.stop()
			m.start()
		}
		unused.leader()
		time.Sleep(time.Second)
		require.ErrorContains(t, unused.rollBackTo(file.Bytes(), 0, client.RollbackOptions{}), "equals that of its empty state")
	})
}

func TestTrialsOfSnapshotsEndWithTheFirstDifference(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) { c.machine = func(*member) statemachine.StateMachine { return new(tray) } }).start()
		m := c.leader()
		synctest.Wait()
		for _, command := range []string{"look", "look", "look", "add", "clear", "look", "look", "look"} {
			c.propose(command)
		}
		require.EqualValues(t, 1+4, m.machine.(*tray).snapshots.Load())
		for range 2 {
			require.NoError(t, m.server.TakeSnapshot(t.Context(), group))
			m.stop()
			m.start()
			c.requireTrays(0)
			require.Zero(t, m.machine.(*tray).snapshots.Load(), "the store is trusted")
		}
	})
}

func TestMachineWithoutStateCanAllowEmptySnapshots(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine { return &tray{allowsEmpty: true} }
		}).start()
		c.propose("look")
		require.NoError(t, c.leader().server.TakeSnapshot(t.Context(), group))
	})
}

type hollowDurableLedger struct{ durableLedger }

func (*hollowDurableLedger) Snapshot() (statemachine.Snapshot, error) { return new(ledger).Snapshot() }

func TestDurableMachineWithHollowSnapshotsIsWatchedAcrossRestarts(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.machine = func(m *member) statemachine.StateMachine { return &hollowDurableLedger{durableLedger{disk: &m.disk}} }
		}).start()
		restart := func() *member {
			m := c.leader()
			synctest.Wait()
			m.stop()
			m.start()
			return c.leader()
		}
		require.NoError(t, restart().server.TakeSnapshot(t.Context(), group))
		c.propose("one")
		require.ErrorIs(t, restart().server.TakeSnapshot(t.Context(), group), apply.ErrHollow)
	})
}
