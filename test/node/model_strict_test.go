package oarlock_test

import (
	"fmt"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// An addressLease inherits MarshalText, which omits Seconds.
type addressLease struct {
	net.IP
	Seconds int
}

type leaseCount struct{ Count int }

func grantLease(s *leaseCount, _ oarlock.Entry, seconds int) (addressLease, error) {
	s.Count++
	return addressLease{net.ParseIP("192.0.2.1"), seconds}, nil
}

// startExisting starts one server whose cluster has begun at level 0, and has risen to the highest level.
func startExisting(t *testing.T, program *func() oarlock.StateMachine) *servertest.Cluster {
	keepsLevel := true
	cluster := servertest.Start(t, servertest.Options{
		Servers:   1,
		Configure: func(_ oarlock.ServerID, o *server.Options) { o.Group.InternalKeepsLevel = keepsLevel },
		Machine:   func(oarlock.ServerID) oarlock.StateMachine { return (*program)() },
	})
	_, err := cluster.Client().Upgrade(t.Context(), oarlock.UpgradeFinalize)
	require.NoError(t, err)
	keepsLevel = false
	crashAndSettle(t, cluster)
	require.EqualValues(t, wire.LevelMax, cluster.Server(1).Status().Groups[0].Upgrade.Level)
	return cluster
}

func TestNewClusterRefusesALossyTypeBeforeItStoresAnything(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		program := oarlock.NewModel(&leaseCount{}, grantLease).New
		cluster, err := servertest.New(servertest.Options{Servers: 1, Machine: func(oarlock.ServerID) oarlock.StateMachine { return program() }})
		require.NoError(t, err)
		defer func() { require.NoError(t, cluster.Close()) }()
		require.ErrorContains(t, cluster.Start(1), "omits the field Seconds")
		corrected := countingModel[int, int](0)
		program = corrected.New
		require.NoError(t, cluster.Start(1))
		_, err = corrected.Propose(t.Context(), cluster, 1)
		require.NoError(t, err)
	})
}

func TestStrictGroupRefusesALaterReleaseWithALossyType(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		first, second := oarlock.ModelOf(&leaseCount{}), oarlock.ModelOf(&leaseCount{})
		oarlock.NewCommand(second, "grant", grantLease)
		program := first.New
		cluster := servertest.Start(t, servertest.Options{
			Servers: 1, FailuresExpected: true, Machine: func(oarlock.ServerID) oarlock.StateMachine { return program() },
		})
		time.Sleep(10 * time.Second) // virtual
		program = second.New
		crashAndSettle(t, cluster)
		require.Contains(t, fmt.Sprint(cluster.Failures()), "omits the field Seconds")
	})
}

// Each release may add or remove the enum's method, or Strict.
func TestEnumIsANumberInEveryReleaseAndShardOfANewCluster(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		withMethod := countingModel[bool, rank](0)
		programs := []func() oarlock.StateMachine{
			withMethod.New, countingModel[bool, int](0).New, countingModel[bool, rank](0).Strict().New, withMethod.New,
		}
		program := programs[0]
		cluster := servertest.Start(t, servertest.Options{
			Machine: func(oarlock.ServerID) oarlock.StateMachine { return program() },
			Kinds: func(oarlock.ServerID) map[string]statemachine.Kind {
				ofThisStart := program
				return map[string]statemachine.Kind{"ranks": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return ofThisStart(), nil }}}
			},
		})
		set, err := cluster.Client().CreateShards(t.Context(), "ranks", client.ShardOptions{Kind: "ranks", Count: 2})
		require.NoError(t, err)
		want := rank(0)
		for _, program = range programs {
			for _, id := range cluster.IDs() {
				require.NoError(t, cluster.Crash(id))
				require.NoError(t, cluster.Start(id))
				time.Sleep(10 * time.Second) // virtual
				want++
				for _, to := range []*client.Client{cluster.Client(), set.For("key")} {
					got, err := withMethod.Propose(t.Context(), to, true)
					require.NoError(t, err)
					require.Equal(t, want, got)
				}
			}
			status, err := cluster.Client().Group(1).Upgrade(t.Context(), oarlock.UpgradeShow)
			require.NoError(t, err)
			require.Zero(t, status.PendingCount)
			require.Empty(t, cluster.Server(1).Status().Troubles)
		}
	})
}

