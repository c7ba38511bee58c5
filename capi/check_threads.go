//go:build cgo

package main

import (
	"fmt"
	"runtime"
	"sync"

	"github.com/oarlock/oarlock/statemachine/smtest"
)

// threadsRule is the rule that OAR_CHECK_SERVER_THREADS checks.
const threadsRule = "a state machine works on the threads of a server"

const threadsAdvice = "a server calls the state machine from several different threads, never from the thread that created the state machine. " +
	"Avoid thread-local state and objects that are bound to a thread, or use pull mode (OAR_SERVER_PULL).\n"

// checkThreads runs callbacks one at a time, each on a different thread than the one before. A nil checkThreads runs
// them on the calling thread.
type checkThreads struct {
	calls      [2]chan func()
	next       int
	goroutines sync.WaitGroup
}

func newCheckThreads() *checkThreads {
	t := new(checkThreads)
	for i := range t.calls {
		t.calls[i] = make(chan func())
		t.goroutines.Go(func() {
			runtime.LockOSThread()
			defer runtime.UnlockOSThread()
			for call := range t.calls[i] {
				call()
			}
		})
	}
	return t
}

// run calls f on the next thread and waits for it. If f panics, run panics again on the calling goroutine, where the
// checks recover.
func (t *checkThreads) run(f func() error) (err error) {
	if t == nil {
		return f()
	}
	panics := make(chan any)
	t.next = (t.next + 1) % len(t.calls)
	t.calls[t.next] <- func() {
		defer func() { panics <- recover() }()
		err = f()
	}
	if value := <-panics; value != nil {
		panic(value)
	}
	return err
}

func (t *checkThreads) close() {
	for _, calls := range t.calls {
		close(calls)
	}
	t.goroutines.Wait()
}

// checkOnServerThreads repeats the checks with the callbacks on other threads, as a server would run them. The checks
// have already passed on the calling thread, so any difference is due to the threads.
func (r *checkRun) checkOnServerThreads(options smtest.Options, report *checkReport) error {
	r.threads = newCheckThreads()
	defer func() {
		r.threads.close()
		r.threads = nil
	}()
	again, err := smtest.Check(r.newMachine, options)
	if err != nil {
		return err
	}
	report.Checks++
	var found smtest.Finding
	switch {
	case len(again.Findings) > 0:
		found = again.Findings[0]
	case again.Final != report.Final:
		found.Text = fmt.Sprintf("the final state has hash %s on other threads, but %s on the calling thread", again.Final, report.Final)
	case report.Final == "":
		report.addUnchecked("whether other threads reach the same state; implement state_hash to check this")
		return nil
	default:
		return nil
	}
	found.Check, found.Text = threadsRule, threadsAdvice+found.Text
	report.addFinding(found, max(options.Seed, 1), false)
	return nil
}
