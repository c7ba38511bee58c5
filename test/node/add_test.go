package oarlock_test

import (
	"context"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node/certs"
	"github.com/oarlock/oarlock/internal/remote"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// beginForProduction bootstraps the cluster, and restarts its servers with NoBootstrap.
func (c *listedCluster) beginForProduction(ids ...oarlock.ServerID) {
	c.run(ids...)
	c.requireOneHistory()
	c.Stop(ids...)
	change := c.change
	c.change = func(o *oarlock.Options) {
		change(o)
		o.NoBootstrap = true
	}
	c.run(ids...)
	c.requireOneHistory()
}

// runUnlisted starts a server that may not bootstrap, with a list of itself and the others.
func (c *listedCluster) runUnlisted(id oarlock.ServerID, others ...oarlock.Member) oarlock.Member {
	o, self := c.options(id), oarlock.Member{ID: id, Address: c.Address(id)}
	o.NoBootstrap = true
	c.Add(id)(oarlock.Run(c.ctx, o, append(others, self)...))
	return self
}

func (c *listedCluster) requireVoters(ids ...oarlock.ServerID) {
	c.requireOneHistory()
	testcluster.Wait(c.t, "the voters", func() bool { return slices.Equal(ids, c.Nodes[1].Status().Voters) })
}

func changeOf(kind raft.ChangeKind, m oarlock.Member, more ...raft.Change) raft.MembershipChange {
	return raft.MembershipChange{Changes: append(more, raft.Change{Kind: kind, Member: m})}
}

func TestConcurrentAdditionsOfWaitingServersAllSucceed(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.change = func(o *oarlock.Options) {
		o.OpenGroups = func(open func(uint64, oarlock.StateMachine, ...oarlock.ServerID) error) error {
			return open(2, c.model.New(), o.ID)
		}
	}
	c.beginForProduction(1)
	first, results := c.Nodes[1], make(chan error)
	added := []oarlock.Member{c.runUnlisted(2), c.runUnlisted(3), c.runUnlisted(4, c.members...)}
	c.requireWaiting(2, "oarlock member add 2@"+c.Address(2))
	for _, m := range added {
		go func() { results <- first.Add(c.ctx, m) }()
	}
	for range added {
		require.NoError(t, <-results)
	}
	c.requireVoters(1, 2, 3, 4)
	second, _ := first.Server().GroupStatus(2)
	require.Len(t, second.Membership.Voters, 4)
	require.NoError(t, c.Nodes[3].Add(c.ctx, added...), "a repetition")
	require.NoError(t, first.Remove(c.ctx, 4))
	testcluster.Wait(t, "the removal", func() bool { return c.Nodes[4].Status().Role == "removed" })
	require.ErrorContains(t, first.Add(c.ctx, added[2]), "it was removed")

	c.Stop(1, 2, 3, 4)
	c.run(1)
	c.runUnlisted(2)
	c.runUnlisted(3)
	c.requireOneHistory()
}

func TestOneChangeInvitesSeveralServersOrNamesTheOneThatRefuses(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.beginForProduction(1)
	first := c.Nodes[1].Client()
	add := func(a, b oarlock.Member) error {
		change := changeOf(raft.ChangeAddVoter, b, raft.Change{Kind: raft.ChangeAddVoter, Member: a})
		_, err := first.ChangeAllGroups(c.ctx, change, client.AllGroupsOptions{})
		return err
	}
	second, third := c.runUnlisted(2), c.runUnlisted(3)
	c.members, c.change = c.Members(5)[4:], func(*oarlock.Options) {}
	c.run(5)
	require.NoError(t, c.Nodes[5].WaitReady(c.ctx))
	require.ErrorContains(t, add(second, c.runUnlisted(4, c.members...)), "cannot invite server 4")
	require.Equal(t, []oarlock.ServerID{1}, c.Nodes[1].Status().Voters)
	c.Stop(4, 5)

	require.NoError(t, add(second, third))
	testcluster.Wait(t, "the voters", func() bool { return slices.Equal([]oarlock.ServerID{1, 2, 3}, c.Nodes[1].Status().Voters) })
}

func TestAdditionOfAWaitingServerOutlastsAnOpenChange(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.beginForProduction(1)
	first, blocked, result := c.Nodes[1], make(chan error), make(chan error)
	absent := oarlock.Member{ID: 8, Store: raft.StoreID{8}, Address: c.Address(8)}
	go func() { blocked <- first.Add(c.ctx, absent) }()
	testcluster.Wait(t, "the open change", func() bool { return len(first.Status().Members) == 2 })
	waiting := c.runUnlisted(2)
	go func() {
		_, err := first.Client().ChangeAllGroups(c.ctx, changeOf(raft.ChangeAddVoter, waiting), client.AllGroupsOptions{RetryTime: -1})
		result <- err
	}()
	require.ErrorIs(t, first.Add(c.ctx, oarlock.Member{ID: 9, Store: raft.StoreID{9}, Address: c.Address(9)}), client.ErrChangeOpen)
	_, err := first.Client().ChangeMembership(c.ctx, raft.MembershipChange{Cancel: true})
	require.NoError(t, err)
	require.ErrorIs(t, <-blocked, client.ErrChangeAborted)
	require.NoError(t, <-result)
	c.requireVoters(1, 2)
}

func TestMemberThatHasJoinedNeedsNoBootstrapToo(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.beginForProduction(1)
	require.NoError(t, c.Nodes[1].Add(c.ctx, c.runUnlisted(2)))
	c.Stop(2)
	c.members, c.change = c.Members(2)[1:], func(*oarlock.Options) {}
	c.run(2)
	c.requireOneHistory()
	waiting := c.runUnlisted(3)
	for _, kind := range []raft.ChangeKind{raft.ChangeAddVoter, raft.ChangeAddLearner} {
		_, err := c.Nodes[1].Client().ChangeMembership(c.ctx, changeOf(kind, waiting))
		require.ErrorIs(t, err, client.ErrChangeImpossible)
		require.Regexp(t, `servers \[2\] do not list server 3.*NoBootstrap`, err.Error())
		plan, err := c.Nodes[1].Client().PlanMembership(c.ctx, changeOf(kind, waiting))
		require.NoError(t, err)
		require.ErrorContains(t, plan.Refused, "NoBootstrap")
	}
	c.requireWaiting(3, "holds no store")
}

func TestWaitingServerReplacesADeadVoterOrALostDisk(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	cluster := raft.ClusterID{7}
	files := testcluster.NewAuthority(t).Issue("server", certs.ServerURI(cluster))
	c.change = func(o *oarlock.Options) {
		o.Cluster, o.TLS, o.ClientAddress = cluster.String(), oarlock.TLS(files), c.Address(o.ID+10)
	}
	c.beginForProduction(1, 2, 3)
	c.Stop(3)
	through, patient := c.Nodes[1].Client(), client.AllGroupsOptions{RetryTime: time.Minute}
	swap := changeOf(raft.ChangeAddVoter, c.runUnlisted(4), raft.Change{Kind: raft.ChangeRemove, Member: raft.Member{ID: 3}})
	parts, err := through.ChangeAllGroups(c.ctx, swap, patient)
	require.NoError(t, err)
	require.Equal(t, []oarlock.ServerID{3}, parts[0].Unchecked)
	c.requireVoters(1, 2, 4)

	c.Stop(2)
	c.loseDisks(2)
	require.ErrorContains(t, c.Nodes[1].Add(c.ctx, c.runUnlisted(2)), "already exists with a different store")
	c.requireWaiting(2, "holds no store")
	_, err = through.ChangeAllGroups(c.ctx, changeOf(raft.ChangeReplace, oarlock.Member{ID: 2}), patient)
	require.NoError(t, err)
	_, err = through.ChangeMembership(c.ctx, changeOf(raft.ChangeAddLearner, c.runUnlisted(5)))
	require.NoError(t, err)
	c.requireVoters(1, 2, 4)
}

func TestServerRefusesAnInvitationThatDoesNotFit(t *testing.T) {
	c := newListedCluster(t, 1)
	c.beginForProduction(1)
	first := c.Nodes[1]
	c.runUnlisted(2)
	require.ErrorContains(t, first.Add(c.ctx, oarlock.Member{ID: 3, Address: c.Address(2)}), "server 2 answers at")
	_, err := first.Client().ChangeMembership(c.ctx, changeOf(raft.ChangeAddLearner, oarlock.Member{ID: 2, Store: raft.StoreID{2}, Address: c.Address(9)}))
	require.NoError(t, err)
	cluster := first.Server().Status().Identity.Cluster
	group, _ := first.Server().GroupStatus(raft.DefaultGroup)
	members := []wire.ClientAddress{{ID: 1, Address: c.Address(1)}}
	stream := remote.Stream{Address: c.Address(2), Dialer: remote.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", address)
	}}}
	defer stream.Close()
	for reason, invitation := range map[string]wire.Invitation{
		"is not for server 2": {Server: 2, History: group.History, Members: members},
		"reaches no member":   {Cluster: cluster[:], Server: 2, History: "another", Members: members},
		"names 1025 members":  {Cluster: cluster[:], Server: 2, Members: slices.Repeat(members, wire.MembersMax+1)},
		"a different store":   {Cluster: cluster[:], Server: 2, History: group.History, Members: members},
	} {
		body, err := wire.EncodeClientValue(invitation)
		require.NoError(t, err)
		_, err = stream.Call(c.ctx, wire.ClientRequest{Method: wire.MethodInvite, Group: raft.DefaultGroup, Body: body})
		require.ErrorContains(t, err, reason)
	}
	c.requireWaiting(2, "holds no store")

	c.members, c.change = c.Members(3)[2:], func(*oarlock.Options) {}
	c.run(3)
	require.NoError(t, c.Nodes[3].WaitReady(c.ctx))
	require.ErrorContains(t, first.Add(c.ctx, c.members[0]), "has begun a separate cluster")
	require.ErrorContains(t, first.Add(c.ctx, c.runUnlisted(4, c.members...)), "belong to separate clusters")
	require.NoDirExists(t, c.Dir(4))
}

