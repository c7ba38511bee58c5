package smtest

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/machinetest"
)

// callWatchdog records the calls that a check makes, so that a timeout can be explained.
type callWatchdog struct {
	mu          sync.Mutex
	currentCall string
	since       time.Time
	calls       map[string]*callStats // statistics by method name
	abandoned   bool                  // the check has timed out and must make no more calls
}

// callStats holds the number and the total duration of the calls of one method.
type callStats struct {
	count int
	total time.Duration
}

// recordCall records the call that is about to be made. If the check has been abandoned, recordCall ends the goroutine
// instead.
func (s *suite) recordCall(what string) {
	w := s.watchdog
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.abandoned {
		runtime.Goexit()
	}
	w.countCurrentCall()
	w.currentCall, w.since = what, time.Now()
}

// countCurrentCall adds the current call to the statistics.
func (w *callWatchdog) countCurrentCall() {
	if w.calls == nil {
		w.calls = map[string]*callStats{}
	}
	method, _, _ := strings.Cut(w.currentCall, " ")
	if w.calls[method] == nil {
		w.calls[method] = new(callStats)
	}
	c := w.calls[method]
	c.count++
	c.total += time.Since(w.since)
}

// reset prepares the watchdog for a new check.
func (w *callWatchdog) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.currentCall, w.since, w.calls = factoryCallName, time.Now(), nil
}

// lastCall returns the description of the latest call.
func (w *callWatchdog) lastCall() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.currentCall
}

// factoryCallName names a call of the factory in messages.
const factoryCallName = "the factory"

// The reasons why a check does not finish: one call is stuck, the calls are too slow in total, or a call ended the
// goroutine.
var (
	errStuck  = errors.New("stuck")
	errSlow   = errors.New("the check took longer than Options.Timeout")
	errGoexit = errors.New("its goroutine was ended")
)

// isUnfinished reports whether err means that a check did not finish. Such a check is not run again.
func isUnfinished(err error) bool {
	return errors.Is(err, errStuck) || errors.Is(err, errSlow) || errors.Is(err, errGoexit)
}

// timeoutError explains why a check has timed out. A call counts as stuck if it has been running for more than half of
// the timeout.
func (w *callWatchdog) timeoutError(timeout time.Duration) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.since) > timeout/2 {
		return withRule(machinetest.PromiseReturns, fmt.Errorf("%w after %s in %s: is that call waiting for a snapshot to be written or closed?", errStuck, timeout, w.currentCall))
	}
	w.abandoned = true
	all, most, method := 0, callStats{}, ""
	for name, c := range w.calls {
		all += c.count
		if c.total > most.total {
			most, method = *c, name
		}
	}
	return withRule(machinetest.PromiseInTime, fmt.Errorf("%w (%s), although no call is stuck: the check made %s, of which %s of %s took most "+
		"of the time (%s on average); raise Timeout or lower Commands", errSlow, timeout, formatCount(all, "call"), formatCount(most.count, "call"), method, meanDuration(most)))
}

func meanDuration(c callStats) time.Duration {
	return (c.total / time.Duration(max(c.count, 1))).Round(time.Microsecond)
}

// goexitError returns the error for a call that ended its goroutine.
func goexitError(what string) error {
	return withRule(machinetest.PromiseReturns, fmt.Errorf("%s did not return, because %w by runtime.Goexit (t.Fatal, "+
		"t.FailNow and t.Skip all call Goexit)", what, errGoexit))
}

// runWithTimeout runs a check on a separate goroutine, so that a blocking state machine produces a finding instead of
// hanging the test.
func (s *suite) runWithTimeout(c check) error {
	s.watchdog.reset()
	done := make(chan error, 1)
	s.options.Start(func() {
		returned := false
		var err error
		defer func() {
			if !returned {
				err = goexitError(s.watchdog.lastCall())
			}
			done <- err
		}()
		// The check's own error takes precedence. A panic outside the state machine's methods comes from the factory,
		// from a function in Options, or from a bug in this package.
		if caught := catchPanic("", func() { err = c.run(s) }); err == nil && caught != nil {
			err = fmt.Errorf("a panic outside of the machine's methods, after %s: %w", s.watchdog.lastCall(), caught)
		}
		returned = true
	})
	timer := time.NewTimer(s.options.Timeout)
	defer timer.Stop()
	select {
	case err := <-done:
		return err
	case <-timer.C:
		return s.watchdog.timeoutError(s.options.Timeout)
	}
}
