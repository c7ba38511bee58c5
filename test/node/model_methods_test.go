package oarlock_test

import (
	"context"
	"fmt"
	"hash/crc32"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

// rank is an enum that has gained MarshalText for a JSON API.
type rank int

func (r rank) MarshalText() ([]byte, error) { return fmt.Append(nil, "rank ", int(r)), nil }

// password reaches the log only as a checksum.
type password string

func (p password) MarshalText() ([]byte, error) {
	return fmt.Append(nil, crc32.ChecksumIEEE([]byte(p))), nil
}

// countingModel counts its commands, from an initial value on.
func countingModel[C any, R ~int](initial int) *oarlock.Model[*int, C, R] {
	return oarlock.NewModel(&initial, func(count *int, _ oarlock.Entry, _ C) (R, error) { *count++; return R(*count), nil })
}

// startAtLevel starts one server, which calls the current value of program at each start. Use it in a synctest bubble.
func startAtLevel(t *testing.T, level uint64, program *func() oarlock.StateMachine) *servertest.Cluster {
	cluster := servertest.Start(t, servertest.Options{
		Servers:   1,
		Configure: func(_ oarlock.ServerID, o *server.Options) { o.Group.InternalKeepsLevel = level == 1 },
		Machine:   func(oarlock.ServerID) oarlock.StateMachine { return (*program)() },
	})
	status, err := cluster.Client().Upgrade(t.Context(), oarlock.UpgradeFinalize)
	require.NoError(t, err)
	require.Equal(t, level, status.Level)
	return cluster
}

func startAtLevel1(t *testing.T, program *func() oarlock.StateMachine) *servertest.Cluster {
	return startAtLevel(t, 1, program)
}

func crashAndSettle(t *testing.T, cluster *servertest.Cluster) {
	require.NoError(t, cluster.Crash(1))
	require.NoError(t, cluster.Start(1))
	time.Sleep(10 * time.Second) // virtual
}

func TestProblemOfACallLeavesThePastProtected(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		before, after := countingModel[password, int](500), countingModel[password, int](0)
		command, program := before.Encode("secret"), before.New
		cluster := startExisting(t, &program)
		_, err := cluster.Propose(t.Context(), command)
		require.NoError(t, err)
		checkStates(t, cluster)
		require.Regexp(t, "command: .*password has a text encoding method", cluster.Server(1).Status().Notes)
		require.Empty(t, cluster.Server(1).Status().Troubles)
		program = after.New
		crashAndSettle(t, cluster)
		count, err := after.Propose(t.Context(), cluster, "secret")
		require.NoError(t, err)
		require.Equal(t, 502, count)
	})
}

func TestEnumThatGainsMarshalTextStaysANumber(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		before, after := countingModel[bool, int](0), countingModel[bool, rank](0)
		program := before.New
		cluster := startAtLevel(t, 1, &program)
		requireReadable := func() {
			first, err := before.Propose(t.Context(), cluster, true)
			require.NoError(t, err)
			second, err := after.Propose(t.Context(), cluster, true)
			require.NoError(t, err)
			require.Equal(t, rank(first+1), second)
		}
		for _, program = range []func() oarlock.StateMachine{after.New, before.New, after.New} {
			crashAndSettle(t, cluster)
			requireReadable()
		}
		require.Regexp(t, "activates no new schema.*rank.*call Strict", cluster.Server(1).Status().Troubles)
		program = countingModel[bool, rank](0).Strict().New
		crashAndSettle(t, cluster)
		requireReadable()
		status, err := cluster.Client().Upgrade(t.Context(), oarlock.UpgradeLevel2)
		require.NoError(t, err)
		require.Empty(t, status.Blockers)
		requireReadable()
		require.Empty(t, cluster.Server(1).Status().Troubles)
	})
}

