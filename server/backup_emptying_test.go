package server_test

import (
	"encoding/json"
	"fmt"
	"hash/crc32"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// stock counts its commands by name.
type stock struct {
	Items map[string]int
	Total int `json:",omitempty"`

	stockProgram
	snapshots, restores int
}

type stockProgram struct {
	merges  bool   // Restore keeps the items that the snapshot lacks
	resets  bool   // even so, it resets the total
	hashed  bool   // there is a state hash
	varies  bool   // each snapshot is longer than the previous one
	noisy   bool   // the hash counts the restores
	padding string // changes the snapshots and the hash
}

func (p stockProgram) runOn(c *cluster) {
	c.machine = func(*member) statemachine.StateMachine {
		s := &stock{Items: map[string]int{}, stockProgram: p}
		if p.hashed {
			return hashedStock{s}
		}
		return s
	}
}

func (s *stock) Apply(e statemachine.Entry) []byte {
	s.Items[string(e.Command)]++
	s.Total++
	if string(e.Command) == "clear" {
		s.Items, s.Total = map[string]int{}, 0
	}
	return nil
}

func (s *stock) Query([]byte) ([]byte, error) { return fmt.Append(nil, s.Items, s.Total), nil }

func (s *stock) Snapshot() (statemachine.Snapshot, error) {
	if s.varies {
		s.snapshots++
	}
	data, err := json.Marshal(s)
	return ledgerImage{append(data, s.padding+strings.Repeat(" ", s.snapshots)...)}, err
}

func (s *stock) Restore(r io.Reader) error {
	if s.noisy {
		s.restores++
	}
	if !s.merges {
		clear(s.Items)
	}
	if !s.merges || s.resets {
		s.Total = 0
	}
	return json.NewDecoder(r).Decode(s)
}

type hashedStock struct{ *stock }

func (s hashedStock) StateHash() uint64 {
	return uint64(crc32.ChecksumIEEE(fmt.Append(nil, s.Items, s.Total, s.padding, s.restores)))
}

func (m *member) noteText() string { return strings.Join(m.server.Status().Notes, "\n") }

func (m *member) noteKinds() (kinds []wire.Kind) {
	status := m.server.Status()
	for _, note := range status.Notes {
		kinds = append(kinds, status.Kinds.Of(note))
	}
	return kinds
}

// consent lets a rollback continue despite a suspicion.
var consent = client.RollbackOptions{AcceptLoss: true}

func TestRollbackNeedsConsentOnSuspicionThatRestoreKeepsOldDataAndIsRefusedOnProof(t *testing.T) {
	slowtest.Mark(t)
	for bits := range 1 << 6 {
		p := stockProgram{merges: bits&1 != 0, resets: bits&2 != 0, hashed: bits&4 != 0, varies: bits&8 != 0}
		upgraded, cleared := bits&16 != 0, bits&32 != 0
		p.noisy = p.resets && !p.merges
		if p.noisy && (p.varies || !p.hashed) || cleared && p.merges {
			continue
		}
		t.Run(fmt.Sprintf("%+v upgraded %t cleared %t", p, upgraded, cleared), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 1, p.runOn).start()
				m := c.leader()
				state := func() string {
					answer, err := c.leader().server.Query(t.Context(), group, nil)
					require.NoError(t, err)
					return string(answer)
				}
				c.propose("nail")
				file, want := m.takeBackup(true), state()
				c.propose(strings.Repeat("screw", 100))
				if cleared {
					c.propose("clear")
				}
				if upgraded {
					m.stop()
					p.padding = "  "
					p.runOn(c)
					m.start()
				}
				before := state()
				err := c.rollBackTo(file, 0, client.RollbackOptions{})
				if p.merges {
					require.ErrorIs(t, err, client.ErrRollback)
					require.ErrorContains(t, err, "--accept-loss")
					require.Equal(t, before, state())
					require.Empty(t, m.replayFiles())
					err = c.rollBackTo(file, 0, consent)
				}
				synctest.Wait()
				switch {
				case !p.merges:
					require.NoError(t, err)
					require.Equal(t, want, state())
					require.Empty(t, m.noteText())
				case !p.hashed && (p.resets || p.varies):
					require.NoError(t, err)
					require.Contains(t, m.noteKinds(), wire.KindMaybeNotEmpty)
				default:
					require.ErrorContains(t, err, "did not empty the state machine")
					require.Equal(t, p.varies, m.server.Err() != nil, "the replica stops unless its state is provably as before")
					if p.varies {
						m.crash(0)
						m.start()
					}
					require.Equal(t, before, state())
					require.Empty(t, m.replayFiles())
				}
			})
		})
	}
}

// wornStock writes longer snapshots once it has executed a command, also if it is empty again.
type wornStock struct {
	*stock
	extraBytes int
}

func (s wornStock) Apply(e statemachine.Entry) []byte {
	s.padding = strings.Repeat(" ", s.extraBytes)
	return s.stock.Apply(e)
}

func TestRollbackWithConsentAcceptsAnEmptiedStateThatIsLongerThanANewOne(t *testing.T) {
	for _, test := range []struct {
		command, want string
		extraBytes    int
	}{{"nail", "map[nail:1] 1", 4096}, {"clear", "map[] 0", 20}} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, func(c *cluster) {
				c.machine = func(*member) statemachine.StateMachine {
					return wornStock{&stock{Items: map[string]int{}}, test.extraBytes}
				}
			}).start()
			c.propose(test.command)
			file := c.leader().takeBackup(true)
			c.propose("clear")
			require.ErrorContains(t, c.rollBackTo(file, 0, client.RollbackOptions{}), "--accept-loss")
			require.NoError(t, c.leader().server.Err(), "a suspicion stops no replica")
			require.NoError(t, c.rollBackTo(file, 0, consent))
			state, err := c.leader().server.Query(t.Context(), group, nil)
			require.NoError(t, err)
			require.Equal(t, test.want, string(state))
		})
	}
}

