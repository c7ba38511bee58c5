package server_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport/memnet"
)

// configureAll gives each server a configuration that lists all servers. initial returns a server's initial members.
func (c *cluster) configureAll(initial func(raft.ServerID) []raft.Member) {
	c.options = func(o *server.Options) {
		identity, err := o.Log.Identity()
		require.NoError(c.t, err)
		var all []raft.Member
		o.Addresses = make(map[raft.ServerID]string)
		for _, m := range c.members {
			o.Addresses[m.id] = memnet.Address(m.id)
			all = append(all, raft.Member{ID: m.id, Address: memnet.Address(m.id)})
		}
		o.Transport, o.Group.Founders = &addressBook{o.Transport, all}, initial(identity.Server)
	}
}

// twoHistories is a pair of groups with one cluster id, whose servers reach each other.
type twoHistories struct {
	*cluster
	side     map[raft.ServerID]int // 0 or 1; a server that has not joined yet is missing
	commands [2][]string
}

func (h *twoHistories) leaderOf(side int) *member {
	for _, m := range h.members {
		if own, ok := h.side[m.id]; ok && own == side && m.status().Role == raft.RoleLeader {
			return m
		}
	}
	h.t.Fatalf("history %d has no leader", side)
	return nil
}

// add asks a leader to add a server, which succeeds only if the server has no other history.
func (h *twoHistories) add(side int, m *member, kind raft.ChangeKind) {
	leader, change := h.leaderOf(side), addVoter(m)
	request := func(kind raft.ChangeKind) error {
		change.Kind = kind
		_, err := leader.server.ChangeMembership(h.t.Context(), group, raft.MembershipChange{Changes: []raft.Change{change}})
		return err
	}
	switch own, joined := h.side[m.id]; {
	case !joined:
		require.NoError(h.t, request(kind))
		h.side[m.id] = side
	case own != side && kind == raft.ChangeAddVoter:
		err := request(kind)
		require.ErrorIs(h.t, err, server.ErrChangeAborted)
		require.ErrorContains(h.t, err, "different history")
		require.False(h.t, leader.status().Membership.Changing())
	case own != side:
		require.NoError(h.t, request(kind)) // A leader does not wait for a learner, but cannot promote this one.
		time.Sleep(time.Second)
		require.ErrorContains(h.t, request(raft.ChangePromote), "different history")
		require.NoError(h.t, request(raft.ChangeRemove))
	}
}

// verify checks that each server has exactly the commands of its own history, and that it reports the other one.
func (h *twoHistories) verify(step int) {
	for side := range h.commands {
		command := fmt.Sprint(side, " ", step)
		_, err := h.leaderOf(side).server.Propose(h.t.Context(), group, []byte(command))
		require.NoError(h.t, err)
		h.commands[side] = append(h.commands[side], command)
	}
	time.Sleep(time.Second)
	for _, m := range h.members {
		if side, ok := h.side[m.id]; ok {
			require.Equal(h.t, h.commands[side], ledgerOf(m.machine).commands(), "server %d", m.id)
			require.Equal(h.t, h.leaderOf(side).status().History, m.status().History)
			require.Empty(h.t, m.status().Refusal)
			require.Contains(h.t, fmt.Sprint(m.server.Status().Troubles), fmt.Sprintf("server %d has a different history", h.leaderOf(1-side).id))
		}
	}
}

func TestTwoHistoriesNeverAffectEachOther(t *testing.T) {
	slowtest.Mark(t)
	for seed := range *identitySeeds {
		inBubble(t, func(t *testing.T) {
			t.Log("seed", seed)
			random := rand.New(rand.NewPCG(seed, 60))
			h := &twoHistories{cluster: newCluster(t, 5), side: map[raft.ServerID]int{1: 0, 2: 1, 3: random.IntN(2)}}
			h.configureAll(func(id raft.ServerID) (initial []raft.Member) {
				for other := raft.ServerID(1); other <= 3 && id <= 3; other++ {
					if h.side[other] == h.side[id] {
						initial = append(initial, raft.Member{ID: other, Address: memnet.Address(other)})
					}
				}
				return initial
			})
			h.start()
			time.Sleep(settleTime)
			for step := range 12 {
				m, side := h.members[random.IntN(5)], random.IntN(2)
				if own, joined := h.side[m.id]; joined && random.IntN(3) == 0 {
					side = own
					m.stop() // This may raise the term of one history above that of the other.
					m.start()
				}
				other := h.leaderOf(1 - side)
				term := other.status().Term
				time.Sleep(settleTime)
				if random.IntN(4) > 0 {
					h.add(side, m, []raft.ChangeKind{raft.ChangeAddVoter, raft.ChangeAddLearner}[random.IntN(2)])
				}
				h.verify(step)
				require.Equal(t, term, other.status().Term, "the other history has changed its term")
			}
		})
	}
}

// A restored server that was never joined accepts a command exactly if no other history of its configuration runs.
func TestBackupRestoredOnSeveralServersNeverHasTwoWriters(t *testing.T) {
	for seed := range *identitySeeds {
		inBubble(t, func(t *testing.T) {
			t.Log("seed", seed)
			random := rand.New(rand.NewPCG(seed, 61))
			source := newCluster(t, 1).start()
			source.propose("saved")
			taken := source.members[0].takeBackup(seed%2 == 0)
			c := newCluster(t, 4)
			c.configureAll(func(raft.ServerID) []raft.Member { return nil })
			restored, joiner := c.members[:3], c.members[3]
			for _, m := range restored {
				require.NoError(t, m.restore(taken, 0))
			}
			joiner.start()
			var grown *member
			for step := range 12 {
				m := restored[random.IntN(3)]
				if m.server != nil {
					m.stop()
					time.Sleep(settleTime)
				} else {
					m.start()
					// The first command must not slip through before the other servers have responded.
					for m.status().Role != raft.RoleLeader && m != grown {
						time.Sleep(time.Millisecond)
					}
				}
				running := slices.DeleteFunc(slices.Clone(restored), func(m *member) bool { return m.server == nil })
				if m.server != nil { // The server that has just started comes first.
					running = append([]*member{m}, slices.DeleteFunc(running, func(o *member) bool { return o == m })...)
				}
				for _, one := range running {
					if one == grown {
						time.Sleep(settleTime)
					}
					_, err := one.server.Propose(t.Context(), group, []byte("new"))
					if len(running) == 1 || one == grown {
						require.NoError(t, err, "step %d", step)
					} else {
						require.ErrorIs(t, err, server.ErrRejected, "step %d", step)
						require.ErrorContains(t, err, "was restored from a backup")
					}
				}
				if step >= 5 && grown == nil && len(running) > 0 {
					grown = running[0]
					for _, kind := range []raft.ChangeKind{raft.ChangeAddLearner, raft.ChangeRemove} {
						change := addVoter(joiner)
						change.Kind = kind
						_, err := grown.server.ChangeMembership(t.Context(), group, raft.MembershipChange{Changes: []raft.Change{change}})
						require.NoError(t, err)
						time.Sleep(time.Second)
					}
					joiner.stop()
				}
			}
		})
	}
}
