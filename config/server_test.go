package config

import (
	"bytes"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/node"
	"github.com/oarlock/oarlock/internal/node/pebbledriver"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/pebblelog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/transport"
	"github.com/oarlock/oarlock/transport/tcp"
)

func newTestConfig(t *testing.T, n int) *Config {
	t.Helper()
	c, err := Generate(n, t.TempDir(), testcluster.Ports(t, n))
	require.NoError(t, err)
	c.Log.MemtableBytes = 1 << 20
	// Long election timeouts keep the leader in place if a busy test machine stalls briefly.
	c.Timing.ElectionTimeoutMin, c.Timing.ElectionTimeoutMax = 2*time.Second, 3*time.Second
	require.NoError(t, c.Validate())
	return c
}

// startCluster opens every member, and returns all servers and the leader.
func startCluster(t *testing.T, c *Config) (all []*Server, leader *Server) {
	t.Helper()
	cluster := testcluster.New[*Server](t)
	for _, m := range c.Members {
		all = append(all, cluster.Add(m.ID)(c.OpenServer(m.ID, kv.New(), nil)))
	}
	testcluster.Wait(t, "a server leads", func() bool {
		return slices.ContainsFunc(all, func(s *Server) bool {
			status, ok := s.GroupStatus(raft.DefaultGroup)
			leader = s
			return ok && status.Role == raft.RoleLeader
		})
	})
	return all, leader
}

func TestConfiguredServersReplicateAndKeepDataAcrossRestarts(t *testing.T) {
	t.Parallel()
	for _, kind := range []string{LogPebble, LogSegments} {
		t.Run(kind, func(t *testing.T) { replicateAndRestart(t, kind) })
	}
}

func replicateAndRestart(t *testing.T, kind string) {
	c := newTestConfig(t, 3)
	c.Log.Kind, c.Log.SegmentBytes = kind, 1<<20
	require.NoError(t, c.Validate())
	for _, m := range c.Members {
		require.NoError(t, c.Format(m.ID))
		require.ErrorIs(t, c.Format(m.ID), persistentlog.ErrFormatted, "a store is made once")
	}
	ctx := testcluster.Context(t)

	all, leader := startCluster(t, c)
	_, err := leader.Propose(ctx, raft.DefaultGroup, kv.Put([]byte("oar"), []byte("lock")))
	require.NoError(t, err)
	for _, s := range all {
		require.NoError(t, s.Close())
		require.NoError(t, s.Close(), "closing twice is closing once")
	}

	_, leader = startCluster(t, c)
	answer, err := leader.Query(ctx, raft.DefaultGroup, kv.Get([]byte("oar")))
	require.NoError(t, err)
	require.True(t, bytes.Contains(answer, []byte("lock")), "%q", answer)
}

func TestWrongLogKindErrorNamesBothKinds(t *testing.T) {
	c := newTestConfig(t, 1)
	require.NoError(t, c.Format(1))
	c.Log.Kind = LogPebble
	_, err := c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "log.kind")
	require.NotErrorIs(t, err, persistentlog.ErrDamaged)
}

func TestServersReplicateOverTLS(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 3)
	c.Log.Kind = LogMemory
	ca := testcluster.NewAuthority(t)
	for _, m := range c.Members {
		ca.Issue(strconv.FormatUint(uint64(m.ID), 10), ServerURI(c.Cluster))
	}
	c.TLS = ca.Files("{id}")
	require.NoError(t, c.Validate())
	_, leader := startCluster(t, c)
	_, err := leader.Propose(t.Context(), raft.DefaultGroup, kv.Put([]byte("k"), []byte("v")))
	require.NoError(t, err)
}

