package views

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/bubble"
	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/servertest"
	"github.com/oarlock/oarlock/statemachine"
)

const reportRows = 400

var byCount = oarlock.NewIndex(func(_ string, count int) []int { return []int{count} })

func fillCounts(s *counts) {
	for i := range reportRows {
		s.Rows.Put(fmt.Sprint(i), i)
	}
}

// readings has each way to read all rows. They call visit after each row.
var readings = []func(s *counts, visit func()){
	func(s *counts, visit func()) {
		for range s.Rows.All() {
			visit()
		}
	},
	func(s *counts, visit func()) {
		for range s.Rows.Backward().Keys() {
			visit()
		}
	},
	func(s *counts, visit func()) {
		for range byCount.Of(&s.Rows).All() {
			visit()
		}
	},
	func(s *counts, visit func()) {
		for i := range reportRows {
			s.Rows.Get(fmt.Sprint(i))
			visit()
		}
	},
	func(s *counts, visit func()) {
		for cursor, more := "", true; more; more = cursor != "" {
			page, err := s.Rows.Page(nil, cursor, 1)
			if err != nil {
				panic(err)
			}
			cursor = page.Next
			visit()
		}
	},
}

type reportQuery struct {
	Reading int
	Waits   bool // it begins only after a further command
}

// A reporter counts the work of its queries on all servers.
type reporter struct {
	running, finished atomic.Int32
	isReady           atomic.Bool
}

func (p *reporter) program() (*oarlock.Model[*counts, int, int], *oarlock.Query[reportQuery, int]) {
	m := oarlock.NewModel(&counts{Rows: oarlock.Indexed(byCount)}, func(s *counts, _ oarlock.Entry, _ int) (int, error) {
		if s.Rows.Len() == 0 {
			fillCounts(s)
		}
		return 0, nil
	})
	return m, oarlock.NewQuery(m, "report", func(s *counts, q reportQuery) (visited int, _ error) {
		if q.Waits && !p.isReady.Load() {
			return 0, oarlock.NotYet()
		}
		p.running.Add(1)
		defer p.running.Add(-1)
		readings[q.Reading](s, func() {
			visited++
			time.Sleep(40 * time.Millisecond)
		})
		p.finished.Add(1)
		return visited, nil
	})
}

// A report takes 16 s of virtual time, so one that a caller has left would still run when the test looks.
func TestRandomQueriesAndTheirTrialsEndExactlyIfTheirCallersHaveGone(t *testing.T) {
	r := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	bubble.Test(t, func(t *testing.T) {
		p := new(reporter)
		model, report := p.program()
		c := servertest.Start(t, servertest.Options{Machine: func(raft.ServerID) statemachine.StateMachine { return model.New() }})
		write := func() {
			_, err := model.Propose(t.Context(), c.Client(), 0)
			require.NoError(t, err)
		}
		write()
		for round := range 12 {
			q, stays := reportQuery{round % len(readings), r.IntN(2) == 0}, round%4 == 3
			from := pick[asker](r, c.Client(), c.Client(), atServer{c.Server(pick(r, c.IDs()...))})
			ctx, cancel := context.WithCancel(t.Context())
			p.isReady.Store(false)
			p.finished.Store(0)
			var caller sync.WaitGroup
			var visited int
			var err error
			caller.Go(func() { visited, err = report.Ask(ctx, from, q) })
			time.Sleep(time.Second)
			p.isReady.Store(true)
			write()
			time.Sleep(pick(r, time.Second/2, 3*time.Second))
			require.Positive(t, p.running.Load())
			if !stays {
				cancel()
			}
			caller.Wait()
			cancel()
			time.Sleep(6 * time.Second)
			require.Zero(t, p.running.Load(), "%+v from %T", q, from)
			if stays {
				require.NoError(t, err)
				require.Equal(t, reportRows, visited)
			} else {
				require.ErrorIs(t, err, context.Canceled)
				require.Zero(t, p.finished.Load())
			}
		}
		for _, id := range c.IDs() {
			require.Empty(t, c.Server(id).Status().Troubles)
		}
	})
}

type goneCaller struct{}

func (goneCaller) Departure() error { return context.Canceled }

func TestAbandonedQueryFailsIfItRecoversAndNeverPanicsOnAnotherGoroutine(t *testing.T) {
	m, visited := oarlock.ModelOf(&counts{}), 0
	report := oarlock.NewQuery(m, "report", func(s *counts, startsGoroutine bool) (int, error) {
		read := func() { readings[0](s, func() { visited++ }) }
		if startsGoroutine {
			var other sync.WaitGroup
			other.Go(read)
			other.Wait()
		} else {
			require.Panics(t, read)
		}
		return visited, nil
	})
	view := apply.ViewerOf(m.NewWith(fillCounts)).View()
	defer view.Close()
	_, err := view.QueryFor(goneCaller{}, report.Encode(true))
	require.NoError(t, err)
	require.Equal(t, reportRows, visited)
	_, err = view.QueryFor(goneCaller{}, report.Encode(false))
	require.ErrorIs(t, err, context.Canceled)
}
