package views

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

type counts struct{ Rows oarlock.Table[string, int] }

// slowProgram counts words. Its query first calls a function of the test.
type slowProgram struct {
	model *oarlock.Model[*counts, string, int]
	count *oarlock.Query[countQuery, int]
}

type countQuery struct {
	Word    string
	AtLeast int // the query waits for this count
}

func newSlowProgram(before func(q countQuery, count int)) slowProgram {
	m := oarlock.NewModel(&counts{}, func(s *counts, _ oarlock.Entry, word string) (int, error) {
		n, _ := s.Rows.Get(word)
		s.Rows.Put(word, n+1)
		return n + 1, nil
	})
	return slowProgram{m, oarlock.NewQuery(m, "count", func(s *counts, q countQuery) (int, error) {
		n, _ := s.Rows.Get(q.Word)
		before(q, n)
		if n, _ = s.Rows.Get(q.Word); n < q.AtLeast {
			return 0, oarlock.NotYet()
		}
		return n, nil
	})}
}

// slowCluster has three servers in virtual time.
type slowCluster struct {
	*servertest.Cluster
	slowProgram
	t       *testing.T
	ctx     context.Context
	leader  raft.ServerID // at the start
	release func()        // ends hang
	hang    func()
}

func inSlowCluster(t *testing.T, before func(c *slowCluster, id raft.ServerID, q countQuery, count int), test func(*testing.T, *slowCluster)) {
	bubble.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
		defer cancel()
		released := make(chan struct{})
		c := &slowCluster{
			slowProgram: newSlowProgram(nil), t: t, ctx: ctx, release: sync.OnceFunc(func() { close(released) }), hang: func() { <-released },
		}
		defer c.release()
		c.Cluster = servertest.Start(t, servertest.Options{Machine: func(id raft.ServerID) statemachine.StateMachine {
			return newSlowProgram(func(q countQuery, count int) { before(c, id, q, count) }).model.New()
		}})
		c.add("word")
		c.leader = c.currentLeader()
		test(t, c)
	})
}

func (c *slowCluster) add(word string) {
	_, err := c.model.Propose(c.ctx, c.Client(), word)
	require.NoError(c.t, err)
}

func (c *slowCluster) currentLeader() raft.ServerID {
	id, err := c.Leader(c.ctx)
	require.NoError(c.t, err)
	return id
}

func (c *slowCluster) hasNote(id raft.ServerID, text string) bool {
	return slices.ContainsFunc(c.Server(id).Status().Notes, func(note string) bool { return strings.Contains(note, text) })
}

func TestLongReportDelaysNothingAndIsOnlyANote(t *testing.T) {
	var runs atomic.Int32
	report := func(_ *slowCluster, _ raft.ServerID, q countQuery, _ int) {
		if q.Word == "word" {
			runs.Add(1)
			time.Sleep(70 * time.Second)
		}
	}
	inSlowCluster(t, report, func(t *testing.T, c *slowCluster) {
		var reporter sync.WaitGroup
		reporter.Go(func() {
			n, err := c.count.Ask(c.ctx, c.Client(), countQuery{Word: "word"})
			assert.NoError(t, err)
			assert.Equal(t, 1, n)
		})
		for i := range 13 {
			time.Sleep(5 * time.Second)
			c.add("word")
			c.add("other")
			n, err := c.count.Ask(c.ctx, c.Client(), countQuery{Word: "other"})
			require.NoError(t, err)
			require.Equal(t, i+1, n)
		}
		require.True(t, c.hasNote(c.leader, "has run for over 1m0s"))
		require.Empty(t, c.Server(c.leader).Status().Troubles)
		reporter.Wait()
		time.Sleep(2 * time.Second)
		require.False(t, c.hasNote(c.leader, "has run for over"))
		require.Equal(t, c.leader, c.currentLeader())
		require.EqualValues(t, 2, runs.Load(), "the report and its trial")
	})
}

func TestQueryThatHangsOnOneServerIsAnsweredByAnother(t *testing.T) {
	for name, test := range map[string]struct {
		from        client.ReadFrom
		consistency client.Consistency
		atLeast     int
	}{
		"from the leader": {},
		"from any server": {from: client.ReadAny},
		"stale":           {from: client.ReadAny, consistency: client.Consistency{Level: client.Stale}},
		"after a wait":    {atLeast: 2},
	} {
		var faulty atomic.Uint64
		hangOnFirstServer := func(c *slowCluster, id raft.ServerID, q countQuery, count int) {
			if q.Word == "everywhere" {
				c.hang()
			} else if count >= q.AtLeast {
				faulty.CompareAndSwap(0, uint64(id))
				if faulty.Load() == uint64(id) {
					c.hang()
				}
			}
		}
		t.Run(name, func(t *testing.T) {
			inSlowCluster(t, hangOnFirstServer, func(t *testing.T, c *slowCluster) {
				var others sync.WaitGroup
				defer others.Wait()
				ctx, cancel := context.WithTimeout(c.ctx, 20*time.Second)
				defer cancel()
				k, err := c.NewClient(client.Options{ReadFrom: test.from})
				require.NoError(t, err)
				others.Go(func() { // This older query must not keep the other from its trial.
					_, err := c.count.Ask(ctx, k, countQuery{Word: "everywhere"})
					assert.ErrorIs(t, err, context.Canceled)
				})
				others.Go(func() {
					time.Sleep(3 * time.Second)
					c.add("word")
				})
				time.Sleep(2 * time.Second)
				_, err = c.count.Ask(ctx, k, countQuery{"word", test.atLeast}, test.consistency)
				require.NoError(t, err)
				require.NotZero(t, faulty.Load())
			})
		})
	}
}

