package engine

import (
	"fmt"
	"io"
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
	// Now returns the real time, which is used to compute the speed of the runs. Required.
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
	if r.Failure != nil {
		t.Failures = append(t.Failures, seed)
	}
}

// Line returns the totals in one line.
func (t *Totals) Line() string {
	n := max(1, t.Runs)
	return fmt.Sprintf("%d runs, %.1f a second, %.0f virtual seconds per real second per core; average run: %.1f s, %d calls (%d with a known outcome), %.1f faults, %d events; %d failures",
		t.Runs, float64(t.Runs)/max(t.Elapsed.Seconds(), 1e-9), t.speedup(), t.Virtual.Seconds()/float64(n),
		t.Calls/n, t.Answered/n, float64(t.Faults)/float64(n), t.Steps/uint64(n), len(t.Failures))
}

// Progress returns a one-line progress report: the number of completed runs, their speed, and the situation that has
// occurred least often. Its argument is the total number of runs planned.
func (t *Totals) Progress(of int) string {
	kinds, met, rarest := 0, 0, situation(0)
	for _, n := range t.counts.faults {
		if n > 0 {
			kinds++
		}
	}
	for k, n := range t.counts.situations {
		if n > 0 {
			met++
		}
		if s := situation(k); n < t.counts.situations[rarest] && s != sawCheckUnfinished {
			rarest = s
		}
	}
	return fmt.Sprintf("%d of %d, %d failures, %.0f a second, %.0f times real time; %d faults covering %d of %d kinds; %d of %d situations, rarest (%d): %s",
		t.Runs, of, len(t.Failures), float64(t.Runs)/max(t.Elapsed.Seconds(), 1e-9), t.speedup(), t.Faults, kinds, int(faultKinds), met, int(situationCount),
		t.counts.situations[rarest], situationNames[rarest])
}

func (t *Totals) speedup() float64 { return t.Virtual.Seconds() / max(t.Real.Seconds(), 1e-9) }

// CoverageRunsMin is the minimum number of runs for which a missed coverage target (see Totals.CoverageTargets) is an
// error. Fewer runs are not expected to reach every situation.
const CoverageRunsMin = 10_000

// situationCountMin is the minimum number of times that each situation must occur in CoverageRunsMin runs.
const situationCountMin = 50

// uncheckedHistoriesShareMax is the maximum share of histories for which the linearizability check may time out.
const uncheckedHistoriesShareMax = 1e-4

// CoverageTargets calls f with each coverage target, such as the average number of faults per run, and whether the runs
// reached it. Targets for individual situations and fault kinds are reported only if they were missed. There is no
// target for speed.
func (t *Totals) CoverageTargets(f func(reached bool, aim string)) {
	n := float64(max(1, t.Runs))
	for _, a := range [...]struct {
		what string
		is   float64
		aim  float64
	}{
		{"virtual seconds in a run", t.Virtual.Seconds() / n, 30},
		{"calls of clients in a run", float64(t.Calls) / n, 300},
		{"faults in a run", float64(t.Faults) / n, 8},
	} {
		f(a.is >= a.aim, fmt.Sprintf("%.1f %s, aim: %.0f", a.is, a.what, a.aim))
	}
	for k, count := range t.counts.situations {
		if s := situation(k); s != sawCheckUnfinished && count < situationCountMin {
			f(false, fmt.Sprintf("%d times %s, aim: %d", count, situationNames[s], situationCountMin))
		}
	}
	for k, count := range t.counts.faults {
		if count < situationCountMin {
			f(false, fmt.Sprintf("%d faults of the kind %s, aim: %d", count, FaultKind(k), situationCountMin))
		}
	}
	open, checked := float64(t.counts.situations[sawCheckUnfinished]), float64(t.counts.situations[sawHistoryChecked])
	f(open <= uncheckedHistoriesShareMax*checked, fmt.Sprintf("%.0f of %.0f histories were too long to check for linearizability, aim: at most %.0f", open, open+checked, uncheckedHistoriesShareMax*checked))
}

// Verdict describes in plain words the result of a run that broke no rule.
func (r *Result) Verdict(p *Plan) string {
	passed := "all occurred"
	if n := len(p.Faults) - r.Faults; n > 0 {
		passed = fmt.Sprintf("%d occurred (see the lines with FAULT), and %d had no effect", r.Faults, n)
	}
	return fmt.Sprintf("seed %d broke no rule.\n", p.Seed) +
		"This tested oarlock itself, with the simulator's own state machine. To test your state machine, see docs/build/tests.md.\n" +
		fmt.Sprintf("%v of virtual time, %d events; %d calls planned, %d made including those of servers and other clients; %d faults planned, of which %s; digest %016x", r.Virtual, r.Steps, len(p.Calls), r.Calls, len(p.Faults), passed, r.Digest)
}

// Report writes the totals, with tables of the faults by kind, the situations that occurred and the coverage targets.
func (t *Totals) Report(w io.Writer) {
	fmt.Fprintln(w, "faults that occurred:")
	for k, n := range t.counts.faults {
		fmt.Fprintf(w, "  %9d  %s\n", n, FaultKind(k))
	}
	fmt.Fprintln(w, "situations:")
	for k, n := range t.counts.situations {
		fmt.Fprintf(w, "  %9d  %s\n", n, situationNames[k])
	}
	if t.Runs < CoverageRunsMin {
		missed := 0
		t.CoverageTargets(func(reached bool, _ string) {
			if !reached {
				missed++
			}
		})
		fmt.Fprintf(w, "The simulator is required to reach all aims only with at least %d runs. These %d runs missed %d of them, which is not a failure with so few runs.\n", CoverageRunsMin, t.Runs, missed)
		fmt.Fprintln(w, t.Line())
		return
	}
	fmt.Fprintln(w, "aims:")
	t.CoverageTargets(func(reached bool, aim string) {
		mark := "reached"
		if !reached {
			mark = "missed"
		}
		fmt.Fprintf(w, "  %9s  %s\n", mark, aim)
	})
	fmt.Fprintln(w, t.Line())
}