func TestClientsConnectToTheConfiguredClientAddress(t *testing.T) {
	t.Parallel()
	ca := testcluster.NewAuthority(t)
	for _, c := range []struct {
		name     string
		own, tls bool
	}{{"the servers' listener", false, false}, {"their own listener", true, false}, {"their own listener with TLS", true, true}} {
		t.Run(c.name, func(t *testing.T) {
			f := newTestConfig(t, 1)
			f.Log.Kind = LogMemory
			entrance := f.Members[0].Address
			if c.own {
				entrance = testcluster.Address(t)
				f.Members[0].ClientAddress = entrance
			}
			options := client.Options{Servers: []string{entrance}}
			if c.tls {
				f.TLS = ca.Issue("server", ServerURI(f.Cluster))
				as, err := ClientTLS(ca.Issue("client", ""))
				require.NoError(t, err)
				options.Dial = func(ctx context.Context, address string) (net.Conn, error) {
					return (&tls.Dialer{Config: as}).DialContext(ctx, "tcp", address)
				}
			}
			startCluster(t, f)
			cl, err := client.New(options)
			require.NoError(t, err)
			ctx := testcluster.Context(t)
			_, err = cl.Propose(ctx, kv.Put([]byte("k"), []byte("v")))
			require.NoError(t, err)
			require.NoError(t, cl.Close())
		})
	}
}

func TestGroupOpensAfterAnInitialMemberHasLeftTheConfiguration(t *testing.T) {
	c := newTestConfig(t, 3)
	require.NoError(t, c.Format(1))
	require.NoError(t, c.FormatJoining(2))
	group := Group{ID: 7, StateMachine: kv.New(), Founders: []raft.ServerID{1, 3}}
	o, err := c.GroupOptions(c.Members[0], group)
	require.NoError(t, err)
	require.Len(t, o.Founders, 2)

	c.Members = c.Members[:2]
	for _, m := range c.Members {
		o, err = c.GroupOptions(m, group)
		require.NoError(t, err, "server %d", m.ID)
		require.Empty(t, o.Founders, "a part of the initial members must not bootstrap the group")
	}
	group.ID = 8
	_, err = c.GroupOptions(c.Members[0], group)
	require.ErrorContains(t, err, "there is no member 3", "for a new group, the id is a mistake")
}

func TestFailedOpenReleasesEverything(t *testing.T) {
	c := newTestConfig(t, 2)
	_, err := c.OpenServer(1, kv.New(), nil)
	require.ErrorIs(t, err, persistentlog.ErrNotFormatted)
	_, err = c.OpenServer(7, kv.New(), nil)
	require.ErrorContains(t, err, "there is no member 7")

	require.NoError(t, c.Format(1))
	taken, err := net.Listen("tcp", c.Members[0].Address)
	require.NoError(t, err)
	_, err = c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "server 1")
	require.NoError(t, taken.Close())

	c.Members[0].ClientAddress = strings.Replace(c.Members[0].Address, "127.0.0.1", "localhost", 1)
	_, err = c.OpenServer(1, kv.New(), nil)
	require.ErrorContains(t, err, "address already in use", "the clients' listener fails after the store and the servers' listener are open")
	c.Members[0].ClientAddress = ""

	_, err = c.OpenServer(1, nil, nil)
	require.ErrorContains(t, err, "StateMachine", "the server refuses its options after everything is open")

	mixed := *c
	mixed.Members = []Member{c.Members[0], c.Members[1]}
	mixed.Members[1].Data = c.Members[0].Data
	_, err = mixed.OpenServer(2, kv.New(), nil)
	require.ErrorContains(t, err, "belongs to server 1 of cluster "+c.Cluster.String())

	s, err := c.OpenServer(1, kv.New(), nil)
	require.NoError(t, err, "store and address are free again")
	require.NoError(t, s.Close())
}