func TestQueriesBeyondTheLimitAreRefusedAndLeadershipMoves(t *testing.T) {
	const callers = 100 // more than any number of processors allows
	for _, waits := range []bool{false, true} {
		var hanging atomic.Int32
		hangIfReady := func(c *slowCluster, _ raft.ServerID, q countQuery, count int) {
			if q.Word == "hangs" && count >= q.AtLeast {
				hanging.Add(1)
				c.hang()
			}
		}
		inSlowCluster(t, hangIfReady, func(t *testing.T, c *slowCluster) {
			var refused atomic.Int32
			var calls sync.WaitGroup
			for i := range callers {
				q := countQuery{Word: "hangs"}
				if waits {
					q.AtLeast = i + 1
				}
				calls.Go(func() {
					time.Sleep(time.Duration(i) * time.Millisecond)
					_, err := c.count.Ask(c.ctx, atServer{c.Server(c.leader)}, q)
					if errors.Is(err, server.ErrBehind) && strings.Contains(err.Error(), "none has returned") {
						refused.Add(1)
					}
				})
			}
			for range callers { // Each query gets a view of its own.
				time.Sleep(time.Millisecond)
				c.add("hangs")
			}
			time.Sleep(3 * time.Second)
			require.LessOrEqual(t, hanging.Load(), int32(64))
			require.EqualValues(t, callers, hanging.Load()+refused.Load())
			require.True(t, c.hasNote(c.leader, "refuses further ones"))
			time.Sleep(10 * time.Second)
			require.Equal(t, c.leader, c.currentLeader(), "no client has needed the leader")

			n, err := c.count.Ask(c.ctx, c.Client(), countQuery{Word: "word"})
			require.NoError(t, err)
			require.Equal(t, 1, n)
			require.NotEqual(t, c.leader, c.currentLeader())
			c.release()
			calls.Wait()
			time.Sleep(time.Second)
			require.False(t, c.hasNote(c.leader, "refuses further ones"))
		})
	}
}

func TestQueryOnAViewStillCausesTheNotesOnIndexes(t *testing.T) {
	panics := oarlock.NewIndex(func(string, int) []int { panic("a mistake") })
	m := oarlock.ModelOf(&counts{})
	use := oarlock.NewQuery(m, "use", func(s *counts, key int) ([]string, error) { return slices.Collect(panics.Find(&s.Rows, key)), nil })
	machine := m.NewWith(func(s *counts) { s.Rows.Put("word", 1) })
	view := apply.ViewerOf(machine).View()
	_, err := view.Query(use.Encode(1))
	require.NoError(t, err)
	view.Close()
	found := machine.(statemachine.Inspector).Inspect()
	require.Contains(t, strings.Join(found.Advice, "\n"), "is slow, because each use reads all rows")
	require.Contains(t, strings.Join(found.CallProblems, "\n"), "a mistake")
}

func TestPageOnAViewKeepsToTheLimitOnResults(t *testing.T) {
	m := oarlock.ModelOf(&counts{})
	first := oarlock.NewQuery(m, "first", func(s *counts, rowsMax int) (oarlock.Page[string, int], error) { return s.Rows.Page(nil, "", rowsMax) })
	machine := m.NewWith(func(s *counts) {
		for i := range 1000 {
			s.Rows.Put(fmt.Sprint(i), i)
		}
	})
	machine.(apply.ResultLimiter).LimitResults(1000)
	view := apply.ViewerOf(machine).View()
	defer view.Close()
	answer, err := view.Query(first.Encode(1000))
	require.NoError(t, err)
	require.Less(t, len(answer), 1000)
}

func TestQueryOnAViewCannotChangeTheState(t *testing.T) {
	m := oarlock.ModelOf(&vault{}).OnTimer("Leases", func(*vault, oarlock.Entry, string) {})
	change := oarlock.NewQuery(m, "change", func(s *vault, timer bool) (bool, error) {
		s.Serial++
		if timer {
			s.Leases.Stop("1")
		}
		s.Boxes.Delete(1)
		return true, nil
	})
	machine := m.NewWith(func(s *vault) { s.set(oarlock.Entry{}, 1, 1, time.Second) })
	hash := machine.(statemachine.Hasher).StateHash()
	view := apply.ViewerOf(machine).View()
	defer view.Close()
	_, err := view.Query(change.Encode(false))
	require.ErrorContains(t, err, "can be changed only in a command")
	require.PanicsWithValue(t, "oarlock: timers can be changed only in a command, a timer's function or a migration",
		func() { _, _ = view.Query(change.Encode(true)) })
	require.Equal(t, hash, machine.(statemachine.Hasher).StateHash())
}

