package smtest

import (
	"errors"
	"fmt"
	"runtime"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// callWatchdog notes the calls of a check, so that one that does not end in time can be told why.
type callWatchdog struct {
	mu          sync.Mutex
	currentCall string
	since       time.Time
	calls       map[string]*callStats // by method
	abandoned   bool                  // the check is left behind: nothing is called any more
}

// callStats is how often a method was called, and how long that took.
type callStats struct {
	count int
	total time.Duration
}

// recordCall notes what is about to be called. In a check that was left behind it does not return.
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

// countCurrentCall counts the call that was noted last.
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

// reset is for a new check.
func (w *callWatchdog) reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.currentCall, w.since, w.calls = factoryCallName, time.Now(), nil
}

// lastCall is what was called last.
func (w *callWatchdog) lastCall() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.currentCall
}

// factoryCallName is what is called when a machine is made.
const factoryCallName = "the factory"

// A check that is not through in time is stuck in a call, or has made many.
var (
	errStuck  = errors.New("stuck")
	errSlow   = errors.New("the check took longer than Options.Timeout")
	errGoexit = errors.New("its goroutine was ended")
)

// isUnfinished reports whether a check did not end by itself. It is not tried again.
func isUnfinished(err error) bool {
	return errors.Is(err, errStuck) || errors.Is(err, errSlow) || errors.Is(err, errGoexit)
}

// timeoutError says why a check is not through. A call counts as stuck when it has been under way for most of the time.
func (w *callWatchdog) timeoutError(timeout time.Duration) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if time.Since(w.since) > timeout/2 {
		return withRule(parts.PromiseReturns, fmt.Errorf("%w after %s in %s: is that call waiting for a snapshot to be written or closed?", errStuck, timeout, w.currentCall))
	}
	w.abandoned = true
	all, most, method := 0, callStats{}, ""
	for name, c := range w.calls {
		if all += c.count; c.total > most.total {
			most, method = *c, name
		}
	}
	return withRule(parts.PromiseInTime, fmt.Errorf("%w (%s), although no call is stuck: the check made %s, of which %s of %s took most "+
		"of the time (%s on average); raise Timeout or lower Commands", errSlow, timeout, formatCount(all, "call"), formatCount(most.count, "call"), method, meanDuration(most)))
}

func meanDuration(c callStats) time.Duration {
	return (c.total / time.Duration(max(c.count, 1))).Round(time.Microsecond)
}

// goexitError is an error about a call that ended its goroutine.
func goexitError(what string) error {
	return withRule(parts.PromiseReturns, fmt.Errorf("%s did not return, because %w by runtime.Goexit (t.Fatal, "+
		"t.FailNow and t.Skip all call Goexit)", what, errGoexit))
}

// runWithTimeout runs a check on a goroutine of its own, so that a machine that blocks is a finding and not a hanging test.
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
		// The error of the check comes first. A panic outside the machine's methods is one of the factory, of Options or a bug here.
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