func TestClusterOnSeveralMachinesNotesThatItMayBootstrap(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	c.change = func(o *oarlock.Options) {
		o.Dial = func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed }
	}
	c.run(1)
	elsewhere := oarlock.Member{ID: 2, Store: raft.StoreID{2}, Address: "192.0.2.1:4501"} // Dial connects to nothing.
	_, err := c.Nodes[1].Client().ChangeMembership(c.ctx, changeOf(raft.ChangeAddLearner, elsewhere))
	require.NoError(t, err)
	testcluster.Wait(t, "the note", func() bool {
		return strings.Contains(strings.Join(c.Nodes[1].Server().Status().Notes, "\n"), "without their disks; set Options.NoBootstrap")
	})
}

func TestServerThatListsOnlyItselfDoesNotRestoreFromASharedSettingsFile(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 1)
	require.NoError(t, os.MkdirAll(filepath.Join(c.Dir(1), "shards", "of the application"), 0o700)) // This is no sign of a store.
	c.run(1)
	c.requireOneHistory()
	backup := filepath.Join(t.TempDir(), "backup")
	_, err := c.Nodes[1].BackupFile(c.ctx, backup, oarlock.BackupOptions{})
	require.NoError(t, err)
	c.Stop(1)
	c.loseDisks(1)

	file := settingsFile(t, "[cluster]\nname = 'restored'\n[start]\nfrom_backup = '"+backup+"'")
	c.change = func(o *oarlock.Options) { o.SettingsFile = file }
	c.run(1)
	c.requireOneHistory()
	c.Add(2)(oarlock.Run(c.ctx, c.options(2)))
	c.requireWaiting(2, "lists only itself")
}

func TestAddDoesNotUndoARemovalThatTheServerHasMissed(t *testing.T) {
	slowtest.Mark(t)
	c := newListedCluster(t, 3)
	c.beginForProduction(1, 2, 3)
	c.Stop(3)
	testcluster.Retry(t, "the removal", func() error { return c.Nodes[1].Remove(c.ctx, 3) })
	c.Stop(1, 2) // The next leader sends nothing to server 3.
	c.run(1, 2)
	c.requireVoters(1, 2)
	c.run(3)
	require.ErrorContains(t, c.Nodes[1].Add(c.ctx, c.members[2]), "it was removed")
}
