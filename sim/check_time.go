package sim

import (
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// callWatchdog records the latest call into the user's state machine, so that a timeout can be explained.
type callWatchdog struct {
	mu          sync.Mutex
	currentCall string
	since       time.Time
	calls       int
}

func (w *callWatchdog) recordCall(what string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.currentCall, w.since = what, time.Now()
	w.calls++
}

func (w *callWatchdog) lastCall() (what string, since time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.currentCall, time.Since(w.since)
}

// timeoutFinding explains why a cluster has timed out. A call counts as stuck if it has been running for more than half
// of the timeout.
func (w *callWatchdog) timeoutFinding(timeout time.Duration) *smtest.Finding {
	what, since := w.lastCall()
	calls := w.calls
	if since > timeout/2 {
		return &smtest.Finding{Check: checkUserReturns.name, Text: fmt.Sprintf("a cluster did not finish within %s; the last call was %s, which has not returned for %s",
			timeout, what, since.Round(time.Millisecond))}
	}
	return &smtest.Finding{Check: parts.PromiseInTime, Text: fmt.Sprintf("a cluster took longer than Options.Timeout (%s), although nothing is stuck: %d calls were made; raise Timeout", timeout, calls)}
}

// runWithTimeout runs a plan on a separate goroutine, so that a blocking state machine produces a finding instead of
// hanging the test.
func (c *machineChecker) runWithTimeout(p *Plan, o RunOptions) (r *Result, late *smtest.Finding) {
	c.watchdog.recordCall(factoryCallName)
	done := make(chan *Result, 1)
	c.options.Start(func() {
		var r *Result
		defer func() { done <- r }()
		r = Run(p, o)
	})
	timer := time.NewTimer(c.timeout)
	defer timer.Stop()
	select {
	case r = <-done:
		if r == nil {
			what, _ := c.watchdog.lastCall()
			return nil, &smtest.Finding{Check: checkUserReturns.name, Text: what + " did not return, and its goroutine was ended by runtime.Goexit, which t.Fatal, t.FailNow and t.Skip call"}
		}
		return r, nil
	case <-timer.C:
		return nil, c.watchdog.timeoutFinding(c.timeout)
	}
}

// shrink shrinks a failed plan within the timeout of one cluster. ok is false if a run got stuck and its goroutine was
// abandoned.
func (c *machineChecker) shrink(p *Plan, r *Result) (_ *Plan, _ *Result, ok bool) {
	type smaller struct {
		plan   *Plan
		result *Result
	}
	done, stop := make(chan smaller, 1), new(atomic.Bool)
	c.options.Start(func() {
		p, r := shrink(p, r, c.clusters.ShrinkRuns, stop)
		done <- smaller{p, r}
	})
	for range 2 { // The second wait lets the run finish that is in progress when the first wait times out.
		timer := time.NewTimer(c.timeout)
		select {
		case s := <-done:
			timer.Stop()
			return s.plan, s.result, true
		case <-timer.C:
			stop.Store(true)
		}
	}
	return p, r, false
}

// rerunWithTrace runs a failed plan again to record its trace. A nondeterministic state machine may pass this time, so
// the function makes several attempts.
func (c *machineChecker) rerunWithTrace(p *Plan, r *Result) (*Result, string) {
	for range 3 {
		rerun, late := c.runWithTimeout(p, RunOptions{Story: true, SkipHistories: true})
		if late != nil {
			break
		}
		if rerun.Failure != nil && rerun.Failure.Check == r.Failure.Check {
			return rerun, rerun.Story
		}
	}
	return r, "In three more runs the failure did not happen again: the machine depends on randomness or on timing.\n"
}