func TestExistingGroupUndoesACallThatWouldLoseAField(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := oarlock.NewModel(&leaseCount{}, grantLease)
		count := oarlock.NewQuery(m, "count", func(s *leaseCount, _ bool) (int, error) { return s.Count, nil })
		peek := oarlock.NewQuery(m, "peek", func(_ *leaseCount, seconds int) (addressLease, error) { return addressLease{Seconds: seconds}, nil })
		program := m.New
		cluster := startExisting(t, &program)
		_, err := m.Propose(t.Context(), cluster, 0)
		require.NoError(t, err, "this value loses nothing")
		_, err = m.Propose(t.Context(), cluster, 30)
		require.ErrorContains(t, err, "was undone, because its result cannot be encoded")
		_, err = peek.Ask(t.Context(), cluster.Client(), 30)
		require.ErrorContains(t, err, "omits the field Seconds")
		granted, err := count.Ask(t.Context(), cluster.Client(), true)
		require.NoError(t, err)
		require.Equal(t, 1, granted)
		checkStates(t, cluster)
		require.Contains(t, fmt.Sprint(cluster.Server(1).Status().Notes), "omits the field Seconds")
	})
}

func TestExistingGroupDoesNotActivateALossyTypeThatAReleaseAdds(t *testing.T) {
	type before struct{ Count int }
	type after struct {
		Count  int
		Leases []addressLease
	}
	withField := oarlock.NewModel(&leaseCount{}, func(*leaseCount, oarlock.Entry, int) (result after, _ error) { return result, nil })
	newFirst := func() *oarlock.Model[*leaseCount, int, before] {
		return oarlock.NewModel(&leaseCount{}, func(*leaseCount, oarlock.Entry, int) (result before, _ error) { return result, nil })
	}
	withCommand := newFirst()
	oarlock.NewCommand(withCommand, "grant", grantLease)
	for _, next := range []func() oarlock.StateMachine{withField.New, withCommand.New} {
		bubble.Test(t, func(t *testing.T) {
			first := newFirst()
			program := first.New
			cluster := startExisting(t, &program)
			program = next
			crashAndSettle(t, cluster)
			require.Regexp(t, "activates no new schema.*omits the field Seconds", cluster.Server(1).Status().Troubles)
			_, err := first.Propose(t.Context(), cluster, 1)
			require.NoError(t, err)
		})
	}
}

func TestResultAboveTheGroupsLimitUndoesOnlyAnAtomicCommand(t *testing.T) {
	repeat := func(s *leaseCount, _ oarlock.Entry, length int) (string, error) {
		s.Count++
		return fmt.Sprint(s.Count, strings.Repeat(" ", length)), nil
	}
	atomic, plain := oarlock.NewModel(&leaseCount{}, repeat), oarlock.NewModel(&leaseCount{}, repeat).NotAtomic()
	for m, next := range map[*oarlock.Model[*leaseCount, int, string]]string{atomic: "1", plain: "2"} {
		bubble.Test(t, func(t *testing.T) {
			cluster := servertest.Start(t, servertest.Options{
				Servers: 1, Machine: func(oarlock.ServerID) oarlock.StateMachine { return m.New() },
				Configure: func(_ oarlock.ServerID, o *server.Options) { o.Group.Limits.ResultBytesMax = 500 },
			})
			_, err := m.Propose(t.Context(), cluster, 500)
			if m == atomic {
				require.ErrorAs(t, err, new(*oarlock.Refused))
				require.ErrorContains(t, err, "limits.result_bytes_max (500 bytes)")
			} else {
				require.ErrorIs(t, err, oarlock.ErrResultTooLarge)
			}
			crashAndSettle(t, cluster)
			got, err := m.Propose(t.Context(), cluster, 0)
			require.NoError(t, err)
			require.Equal(t, next, got)
		})
	}
}

// The server could not tell whether another build has completed that command.
func TestModelInsideAnotherStateMachineStopsAtAPanic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		m := oarlock.NewModel(&leaseCount{}, func(s *leaseCount, _ oarlock.Entry, parts int) (int, error) { return s.Count / parts, nil })
		cluster := servertest.Start(t, servertest.Options{
			Servers: 1, FailuresExpected: true,
			Machine: func(oarlock.ServerID) oarlock.StateMachine { return struct{ oarlock.StateMachine }{m.New()} },
		})
		_, err := m.Propose(t.Context(), cluster, 0)
		require.Error(t, err)
		require.Regexp(t, `divide by zero, in \S+ at \S*model_strict_test.go`, cluster.Failures())
	})
}
