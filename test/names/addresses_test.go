package names

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/internal/launch"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// dialLoopback connects to the port of an address on this machine, as a proxy would.
func dialLoopback(ctx context.Context, address string) (net.Conn, error) {
	return new(net.Dialer).DialContext(ctx, "tcp", at("127.0.0.1", address))
}

func refuse(context.Context, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }

func TestLoopbackListenerIsNotedUntilARemotePeerConnects(t *testing.T) {
	t.Parallel()
	c := testcluster.New[*oarlock.Node](t)
	members := []raft.Member{{ID: 1, Address: at("192.0.2.1", c.Address(1))}, {ID: 2, Address: at("192.0.2.2", c.Address(2))}}
	var log output
	var forwards atomic.Bool
	one, two := options(t, c, 1, members[0].Address), options(t, c, 2, members[1].Address)
	one.Listen, two.Listen = c.Address(1), c.Address(2)
	one.Dial, one.Logger = dialLoopback, slog.New(slog.NewTextHandler(&log, nil))
	two.Dial = func(ctx context.Context, address string) (net.Conn, error) {
		if !forwards.Load() {
			return refuse(ctx, address)
		}
		return dialLoopback(ctx, address)
	}
	c.Add(1)(oarlock.Create(one, members...))
	c.Add(2)(oarlock.Create(two, members...))
	log.await(t, "msg=listening component=server server=1 address="+c.Address(1))
	log.await(t, "loopback address "+c.Address(1))
	awaitNote(t, c.Nodes[1], "set listen to")
	awaitNote(t, c.Nodes[2], "server 1 runs, but refuses connections at "+members[0].Address)

	forwards.Store(true)
	awaitNoNote(t, c.Nodes[1])
	awaitNoNote(t, c.Nodes[2])
}

func TestLoopbackListenerIsNotedOnlyIfAPeersNameIsRemote(t *testing.T) {
	t.Parallel()
	start := func(peer net.IP) *node.Node {
		c := config.Default()
		c.Cluster, c.Insecure = raft.ClusterID{1}, true
		c.Members = []config.Member{
			{ID: 1, Address: testcluster.Address(t), Data: filepath.Join(t.TempDir(), "1"), Founder: true},
			{ID: 2, Address: "two.test:7101", Data: t.TempDir(), Founder: true},
		}
		network := new(node.TCP)
		network.Connect = refuse
		network.Lookup = func(context.Context, string) ([]net.IPAddr, error) { return []net.IPAddr{{IP: peer}}, nil }
		c.UseNetwork(network)
		require.NoError(t, c.Format(1))
		n, err := launch.Open(c, 1, node.Options{Machine: kv.New()})
		require.NoError(t, err)
		t.Cleanup(func() { require.NoError(t, n.Close()) })
		return n
	}
	local, remote := start(net.IPv4(127, 0, 0, 2)), start(net.IPv4(192, 0, 2, 2))
	awaitNote(t, remote, "loopback address")
	require.Empty(t, notes(local))
}

// publicListener reports an address that other machines could reach.
type publicListener struct{ net.Listener }

func (publicListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 7101} }

func TestClientAddressThatResolvesToLoopbackIsNoted(t *testing.T) {
	t.Parallel()
	c := testcluster.New[*oarlock.Node](t)
	members := []raft.Member{{ID: 1, Address: "192.0.2.1:7101"}, {ID: 2, Address: "192.0.2.2:7101"}}
	o := options(t, c, 1, members[0].Address)
	o.Listener, o.Dial, o.ClientAddress = publicListener{testcluster.Listen(t)}, refuse, at("own.test", c.Address(1))
	awaitNote(t, c.Add(1)(oarlock.Create(o, members...)), "for clients on the loopback address "+c.Address(1))
}

func TestServersThatHaveAllMovedMeetAtTheAddressesOfJoin(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{"plain", "tls with a port for clients"} {
		t.Run(kind, func(t *testing.T) {
			t.Parallel()
			ctx := testcluster.Context(t)
			c, ca := testcluster.New[*oarlock.Node](t), testcluster.NewAuthority(t)
			optionsAt := func(id oarlock.ServerID, address string) oarlock.Options {
				o := options(t, c, id, address)
				if strings.HasPrefix(kind, "tls") {
					o.Cluster, o.TLS = clusterID, oarlock.TLS(ca.Issue(fmt.Sprint(id), "oarlock://"+clusterID+"/server"))
					o.ClientAddress = testcluster.Address(t)
				}
				return o
			}
			for _, m := range c.Members(2) {
				c.Add(m.ID)(oarlock.Create(optionsAt(m.ID, m.Address), c.Members(2)...))
			}
			for _, n := range c.Nodes {
				require.NoError(t, n.WaitReady(ctx))
			}
			c.Stop(1, 2)

			one, two := optionsAt(1, testcluster.Address(t)), optionsAt(2, testcluster.Address(t))
			c.Add(1)(oarlock.Join(ctx, one, cmp.Or(two.ClientAddress, two.Address)))
			c.Add(2)(oarlock.Start(two))
			require.NoError(t, c.Nodes[1].WaitReady(ctx))

			awaitNote(t, c.Nodes[1], "the cluster has recorded "+c.Address(1))
			require.Regexp(t, "`oarlock member address .* 1 "+one.Address+"`", notes(c.Nodes[1]))
			change := raft.Change{Kind: raft.ChangeAddress, Member: raft.Member{ID: 1, Address: one.Address}}
			_, err := c.Nodes[1].Client().ChangeMembership(ctx, raft.MembershipChange{Changes: []raft.Change{change}})
			require.NoError(t, err)
			awaitNoNote(t, c.Nodes[1])
		})
	}
}

// foreignNetwork is a machine that has none of the addresses.
type foreignNetwork struct{ config.Network }

func (foreignNetwork) Listen(string) (net.Listener, error) { return nil, syscall.EADDRNOTAVAIL }

func TestAddressOfAnotherMachineGivesAnErrorThatNamesListen(t *testing.T) {
	c := config.Default()
	c.Cluster, c.Insecure = raft.ClusterID{1}, true
	c.Members = []config.Member{{ID: 1, Address: "192.0.2.1:7101", Data: t.TempDir(), Founder: true}}
	require.NoError(t, c.Format(1))
	c.UseNetwork(foreignNetwork{})
	_, err := launch.Open(c, 1, node.Options{Machine: kv.New()})
	require.ErrorIs(t, err, syscall.EADDRNOTAVAIL)
	require.ErrorContains(t, err, "set listen to an address of this machine")
}