func TestOnlyStatesThatACopyIsolatesHaveViews(t *testing.T) {
	type withMap struct{ Counts map[string]int }
	type wrapper struct{ oarlock.StateMachine }
	require.NotNil(t, apply.ViewerOf(oarlock.ModelOf(&struct{ At time.Time }{}).New()))
	require.NotNil(t, apply.ViewerOf(oarlock.ModelOf(&counts{}).NotAtomic().New()))
	require.Nil(t, apply.ViewerOf(oarlock.ModelOf(&withMap{}).Atomic().New()))
	require.Nil(t, apply.ViewerOf(oarlock.ModelOf(map[string]int{}).New()))
	require.Nil(t, apply.ViewerOf(wrapper{oarlock.ModelOf(&counts{}).New()}))
}

// Each function waits for a command that is proposed after it has begun, which only a view allows.
func TestCommandsPassReadsWaitsAndTheQueriesOfShardsOnDisk(t *testing.T) {
	t.Parallel()
	ctx, c := testcluster.Context(t), testcluster.New[*oarlock.Node](t)
	began, proceed := make(chan struct{}), make(chan struct{})
	pause := func() {
		began <- struct{}{}
		<-proceed
	}
	p := newSlowProgram(func(countQuery, int) { pause() })
	node := c.Add(1)(oarlock.Create(oarlock.Options{
		Cluster: t.Name(), ID: 1, Dir: c.Dir(1), Address: c.Address(1), Machine: p.model.New(),
		Kinds:  map[string]oarlock.Kind{"counts": {New: func(oarlock.GroupInfo) (oarlock.StateMachine, error) { return p.model.New(), nil }}},
		Logger: slog.New(slog.DiscardHandler), Settings: map[string]string{"tables.storage": "disk"},
	}))
	set, err := node.CreateShards(ctx, "counts", oarlock.ShardOptions{Kind: "counts", Count: 2})
	require.NoError(t, err)
	add := func() {
		_, err := p.model.Propose(ctx, node, "word")
		require.NoError(t, err)
		_, err = p.model.Propose(ctx, set.For("word"), "word")
		require.NoError(t, err)
	}
	add()
	countAfterPause := func(s *counts) int {
		pause()
		n, _ := s.Rows.Get("word")
		return n
	}
	var seen [3]int
	var readers sync.WaitGroup
	readers.Go(func() { assert.NoError(t, p.model.Read(ctx, node, func(s *counts) { seen[0] = countAfterPause(s) })) })
	readers.Go(func() {
		assert.NoError(t, p.model.Wait(ctx, node, func(s *counts) bool {
			seen[1] = countAfterPause(s)
			return true
		}))
	})
	readers.Go(func() {
		var err error
		seen[2], err = p.count.Ask(ctx, set.For("word"), countQuery{Word: "word"})
		assert.NoError(t, err)
	})
	for range seen {
		<-began
	}
	add()
	close(proceed)
	readers.Wait()
	require.Equal(t, [3]int{1, 1, 1}, seen)
}

// findings collects the errors of a check.
type findings struct{ texts []string }

func (*findings) Helper()             {}
func (*findings) Logf(string, ...any) {}
func (f *findings) Errorf(format string, args ...any) {
	f.texts = append(f.texts, fmt.Sprintf(format, args...))
}

// Without a view, each query of this program is right, because its variable always equals the state.
func TestChecksOfApplicationsFindAQueryThatReadsOutsideTheState(t *testing.T) {
	slowtest.Mark(t)
	type total struct{ Sum int }
	for _, readsOutside := range []bool{false, true} {
		factory := func() statemachine.StateMachine {
			var live *total
			m := oarlock.NewModel(&total{}, func(s *total, _ oarlock.Entry, n int) (int, error) {
				s.Sum += n
				if readsOutside {
					live = s
				}
				return s.Sum, nil
			})
			m.Query = func(s *total, _ []byte) ([]byte, error) {
				if live != nil && live.Sum > s.Sum {
					s = live
				}
				return fmt.Append(nil, s.Sum), nil
			}
			return m.New()
		}
		encoder := oarlock.NewModel(&total{}, func(*total, oarlock.Entry, int) (int, error) { return 0, nil })
		options := smtest.Options{
			Command: func(r *rand.Rand) []byte { return encoder.Encode(1 + r.IntN(9)) },
			Query:   func(*rand.Rand) []byte { return []byte("sum") },

			SnapshotsUnchecked: true,
		}
		var alone, simulated findings
		smtest.Run(&alone, factory, options)
		sim.Check(&simulated, factory, options, sim.Clusters{Runs: 3, ShrinkRuns: -1})
		for _, found := range []findings{alone, simulated} {
			if readsOutside {
				require.Contains(t, strings.Join(found.texts, "\n"), "if later commands pass it")
			} else {
				require.Empty(t, found.texts)
			}
		}
	}
}
