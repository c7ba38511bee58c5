package oarlock_test

import (
	"fmt"
	"io"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// builtMachine gives a machine its own build, as if it ran in another executable.
type builtMachine struct {
	modelMachine
	build uint64
}

func (m builtMachine) Build() uint64 { return m.build }

// builtTimedMachine is a builtMachine with timers.
type builtTimedMachine struct {
	builtMachine
	statemachine.Scheduled
}

func withBuild(machine oarlock.StateMachine, build uint64) oarlock.StateMachine {
	built := builtMachine{machine.(modelMachine), build}
	if scheduled, ok := machine.(statemachine.Scheduled); ok {
		return builtTimedMachine{built, scheduled}
	}
	return built
}

// rollOut starts a cluster of one program, and replaces it with another on one server after the other. It calls step
// at the beginning, and after each server once the group has had time to activate the program.
func rollOut(t *testing.T, before, after func() oarlock.StateMachine, step func(cluster *servertest.Cluster, upgraded int)) {
	var upgraded atomic.Uint64
	cluster := servertest.Start(t, servertest.Options{Machine: func(id oarlock.ServerID) oarlock.StateMachine {
		if uint64(id) <= upgraded.Load() {
			return withBuild(after(), 2)
		}
		return withBuild(before(), 1)
	}})
	step(cluster, 0)
	for _, id := range cluster.IDs() {
		require.NoError(t, cluster.Stop(id))
		upgraded.Add(1)
		require.NoError(t, cluster.Start(id))
		time.Sleep(10 * time.Second) // virtual
		step(cluster, int(id))
	}
}

// checkStates returns the outcome of a state check for each server. No server may ever have reported a difference.
func checkStates(t *testing.T, cluster *servertest.Cluster) (outcomes []server.CheckOutcome) {
	leader, err := cluster.Leader(t.Context())
	require.NoError(t, err)
	result, err := cluster.Server(leader).Check(t.Context(), raft.DefaultGroup, server.CheckNow)
	require.NoError(t, err)
	require.Empty(t, result.Differences)
	for _, replica := range result.Replicas {
		require.Zero(t, cluster.Server(replica.Server).Status().Groups[0].Checks.Found)
		outcomes = append(outcomes, replica.Outcome)
	}
	return outcomes
}

func TestRenamingOrDroppingAFieldReportsNoDifference(t *testing.T) {
	type (
		oldState struct{ Sum, Unused int }
		renamed  struct {
			Unused int
			Total  int `oarlock:"was=Sum"`
		}
		dropped struct {
			_   struct{} `oarlock:"dropped=Unused"`
			Sum int
		}
	)
	before := oarlock.NewModel(&oldState{Unused: 7}, func(s *oldState, _ oarlock.Entry, n int) (int, error) { s.Sum += n; return s.Sum, nil })
	for name, after := range map[string]func() oarlock.StateMachine{
		"renamed": oarlock.NewModel(&renamed{Unused: 7}, func(s *renamed, _ oarlock.Entry, n int) (int, error) { s.Total += n; return s.Total, nil }).New,
		"dropped": oarlock.NewModel(&dropped{}, func(s *dropped, _ oarlock.Entry, n int) (int, error) { s.Sum += n; return s.Sum, nil }).New,
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				rollOut(t, before.New, after, func(cluster *servertest.Cluster, upgraded int) {
					sum, err := before.Propose(t.Context(), cluster, 1)
					require.NoError(t, err)
					require.Equal(t, upgraded+1, sum)
					want := []server.CheckOutcome{server.OutcomeAgrees, server.OutcomeAgrees, server.OutcomeAgrees}
					if alone, mixed := map[int]int{1: 0, 2: 2}[upgraded]; mixed && name == "dropped" {
						want[alone] = server.OutcomeNotCompared
					}
					require.Equal(t, want, checkStates(t, cluster))
					if upgraded > 0 {
						return
					}
					// The new program is to start from the old program's snapshot.
					for _, address := range cluster.Addresses() {
						_, err := cluster.Client().TakeSnapshot(t.Context(), address)
						require.NoError(t, err)
					}
				})
			})
		})
	}
}

