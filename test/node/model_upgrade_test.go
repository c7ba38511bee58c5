package oarlock_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

func TestModelGetsFieldsAndAVersionInARollingUpgrade(t *testing.T) {
	type (
		oldState   struct{ Sum int }
		oldCommand struct{ Add int }
		state      struct{ Sum, Calls int }
		command    struct{ Add, Times int }
	)
	before := oarlock.NewModel(&oldState{}, func(s *oldState, _ oarlock.Entry, c oldCommand) (int, error) {
		s.Sum += c.Add
		return s.Sum, nil
	})
	after := oarlock.NewModel(&state{Calls: 100}, func(s *state, _ oarlock.Entry, c command) (int, error) {
		s.Sum, s.Calls = (s.Sum+c.Add)*max(c.Times, 1), s.Calls+1
		return s.Sum, nil
	}).Version(2, func(s *state, _ oarlock.Entry) error { s.Sum *= 10; return nil }, nil)
	after.Query = func(s *state, _ []byte) ([]byte, error) { return fmt.Append(nil, *s), nil }
	bubble.Test(t, func(t *testing.T) {
		var upgraded atomic.Uint64
		cluster := servertest.Start(t, servertest.Options{Machine: func(id oarlock.ServerID) oarlock.StateMachine {
			if uint64(id) <= upgraded.Load() {
				return after.New()
			}
			return before.New()
		}})
		for _, id := range cluster.IDs() {
			_, err := after.Propose(t.Context(), cluster, command{Add: 1})
			require.NoError(t, err)
			_, err = after.Propose(t.Context(), cluster, command{Times: 2})
			require.ErrorContains(t, err, `no field "Times"`)
			require.True(t, oarlock.NotApplied(err))
			require.NoError(t, cluster.Stop(id))
			upgraded.Add(1)
			require.NoError(t, cluster.Start(id))
		}
		time.Sleep(time.Minute) // virtual
		sum, err := after.Propose(t.Context(), cluster, command{Times: 2})
		require.NoError(t, err)
		require.Equal(t, 60, sum)
		require.NoError(t, cluster.Settle(t.Context()))
		for _, id := range cluster.IDs() {
			got, err := cluster.Machine(id).Query(nil)
			require.NoError(t, err)
			require.Equal(t, "{60 101}", string(got))
		}
	})
}

func TestSuiteReportsARefusalThatChangesTheModel(t *testing.T) {
	m := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, n int) (int, error) {
		s[n]++
		return 0, errors.New("too late")
	})
	report, err := smtest.Check(m.New, smtest.Options{Examples: [][]byte{{1}}, SnapshotsUnchecked: true})
	require.NoError(t, err)
	require.ErrorContains(t, report.Err(), "but changed the state")
}

// endpoint inherits encoding methods that omit Port.
type endpoint struct {
	net.IP
	Port int
}

func TestSuiteReportsAProblemWithoutFailing(t *testing.T) {
	m := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, n int) (endpoint, error) {
		s[n]++
		return endpoint{net.IPv6loopback, n}, nil
	})
	report, err := smtest.Check(m.New, smtest.Options{Examples: [][]byte{{1}}, SnapshotsUnchecked: true, SnapshotsVary: true})
	require.NoError(t, err)
	require.NoError(t, report.Err())
	require.Regexp(t, "result cannot be encoded: .*endpoint .* omits the field Port", report.Unchecked)
}

func TestSuiteListsCommandsWhoseNewFieldIsAlwaysSet(t *testing.T) {
	type (
		oldCommand struct{ Key int }
		command    struct{ Key, Count int }
	)
	before := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, c oldCommand) (int, error) {
		s[c.Key]++
		return s[c.Key], nil
	})
	after := oarlock.NewModel(map[int]int{}, func(s map[int]int, _ oarlock.Entry, c command) (int, error) {
		s[c.Key] += max(c.Count, 1)
		return s[c.Key], nil
	})
	for count := range 2 {
		report, err := smtest.Check(after.New, smtest.Options{
			Previous: before.New, Commands: 40, SnapshotsUnchecked: true,
			Command: func(r *rand.Rand) []byte { return after.Encode(command{r.IntN(5), count}) },
		})
		require.NoError(t, err)
		require.NoError(t, report.Err())
		require.Equal(t, count > 0, strings.Contains(fmt.Sprint(report.Unchecked), "rejected until the activation"), "%q", report.Unchecked)
	}
}

func TestSuiteListsAChangedAnswerButNoNewQueryOrField(t *testing.T) {
	type (
		oldRow struct{ Count int }
		row    struct{ Added, Count int }
	)
	count := func(s map[int]int, _ oarlock.Entry, key int) (int, error) {
		s[key]++
		return s[key], nil
	}
	before := oarlock.NewModel(map[int]int{}, count)
	oarlock.NewQuery(before, "get", func(s map[int]int, key int) ([]oldRow, error) { return []oldRow{{s[key]}}, nil })
	for factor := range 3 {
		after := oarlock.NewModel(map[int]int{}, count)
		get := oarlock.NewQuery(after, "get", func(s map[int]int, key int) ([]row, error) { return []row{{7, factor * s[key]}}, nil })
		has := oarlock.NewQuery(after, "has", func(s map[int]int, key int) (bool, error) { return s[key] > 0, nil })
		report, err := smtest.Check(after.New, smtest.Options{
			Previous: before.New, Commands: 40, SnapshotsUnchecked: true,
			Command: func(r *rand.Rand) []byte { return after.Encode(r.IntN(5)) },
			Query:   func(r *rand.Rand) []byte { return [][]byte{get.Encode(r.IntN(5)), has.Encode(0)}[r.IntN(2)] },
		})
		require.NoError(t, err)
		require.NoError(t, report.Err())
		if factor == 1 {
			require.Empty(t, report.Unchecked)
		} else {
			require.Regexp(t, "get different answers", report.Unchecked)
		}
	}
}
