package pauses

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/admin"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// stalledReads is a cluster whose servers report their status, but never finish a read.
type stalledReads struct{ admin.Cluster }

func (stalledReads) CatalogStage(ctx context.Context) (wire.UpgradeStatus, error) {
	<-ctx.Done()
	return wire.UpgradeStatus{}, context.Cause(ctx)
}

func (stalledReads) Members(ctx context.Context) (raft.MembershipAt, error) {
	<-ctx.Done()
	return raft.MembershipAt{}, context.Cause(ctx)
}

// limitedStep is an operation with a step that needs a leader, and has a limit of its own.
type limitedStep struct {
	limit       time.Duration
	needsShards bool
	run         func(context.Context, *admin.Admin) error
}

var limitedSteps = map[string]limitedStep{
	"check of each group": {10 * time.Second, false, func(ctx context.Context, a *admin.Admin) error {
		_, err := a.MoveLeaders(ctx, admin.Transfer{To: 1}, admin.AllGroupsOptions{})
		return err
	}},
	"list of the application's groups": {15 * time.Second, true, func(ctx context.Context, a *admin.Admin) error {
		_, _, err := a.ApplicationGroups(ctx)
		return err
	}},
	"check of the shards": {20 * time.Second, true, func(ctx context.Context, a *admin.Admin) error {
		_, err := a.ShardsRefusal(ctx, raft.MembershipChange{}, admin.AllGroupsOptions{})
		return err
	}},
	"set with missing shards": {time.Minute, true, func(ctx context.Context, a *admin.Admin) error {
		return a.CreateMissingSet(ctx, catalog.Create{}, true)
	}},
}

// callersTimeout exceeds all limits.
const callersTimeout = 90 * time.Second

// timeOut runs a step whose reads stall, and returns its duration and its error. A timeout of 0 means no deadline.
func (s limitedStep) timeOut(t *testing.T, c *client.Client, timeout time.Duration) (time.Duration, string) {
	ctx, began := t.Context(), time.Now()
	if timeout > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, timeout)
		defer cancel()
	}
	err := s.run(ctx, &admin.Admin{Cluster: stalledReads{admin.Of(c).Cluster}})
	require.ErrorIs(t, err, context.DeadlineExceeded)
	return time.Since(began), err.Error()
}

// requireUnextended requires that a deadline changes neither the duration of a step nor its error.
func (s limitedStep) requireUnextended(t *testing.T, c *client.Client) {
	_, usual := s.timeOut(t, c, 0)
	took, message := s.timeOut(t, c, callersTimeout)
	require.Equal(t, s.limit, took)
	require.Equal(t, usual, message)
}

func startServers(t *testing.T, withShards bool) *servertest.Cluster {
	kind := statemachine.Kind{New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return kv.New(), nil }}
	servers := servertest.Start(t, servertest.Options{
		Machine: func(raft.ServerID) statemachine.StateMachine { return kv.New() },
		Kinds:   func(raft.ServerID) map[string]statemachine.Kind { return map[string]statemachine.Kind{"kv": kind} },
	})
	require.NoError(t, servers.Client().Barrier(t.Context()))
	if withShards {
		_, err := servers.Client().CreateShards(t.Context(), "main", client.ShardOptions{Kind: "kv", Count: 1})
		require.NoError(t, err)
	}
	return servers
}

func crashFollowers(t *testing.T, servers *servertest.Cluster) {
	leader, err := servers.Leader(t.Context())
	assert.NoError(t, err)
	for _, id := range servers.IDs() {
		if id != leader {
			assert.NoError(t, servers.Crash(id))
		}
	}
}

// forEachStep runs a test for each step, on a cluster of its own.
func forEachStep(t *testing.T, test func(*testing.T, limitedStep, *servertest.Cluster)) {
	for name, step := range limitedSteps {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) { test(t, step, startServers(t, step.needsShards)) })
		})
	}
}

func TestStepWaitsUntilTheDeadlineWhileALeaderAnswers(t *testing.T) {
	forEachStep(t, func(t *testing.T, step limitedStep, servers *servertest.Cluster) {
		timeout := step.limit + 15*time.Second
		took, _ := step.timeOut(t, servers.Client(), timeout)
		require.Equal(t, timeout, took)
	})
}

