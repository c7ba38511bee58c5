package server_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/memlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/memnet"
	"github.com/oarlock/oarlock/transport/tcp"
)

// overTCP makes a cluster use the TCP transport, including its handshakes, over in-memory connections.
func overTCP(c *cluster) {
	c.options = func(o *server.Options) {
		identity, err := o.Log.Identity()
		require.NoError(c.t, err)
		listener, err := c.net.Listen(identity.Server)
		require.NoError(c.t, err)
		through, err := tcp.New(tcp.Options{
			Local: transport.Local{
				Cluster: identity.Cluster, Server: identity.Server, Store: identity.Store, Run: raft.RunID(o.Seed), Address: memnet.Address(identity.Server),
			},
			Listener: listener, Dial: c.net.DialAddress,
		})
		require.NoError(c.t, err)
		if book, joins := o.Transport.(*addressBook); joins {
			o.Transport = &addressBook{through, book.known}
		} else {
			o.Transport = through
		}
		o.Group.JoinTimeout = 5 * time.Second
	}
}

// The operator makes one of four mistakes, and the error must say which.
func TestAbortedChangeExplainsWhyTheNewMemberIsUnreachable(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, overTCP).start()
		c.propose("a")
		leader := c.leader()
		fresh := c.others(leader)[0]
		join := c.addEmptyMember(4, raft.StoreID{4})
		join.joins = true
		join.start()
		abortReason := func(change raft.Change) string {
			t.Helper()
			_, err := c.tryChange(change)
			require.ErrorIs(t, err, server.ErrChangeAborted)
			require.ErrorContains(t, err, "it is unreachable")
			return err.Error()
		}
		add := func(id raft.ServerID, store raft.StoreID, at raft.ServerID) string {
			t.Helper()
			return abortReason(raft.Change{Kind: raft.ChangeAddVoter, Member: raft.Member{ID: id, Store: store, Address: memnet.Address(at)}})
		}
		require.Contains(t, add(4, raft.StoreID{9}, 4), fmt.Sprintf("this is server 4 with store %s, but store %s was expected", raft.StoreID{4}, raft.StoreID{9}))
		require.Contains(t, add(9, raft.StoreID{4}, 4), "this is server 4, not server 9")
		require.Contains(t, add(7, raft.StoreID{7}, 7), "connection refused: server 7 is not listening")

		// The replacement store is formatted as an initial member instead of a joining server.
		fresh.crash(1)
		fresh.log = memlog.New(persistentlog.Identity{Cluster: clusterID, Server: fresh.id, Store: raft.StoreID{33}})
		fresh.dir = t.TempDir()
		time.Sleep(2 * time.Second) // the old store becomes unreachable
		fresh.start()
		text := abortReason(raft.Change{Kind: raft.ChangeReplace, Member: fresh.asMember()})
		require.Contains(t, text, "If its application passes GroupOptions.Founders")
		require.Contains(t, text, "If its store was formatted by `oarlock init`")
		require.Contains(t, text, "run `oarlock join`")
		fresh.stop()
		require.Empty(t, c.leader().status().Refusal, "the leader itself has no problem")

		require.Equal(t, []raft.ServerID{1, 2, 3, 4}, memberIDs(c.mustChange(addVoter(join)).Voters))
	})
}

// A plan reports a new server as reachable only if both its id and its store match.
func TestPlanReportsWhetherANewMemberIsReachable(t *testing.T) {
	for name, over := range map[string]func(*cluster){"memnet": func(*cluster) {}, "tcp": overTCP} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, over).start()
				leader, join := c.leader(), c.join(4, raft.StoreID{4})
				time.Sleep(time.Second) // the new server connects
				reachable := func(m raft.Member) bool {
					plan, err := leader.server.PlanMembership(t.Context(), group, raft.MembershipChange{Changes: []raft.Change{{Kind: raft.ChangeAddVoter, Member: m}}})
					require.NoError(t, err)
					require.NoError(t, plan.Refused)
					k := slices.IndexFunc(plan.Members, func(p raft.PlanMember) bool { return p.Member == m })
					require.GreaterOrEqual(t, k, 0)
					return plan.Members[k].Heard
				}
				named := join.asMember()
				require.True(t, reachable(named))
				other := named
				other.Store = raft.StoreID{9}
				require.False(t, reachable(other), "another store")
				other = named
				other.ID = 9
				require.False(t, reachable(other), "another server")
				join.stop()
				time.Sleep(time.Second)
				require.False(t, reachable(named), "it is down")
			})
		})
	}
}

func TestServerThatWaitsToBeAddedDoesNotHoldARequestForTheMembers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1).start()
		join := c.addEmptyMember(2, raft.StoreID{2})
		join.joins = true
		join.start()
		cl, err := client.New(client.Options{Servers: []string{"joining"}, Dial: func(context.Context, string) (net.Conn, error) {
			near, far := net.Pipe()
			go join.server.ServeConn(far)
			return near, nil
		}})
		require.NoError(t, err)
		defer cl.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
		defer cancel()
		_, err = cl.Members(ctx)
		require.ErrorContains(t, err, "is not a member of group 1 yet")
	})
}

func TestVoterIsGivenUpOnlyAfterItsSuccessorsRestoreHoweverLongThatTakes(t *testing.T) {
	for _, failure := range []error{nil, errors.New("out of room")} {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 1, func(c *cluster) {
				c.options = func(o *server.Options) { o.Group.JoinTimeout, o.Group.SnapshotKeepBytes = time.Second, 1 }
				c.machine = func(*member) statemachine.StateMachine {
					return &hookedRestore{hook: func(restore func() error) error {
						select {
						case <-time.After(20 * time.Second):
						case <-t.Context().Done():
						}
						return errors.Join(restore(), failure)
					}}
				}
			}).start()
			old := c.leader()
			for range 3 {
				c.propose("kept")
				require.NoError(t, old.server.TakeSnapshot(t.Context(), group))
			}
			_, err := c.tryChange(addVoter(c.join(2, raft.StoreID{2})), removeMember(old))
			if failure == nil {
				require.NoError(t, err)
			} else {
				require.ErrorContains(t, err, failure.Error())
			}
			c.propose("more")
		})
	}
}