func TestComponentsAcceptEveryValidConfiguration(t *testing.T) {
	listener := testcluster.Listen(t)
	rapid.Check(t, func(t *rapid.T) {
		c, err := Generate(3, "data", 7101)
		if err != nil {
			t.Fatal(err)
		}
		for _, s := range rapid.SliceOfN(rapid.SampledFrom(settings), 0, 2).Draw(t, "changed") {
			if s.field == nil || s.kind == Text || s.kind == Flag || s.kind == List {
				continue
			}
			n := numberIn(s.field(c)) * rapid.Int64Range(1, 9).Draw(t, "up") / rapid.Int64Range(1, 9).Draw(t, "down")
			if wrong := s.assignNumber(s.field(c), n); wrong != "" {
				t.Fatal(wrong)
			}
		}
		// The values lie at the limits, because there the configuration and a component could disagree by one byte.
		tooLow := rapid.IntRange(0, 9).Draw(t, "which border is crossed, if one is")
		around := func(name string, n int) int {
			tooLow--
			if tooLow == 0 {
				return n - 1
			}
			return rapid.IntRange(n, n+2).Draw(t, name)
		}
		c.Sizes.BlockBytesMax = c.Sizes.FrameBytesMax - around("block below frame", frameOverhead)
		c.Sizes.CommandBytesMax = c.Sizes.BlockBytesMax - around("command below block", entryOverhead+raft.BlockHeaderSize)
		c.Sizes.InflightBytesMax = c.Sizes.FrameBytesMax + around("in flight over frame", 0)
		c.Timing.ElectionTimeoutMin = 3*c.Timing.HeartbeatInterval + time.Duration(around("election over heartbeats", 0))
		c.Timing.ElectionTimeoutMax = c.Timing.ElectionTimeoutMin + time.Duration(around("most over least", 1))
		if c.Validate() != nil {
			t.Skip("the file refuses it")
		}
		// Validate rejects missing components before it checks sizes, so the test supplies placeholders.
		o := c.ServerOptions(c.Members[0], kv.New())
		o.Log, o.Snapshots, o.Transport = anyLog{}, anySnapshots{}, anyTransport{}
		if err := o.Validate(); err != nil {
			t.Fatalf("server: %v", err)
		}
		if err := pebbledriver.LogOptions(c.pebbleSettings(), slog.Default()).Validate(); err != nil {
			t.Fatalf("pebblelog: %v", err)
		}
		options := node.TransportOptions(c.spec(c.Members[0]), raft.StoreID{1})
		options.Listener = listener
		if err := options.Validate(); err != nil {
			t.Fatalf("tcp: %v", err)
		}
	})
}

func numberIn(at any) int64 {
	switch p := at.(type) {
	case *int:
		return int64(*p)
	case *int64:
		return *p
	case *uint32:
		return int64(*p)
	case *time.Duration:
		return int64(*p)
	}
	panic("a setting of another type")
}

func TestMembershipChangeRejectsInvalidAddresses(t *testing.T) {
	t.Parallel()
	c := newTestConfig(t, 1)
	require.NoError(t, c.Format(1))
	_, leader := startCluster(t, c)
	for _, address := range []string{"", "127.0.0.2", "127.0.0.1:99999", ":7101", c.Members[0].Address} {
		_, err := leader.ChangeMembership(t.Context(), raft.DefaultGroup, raft.MembershipChange{Forced: true, Changes: []raft.Change{
			{Kind: raft.ChangeAddLearner, Member: raft.Member{ID: 2, Store: raft.StoreID{2}, Address: address}},
		}})
		require.ErrorIs(t, err, server.ErrChangeImpossible, address)
		require.ErrorContains(t, err, "server 2 at "+strconv.Quote(address))
	}
	require.Equal(t, map[raft.ServerID]string{1: c.Members[0].Address}, c.ServerOptions(c.Members[0], kv.New()).Addresses)
}

// These placeholder components are never called.
type (
	anyLog       struct{ persistentlog.PersistentLog }
	anySnapshots struct{ persistentlog.Snapshots }
	anyTransport struct{ transport.Transport }
)

// OpenServer relies on these types implementing the interfaces.
var (
	_ persistentlog.PersistentLog = (*pebblelog.Log)(nil)
	_ transport.Transport         = (*tcp.Transport)(nil)
)