func TestStepWithoutADeadlineKeepsItsLimit(t *testing.T) {
	forEachStep(t, func(t *testing.T, step limitedStep, servers *servertest.Cluster) {
		took, _ := step.timeOut(t, servers.Client(), 0)
		require.Equal(t, step.limit, took)
	})
}

func TestDeadlineDoesNotExtendAStepWithoutALeader(t *testing.T) {
	forEachStep(t, func(t *testing.T, step limitedStep, servers *servertest.Cluster) {
		crashFollowers(t, servers) // The leader still reports itself as such when the step begins.
		step.requireUnextended(t, servers.Client())
	})
}

func TestDeadlineDoesNotExtendAStepForAMissingGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := startServers(t, false).Client() // The default group has a leader.
		limitedSteps["check of each group"].requireUnextended(t, c.Group(7))
		limitedSteps["check of the shards"].requireUnextended(t, c)
		limitedSteps["set with missing shards"].requireUnextended(t, c)
	})
}

func TestExtendedStepEndsWithinItsLimitAfterTheLeaderIsLost(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		const loss = 32 * time.Second
		servers, step := startServers(t, false), limitedSteps["check of each group"]
		time.AfterFunc(loss, func() { crashFollowers(t, servers) })
		took, _ := step.timeOut(t, servers.Client(), callersTimeout)
		require.Greater(t, took, loss)
		require.LessOrEqual(t, took, loss+step.limit)
	})
}

// slowMachine takes half a minute for each command.
type slowMachine struct{ statemachine.StateMachine }

func (m slowMachine) Apply(entry statemachine.Entry) []byte {
	time.Sleep(30 * time.Second)
	return m.StateMachine.Apply(entry)
}

func TestCheckOfAGroupOutlastsASlowCommandOnlyWithADeadline(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		servers := servertest.Start(t, servertest.Options{
			Servers: 1, Machine: func(raft.ServerID) statemachine.StateMachine { return slowMachine{kv.New()} },
		})
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		c := servers.Client()
		require.NoError(t, c.Barrier(ctx))
		var writer sync.WaitGroup
		defer writer.Wait()
		writer.Go(func() {
			_, err := c.Propose(ctx, kv.Put([]byte("key"), nil))
			assert.NoError(t, err)
		})
		time.Sleep(time.Second) // The command is running by then.
		_, err := c.TransferAllGroups(t.Context(), 0, 1, false, client.AllGroupsOptions{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = c.TransferAllGroups(ctx, 0, 1, false, client.AllGroupsOptions{})
		require.NoError(t, err)
	})
}

// laggingMachine is a slowMachine on every server but one.
type laggingMachine struct {
	statemachine.StateMachine
	isSlow func() bool
}

func (m laggingMachine) Apply(entry statemachine.Entry) []byte {
	if m.isSlow() {
		return slowMachine{m.StateMachine}.Apply(entry)
	}
	return m.StateMachine.Apply(entry)
}

func TestLevelOfShardsWaitsUntilTheDeadlineForASlowReplicaOfTheDefaultGroup(t *testing.T) {
	slowtest.Mark(t)
	bubble.Test(t, func(t *testing.T) {
		var fast atomic.Uint64
		kind := statemachine.Kind{New: func(statemachine.GroupInfo) (statemachine.StateMachine, error) { return kv.New(), nil }}
		servers := servertest.Start(t, servertest.Options{
			Machine: func(id raft.ServerID) statemachine.StateMachine {
				return laggingMachine{kv.New(), func() bool { return raft.ServerID(fast.Load()) != id }}
			},
			Kinds:     func(raft.ServerID) map[string]statemachine.Kind { return map[string]statemachine.Kind{"kv": kind} },
			Configure: func(_ raft.ServerID, o *server.Options) { o.Group.InternalKeepsLevel = true },
		})
		c := servers.Client()
		_, err := c.Upgrade(t.Context(), wire.UpgradeFinalize)
		require.NoError(t, err)
		_, err = c.CreateShards(t.Context(), "main", client.ShardOptions{Kind: "kv", Count: 3})
		require.NoError(t, err)
		time.Sleep(30 * time.Second) // Each server leads a shard by then.
		leader, err := servers.Leader(t.Context())
		require.NoError(t, err)
		fast.Store(uint64(leader))
		_, err = c.Propose(t.Context(), kv.Put([]byte("key"), nil))
		require.NoError(t, err)

		raise := func(timeout time.Duration) (wire.UpgradeStatus, error) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			return admin.Of(c).UpgradeCluster(ctx, wire.UpgradeLevel2)
		}
		_, err = admin.Of(c).UpgradeCluster(t.Context(), wire.UpgradeLevel2)
		require.Equal(t, wire.KindDefaultGroupFirst, wire.KindOf(err), "without a deadline: %v", err)
		_, err = raise(5 * time.Second)
		require.Equal(t, wire.KindDefaultGroupFirst, wire.KindOf(err), "%v", err)
		require.NotErrorIs(t, err, context.DeadlineExceeded)
		status, err := raise(time.Minute)
		require.NoError(t, err)
		require.EqualValues(t, 2, status.Level)
	})
}