// pickyStock holds its lock for as long as a snapshot is open, and cannot hash an empty state.
type pickyStock struct {
	hashedStock
	t    *testing.T
	lock chan struct{}
}

type lockingImage struct {
	statemachine.Snapshot
	lock chan struct{}
}

func (s pickyStock) Snapshot() (statemachine.Snapshot, error) {
	s.lock <- struct{}{}
	image, err := s.hashedStock.Snapshot()
	return lockingImage{image, s.lock}, err
}

func (i lockingImage) Close() error {
	<-i.lock
	return nil
}

func (s pickyStock) StateHash() uint64 {
	s.lock <- struct{}{}
	defer func() { <-s.lock }()
	assert.NotEmpty(s.t, s.Items, "the server has hashed an empty state")
	return s.hashedStock.StateHash()
}

func TestNeitherStartNorRollbackHashesTheEmptyState(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine {
				return pickyStock{hashedStock{&stock{Items: map[string]int{}}}, t, make(chan struct{}, 1)}
			}
		}).start()
		c.propose("nail")
		file := c.leader().takeBackup(true)
		c.propose("screw")
		require.NoError(t, c.rollBackTo(file, 0, client.RollbackOptions{}))
	})
}

// markedStock is like a database into which the server writes after each Restore: its snapshot and hash show that.
type markedStock struct{ hashedStock }

func (s markedStock) Restore(r io.Reader) error {
	s.padding = strings.Repeat(" ", 40)
	return s.hashedStock.Restore(r)
}

func TestRollbackAcceptsAnEmptiedStateWithAnotherHashThanANewOne(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1, func(c *cluster) {
			c.machine = func(*member) statemachine.StateMachine {
				return markedStock{hashedStock{&stock{Items: map[string]int{}}}}
			}
		}).start()
		m := c.leader()
		c.propose("nail")
		file := m.takeBackup(true)
		c.propose("screw")
		require.NoError(t, c.rollBackTo(file, 0, client.RollbackOptions{}))
		state, err := m.server.Query(t.Context(), group, nil)
		require.NoError(t, err)
		require.Equal(t, "map[nail:1] 1", string(state))
		require.Empty(t, m.noteText())
	})
}

// setStock stores each name once, so that a repeated command adds no item.
type setStock struct {
	hashedStock
	counts bool
}

func (s setStock) Apply(e statemachine.Entry) []byte {
	s.Items[string(e.Command)] = 1
	if s.counts {
		s.Total++
	}
	return nil
}

// The second Restore proves nothing here, because the backup's entries add no item that the first one has not kept.
func TestRollbackNeedsConsentAndGetsANoteIfRestoreKeepsASmallState(t *testing.T) {
	for _, resetsTotal := range []bool{false, true} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, func(c *cluster) {
				c.machine = func(*member) statemachine.StateMachine {
					s := &stock{Items: map[string]int{}, stockProgram: stockProgram{merges: true, resets: resetsTotal}}
					return setStock{hashedStock{s}, resetsTotal}
				}
			}).start()
			c.propose("nail")
			file := c.leader().takeBackup(true)
			c.propose("screw")
			require.ErrorContains(t, c.rollBackTo(file, 0, client.RollbackOptions{}), "--accept-loss")
			require.NoError(t, c.rollBackTo(file, 0, consent))
			synctest.Wait()
			require.Contains(t, c.leader().noteKinds(), wire.KindMaybeNotEmpty)
		})
	}
}

// lockedStock stores each name once, and uses its total as a lock.
type lockedStock struct{ hashedStock }

func (s lockedStock) Apply(e statemachine.Entry) []byte {
	switch command := string(e.Command); command {
	case "lock":
		s.Total = 1
	case "unlock":
		s.Total = 0
	default:
		s.Items[command] = 1
	}
	return nil
}

// Restore resets the lock, but keeps the items. Neither backup's entries show that.
func TestRollbackIsRefusedIfRestoreLeavesALargeStateUnchanged(t *testing.T) {
	for _, commands := range [][]string{nil, {"lock", "nail", "unlock"}} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, func(c *cluster) {
				c.machine = func(*member) statemachine.StateMachine {
					return lockedStock{hashedStock{&stock{Items: map[string]int{}, stockProgram: stockProgram{merges: true, resets: true}}}}
				}
			}).start()
			for _, command := range commands {
				c.propose(command)
			}
			file := c.leader().takeBackup(true)
			c.propose(strings.Repeat("screw", 100))
			require.ErrorContains(t, c.rollBackTo(file, 0, consent), "restoring a snapshot did not empty the state machine")
		})
	}
}

func TestRollbackToASnapshotNeedsConsentIfRestoreKeepsALargeState(t *testing.T) {
	for _, p := range []stockProgram{{}, {hashed: true, varies: true}, {merges: true}, {merges: true, hashed: true}} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, p.runOn).start()
			c.propose("nail")
			file, want := c.leader().takeBackup(false), "map[nail:1] 1"
			long := strings.Repeat("screw", 1000)
			c.propose(long)
			if err := c.rollBackTo(file, 0, client.RollbackOptions{}); p.merges {
				require.ErrorContains(t, err, "--accept-loss")
				want = "map[nail:1 " + long + ":1] 2"
			} else {
				require.NoError(t, err)
			}
			state, err := c.leader().server.Query(t.Context(), group, nil)
			require.NoError(t, err)
			require.Equal(t, want, string(state))
			require.NoError(t, c.rollBackTo(file, 0, consent))
		})
	}
}