// With 0.3.0, such a model worked for callers that read the text.
func TestEnumThatWasAlwaysTextStaysTextUntilTheModelIsStrict(t *testing.T) {
	for _, start := range []func(*testing.T, *func() oarlock.StateMachine) *servertest.Cluster{startAtLevel1, startExisting} {
		bubble.Test(t, func(t *testing.T) {
			m := countingModel[bool, rank](0)
			program := m.New
			cluster := start(t, &program)
			result, err := cluster.Propose(t.Context(), m.Encode(true))
			require.NoError(t, err)
			require.Contains(t, string(result), "rank 1")
			checkStates(t, cluster)
			require.Empty(t, cluster.Server(1).Status().Troubles)
			_, err = m.Propose(t.Context(), cluster, true)
			require.ErrorContains(t, err, "call Strict")

			program = countingModel[bool, rank](0).Strict().New
			crashAndSettle(t, cluster)
			third, err := m.Propose(t.Context(), cluster, true)
			require.NoError(t, err)
			require.Equal(t, rank(3), third)
		})
	}
}

// parsedRank is rank after it has also gained UnmarshalText.
type parsedRank int

func (r parsedRank) MarshalText() ([]byte, error) { return rank(r).MarshalText() }

func (r *parsedRank) UnmarshalText(text []byte) error {
	_, err := fmt.Sscanf(string(text), "rank %d", r)
	return err
}

func TestResultThatIsANumberCannotGainUnmarshalText(t *testing.T) {
	before := countingModel[bool, rank](0).Strict().New().(statemachine.Typed)
	after := countingModel[bool, parsedRank](0).Strict().New().(statemachine.Typed)
	require.ErrorContains(t, after.SetSchema(statemachine.Schema{Items: before.Schema(), Level: 2}), "UnmarshalJSON")
}

// rebuiltMachine gives a model's machine another build, although the test has only one executable.
type rebuiltMachine struct {
	statemachine.StateMachine
	statemachine.Typed
	statemachine.Inspector
}

func (rebuiltMachine) Build() uint64       { return 1 }
func (m rebuiltMachine) StateHash() uint64 { return m.StateMachine.(statemachine.Hasher).StateHash() }

func TestReplayWithoutADroppedFieldIsComparedByTheOtherFields(t *testing.T) {
	type (
		before struct{ Fee, Total int }
		after  struct {
			_     struct{} `oarlock:"dropped=Fee"`
			Total int
		}
	)
	for fees := range 2 {
		bubble.Test(t, func(t *testing.T) {
			old := oarlock.NewModel(&[]before{{Fee: 1}}, func(s *[]before, _ oarlock.Entry, n int) (int, error) {
				(*s)[0].Total += n + fees*(*s)[0].Fee
				return 0, nil
			})
			program := old.New
			cluster := startAtLevel(t, wire.LevelMax, &program)
			_, err := old.Propose(t.Context(), cluster, 10)
			require.NoError(t, err)
			checkStates(t, cluster)
			program = func() oarlock.StateMachine {
				m := oarlock.NewModel(&[]after{{}}, func(s *[]after, _ oarlock.Entry, n int) (int, error) { (*s)[0].Total += n; return 0, nil }).New()
				return rebuiltMachine{m, m.(statemachine.Typed), m.(statemachine.Inspector)}
			}
			crashAndSettle(t, cluster)
			require.Regexp(t, []string{`^\[\]$`, "a dropped field was in use"}[fees], cluster.Server(1).Status().Troubles)
		})
	}
}

func TestWriteToANilMapNamesTheRemedy(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		type state struct{ Seen map[int]map[int]bool }
		m := oarlock.NewModel(&state{}, func(s *state, _ oarlock.Entry, n int) (int, error) {
			s.Seen[0] = nil // oarlock has created the outer map.
			s.Seen[0][n] = true
			return n, nil
		})
		cluster := servertest.Start(t, servertest.Options{
			Servers: 1, FailuresExpected: true, Machine: func(oarlock.ServerID) oarlock.StateMachine { return m.New() },
		})
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		_, err := m.Propose(ctx, cluster, 1)
		require.Error(t, err)
		synctest.Wait()
		require.Regexp(t, "nil map.*create the map there", cluster.Failures())
	})
}