func TestUpgradeWaitsForASlowElectionButNotForAStoppedServer(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		servers := servertest.Start(t, servertest.Options{
			Machine:   func(raft.ServerID) statemachine.StateMachine { return kv.New() },
			Configure: func(_ raft.ServerID, o *server.Options) { o.Group.InternalKeepsLevel = true },
		})
		require.NoError(t, servers.Settle(t.Context()))
		leader, err := servers.Leader(t.Context())
		require.NoError(t, err)
		successor, third := leader%3+1, (leader+1)%3+1
		raise := func() error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := admin.Of(servers.Client()).UpgradeCluster(ctx, wire.UpgradeLevel2)
			return err
		}

		require.NoError(t, servers.Stop(third))
		began := time.Now()
		require.Equal(t, wire.KindMemberUnreachable, wire.KindOf(raise()))
		require.Less(t, time.Since(began), 5*time.Second, "in virtual time")
		require.NoError(t, servers.Start(third))
		require.NoError(t, servers.Settle(t.Context()))

		servers.Network().Cut(successor, leader)
		servers.Network().Cut(successor, third)
		require.Error(t, servers.Server(leader).TransferLeadership(t.Context(), raft.DefaultGroup, successor))
		time.AfterFunc(10*time.Second, servers.Heal)
		require.NoError(t, raise())
	})
}

// breakable is a state machine that panics once isBroken returns true, which stops its replica.
type breakable struct {
	statemachine.StateMachine
	isBroken func() bool
}

func (b breakable) Apply(e statemachine.Entry) []byte {
	if b.isBroken() {
		panic("a bug of the application")
	}
	return b.StateMachine.Apply(e)
}

func TestUpgradeLeavesMostOfItsDeadlineIfAMemberIsMissingForGood(t *testing.T) {
	for name, c := range map[string]struct {
		isStopped       bool
		timeout, within time.Duration
	}{
		"its replica has stopped":           {true, 10 * time.Minute, 5 * time.Second},
		"it is cut off":                     {false, 10 * time.Minute, 35 * time.Second},
		"it is cut off, and time is scarce": {false, 20 * time.Second, 12 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				var broken atomic.Uint64
				servers := servertest.Start(t, servertest.Options{
					FailuresExpected: c.isStopped,
					Machine: func(id raft.ServerID) statemachine.StateMachine {
						return breakable{kv.New(), func() bool { return broken.Load() == uint64(id) }}
					},
					Configure: func(_ raft.ServerID, o *server.Options) { o.Group.InternalKeepsLevel = true },
				})
				require.NoError(t, servers.Settle(t.Context()))
				leader, err := servers.Leader(t.Context())
				require.NoError(t, err)
				missing, third := leader%3+1, (leader+1)%3+1
				if c.isStopped {
					broken.Store(uint64(missing))
				} else {
					servers.Network().Cut(missing, leader)
					servers.Network().Cut(missing, third)
				}
				_, err = servers.Propose(t.Context(), kv.Put([]byte("k"), nil))
				require.NoError(t, err)
				time.Sleep(3 * time.Second) // The leader notices the silence.

				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()
				began := time.Now()
				_, err = admin.Of(servers.Client()).UpgradeCluster(ctx, wire.UpgradeFinalize)
				require.Equal(t, wire.KindMemberUnreachable, wire.KindOf(err), "%v", err)
				require.Less(t, time.Since(began), c.within, "in virtual time")
			})
		})
	}
}
