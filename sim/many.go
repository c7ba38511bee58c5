package sim

import (
	"sync"
	"sync/atomic"
	"time"
)

// Totals is the result of many runs.
type Totals struct {
	Runs     int
	Calls    int
	Answered int
	Changes  int
	Faults   int
	Steps    uint64
	Virtual  time.Duration
	Real     time.Duration // real time spent in runs, summed over all workers
	Elapsed  time.Duration
	// ByKind and Coverage are the sums of Result.ByKind and Result.Coverage over all runs. They omit some fault kinds
	// and situations; Report prints all of them.
	ByKind   [43]int
	Coverage Coverage
	// Failures are the seeds of the runs that broke a rule, in the order in which they were found.
	Failures []uint64

	counts eventCounts
}

// Many runs the plans of many seeds.
type Many struct {
	From    uint64 // the first seed
	Runs    int
	Workers int // number of concurrent runs; 0 means 1
	// FailuresMax is the number of failures after which no further run begins. 0 means 1.
	FailuresMax int
	// Progress, if it is not nil, is called about once a second, by one goroutine at a time.
	Progress func(done int, t *Totals)
	// Now returns the real time, which is needed for the rates. Required.
	Now func() time.Time
}

// Run runs the seeds. The order in which failures are found depends on the machine, but each failure can be repeated
// with its seed.
func (m Many) Run() *Totals {
	t, began := new(Totals), m.Now()
	var mu sync.Mutex
	var next atomic.Uint64
	var group sync.WaitGroup
	lastReport := began
	for range max(1, m.Workers) {
		group.Go(func() {
			for {
				k := next.Add(1) - 1
				if k >= uint64(m.Runs) {
					return
				}
				start := m.Now()
				r := Run(NewPlan(m.From+k), RunOptions{})
				mu.Lock()
				t.add(m.From+k, r, m.Now().Sub(start))
				if len(t.Failures) >= max(1, m.FailuresMax) {
					next.Store(uint64(m.Runs))
				}
				if now := m.Now(); m.Progress != nil && now.Sub(lastReport) >= time.Second {
					lastReport, t.Elapsed = now, now.Sub(began)
					m.Progress(t.Runs, t)
				}
				mu.Unlock()
			}
		})
	}
	group.Wait()
	t.Elapsed = m.Now().Sub(began)
	return t
}

func (t *Totals) add(seed uint64, r *Result, took time.Duration) {
	t.Runs++
	t.Calls += r.Calls
	t.Answered += r.Answered
	t.Changes += r.Changes
	t.Faults += r.Faults
	t.Steps += r.Steps
	t.Virtual += r.Virtual
	t.Real += took
	t.counts.add(&r.counts)
	t.ByKind, t.Coverage = t.counts.exportedCounts()
	if r.Failure != nil {
		t.Failures = append(t.Failures, seed)
	}
}