func TestArrayHasOneMeaningWhileProgramsOrderTheirFieldsDifferently(t *testing.T) {
	type (
		oldCommand struct{ Add, Times int }
		command    struct{ Times, Add int }
	)
	before := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, c oldCommand) (int, error) {
		s[0] = s[0]*c.Times + c.Add
		return s[0], nil
	})
	after := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, c command) (int, error) {
		s[0] = s[0]*c.Times + c.Add
		return s[0], nil
	})
	bubble.Test(t, func(t *testing.T) {
		rollOut(t, before.New, after.New, func(cluster *servertest.Cluster, upgraded int) {
			_, err := cluster.Propose(t.Context(), []byte{0x92, 1, 2})
			require.NoError(t, err)
			require.NoError(t, cluster.Settle(t.Context()))
			for _, id := range cluster.IDs() {
				snapshot, err := cluster.Machine(id).Snapshot()
				require.NoError(t, err)
				var state strings.Builder
				_, err = snapshot.WriteTo(&state)
				require.NoError(t, err)
				require.Equal(t, string([]byte{0x81, 0, []byte{1, 3, 7, 9}[upgraded]}), state.String(), "server %d", id)
			}
		})
	})
}

func TestModelSinceALaterVersionTakesOverAGroup(t *testing.T) {
	type state struct{ Sum int }
	add := func(factor int) func(*state, oarlock.Entry, int) (int, error) {
		return func(s *state, _ oarlock.Entry, n int) (int, error) { s.Sum += factor * n; return s.Sum, nil }
	}
	plus := func(n int) func(*state, oarlock.Entry) error {
		return func(s *state, _ oarlock.Entry) error { s.Sum += n; return nil }
	}
	before := oarlock.NewModel(&state{}, add(1)).Version(2, plus(1000), add(10))
	after := oarlock.NewModel(&state{Sum: 1000}, add(10)).Since(2).Version(3, plus(5000), add(100))
	lowest, highest := after.New().(statemachine.Versioned).Versions()
	require.Equal(t, []uint64{2, 3}, []uint64{lowest, highest})
	bubble.Test(t, func(t *testing.T) {
		rollOut(t, before.New, after.New, func(cluster *servertest.Cluster, upgraded int) {
			sum, err := after.Propose(t.Context(), cluster, 1)
			require.NoError(t, err)
			require.Equal(t, []int{1010, 1020, 1030, 6130}[upgraded], sum)
			require.NotContains(t, checkStates(t, cluster), server.OutcomeNotCompared)
		})
	})
	require.Equal(t, "\x92\xa0\xcd\x17\xd4", string(after.New().Apply(oarlock.Entry{Command: []byte{1}})), "6100 without a server")

	require.Panics(t, func() { oarlock.NewModel(&state{}, add(1)).Since(0) })
	require.Panics(t, func() { oarlock.NewModel(&state{}, add(1)).Version(2, nil, nil).Since(2) })
	require.Panics(t, func() { oarlock.NewModel(&state{}, add(1)).Since(2).Version(2, nil, nil) })
}

func TestReplicaStopsAtACommandThatUsesAFieldItLacks(t *testing.T) {
	type (
		command    struct{ Add, Times int }
		oldCommand struct{ Add int }
	)
	current := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, c command) (int, error) {
		s[0] += c.Add * max(c.Times, 1)
		return s[0], nil
	})
	older := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, c oldCommand) (int, error) {
		s[0] += c.Add
		return s[0], nil
	})
	bubble.Test(t, func(t *testing.T) {
		var wentBack atomic.Bool
		cluster := servertest.Start(t, servertest.Options{FailuresExpected: true, Machine: func(oarlock.ServerID) oarlock.StateMachine {
			if wentBack.Load() {
				return older.New()
			}
			return current.New()
		}})
		_, err := current.Propose(t.Context(), cluster, command{Add: 1})
		require.NoError(t, err)
		require.NoError(t, cluster.Stop(3))
		wentBack.Store(true)
		require.NoError(t, cluster.Start(3))
		require.NoError(t, cluster.Settle(t.Context()))
		require.Empty(t, cluster.Failures(), "no entry has used the field")

		require.NoError(t, cluster.Stop(3))
		sum, err := current.Propose(t.Context(), cluster, command{Add: 2, Times: 3})
		require.NoError(t, err)
		require.Equal(t, 7, sum)
		require.NoError(t, cluster.Start(3))
		time.Sleep(10 * time.Second) // virtual
		require.Len(t, cluster.Failures(), 1)
		require.ErrorContains(t, cluster.Failures()[0], "the command uses the field command.Times")
		require.ErrorContains(t, cluster.Failures()[0], "older program: start the newer one")
		require.NotContains(t, cluster.Failures()[0].Error(), "dropped=")
		sum, err = current.Propose(t.Context(), cluster, command{Add: 1})
		require.NoError(t, err)
		require.Equal(t, 8, sum)
	})
}

func TestPanicInReadIsTheCallersError(t *testing.T) {
	ctx := testcluster.Context(t)
	m := wordsModel()
	node, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), m.New()))
	require.NoError(t, err)
	closeAtCleanup(t, node)
	err = m.Read(ctx, node, func(map[string]int) { panic("a mistake") })
	require.ErrorIs(t, err, server.ErrQuery)
	require.ErrorContains(t, err, "a mistake")

	_, err = m.Propose(ctx, node, "hello")
	require.NoError(t, err)
	count := 0
	require.NoError(t, m.Read(ctx, node, func(counts map[string]int) { count = counts["hello"] }))
	require.Equal(t, 1, count)
}

func TestRollbackToALegacyBackupInitializesNewFields(t *testing.T) {
	type (
		oldAccount struct{ Sum int }
		oldState   struct{ Accounts map[string]oldAccount }
		account    struct {
			Sum   int
			Sizes map[int]bool
		}
		state struct {
			Accounts map[string]account
			Calls    map[string]int
		}
	)
	before := oarlock.NewModel(&oldState{map[string]oldAccount{}}, func(s *oldState, _ oarlock.Entry, n int) (string, error) {
		s.Accounts["a"] = oldAccount{s.Accounts["a"].Sum + n}
		return "", nil
	})
	after := oarlock.NewModel(&state{map[string]account{}, map[string]int{"add": 100}}, func(s *state, _ oarlock.Entry, n int) (string, error) {
		a := s.Accounts["a"]
		if a.Sizes == nil && a.Sum == 0 {
			a.Sizes = map[int]bool{}
		}
		a.Sum, a.Sizes[n] = a.Sum+n, true
		s.Accounts["a"] = a
		s.Calls["add"]++
		return fmt.Sprint(*s), nil
	})
	ctx := testcluster.Context(t)
	dir := t.TempDir()
	file, o := filepath.Join(dir, "legacy.backup"), testOptions(t, dir, 1, freeAddress(t), before.New())
	o.Settings["testing.keep_level"] = "true"
	legacy, err := oarlock.Create(o)
	require.NoError(t, err)
	closeAtCleanup(t, legacy)
	_, err = before.Propose(ctx, legacy, 5)
	require.NoError(t, err)
	require.NoError(t, backup.CreateFile(file, func(to io.Writer) error {
		_, err := legacy.Backup(ctx, to)
		return err
	}))
	require.False(t, legacy.Status().Finalized)

	o = testOptions(t, dir, 2, freeAddress(t), after.New())
	node, err := oarlock.Create(o)
	require.NoError(t, err)
	closeAtCleanup(t, node)
	_, err = after.Propose(ctx, node, 40)
	require.NoError(t, err)
	require.True(t, node.Status().Finalized)
	// The first cluster may have run for longer than this one. Its backup is refused until this cluster's time is as late.
	for {
		err = node.Rollback(ctx, file, oarlock.RollbackOptions{})
		if wire.KindOf(err) != wire.KindBackupAhead {
			break
		}
		_, err = after.Propose(ctx, node, 40)
		require.NoError(t, err)
	}
	require.NoError(t, err)
	got, err := after.Propose(ctx, node, 1)
	require.NoError(t, err)
	require.Equal(t, "{map[a:{6 map[1:true]}] map[add:101]}", got)

	require.NoError(t, node.Close())
	o.Machine = after.New()
	restarted, err := oarlock.Start(o)
	require.NoError(t, err)
	closeAtCleanup(t, restarted)
	got, err = after.Propose(ctx, restarted, 2)
	require.NoError(t, err)
	require.Equal(t, "{map[a:{8 map[1:true 2:true]}] map[add:102]}", got)
}

func TestReadAndWaitFailOnANodeOfAnotherModel(t *testing.T) {
	t.Parallel()
	ctx := testcluster.Context(t)
	node, err := oarlock.Create(testOptions(t, t.TempDir(), 1, freeAddress(t), wordsModel().New()))
	require.NoError(t, err)
	closeAtCleanup(t, node)
	other := wordsModel()
	require.ErrorContains(t, other.Read(ctx, node, func(map[string]int) {}), "does not run this Model")
	require.ErrorContains(t, other.Wait(ctx, node, func(map[string]int) bool { return false }), "does not run this Model")
}
