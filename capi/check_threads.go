package main

/*
#include "internal.h"
*/
import "C"

import (
	"fmt"
	"runtime"
	"sync"
	"time"

	"github.com/oarlock/oarlock/statemachine/smtest"
)

// threadsRule is the rule that OAR_CHECK_SERVER_THREADS checks.
const threadsRule = "a state machine works on the threads of a server"

const threadsAdvice = "a server calls the state machine from several different threads, never from the thread that created the state machine. " +
	"Avoid thread-local state and objects that are bound to a thread, or use pull mode (OAR_SERVER_PULL).\n"

// checkThreads runs callbacks one at a time, on one of two threads. A nil checkThreads runs them on the calling thread.
type checkThreads struct {
	calls      [2]chan func()
	current    int
	signals    *time.Ticker
	goroutines sync.WaitGroup
}

// signalInterval is how long a signal stays blocked at most while the calling thread waits for another thread.
const signalInterval = 50 * time.Millisecond

func newCheckThreads() *checkThreads {
	t := &checkThreads{signals: time.NewTicker(signalInterval)}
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

// advance selects the other thread for the next calls.
func (t *checkThreads) advance() {
	if t != nil {
		t.current = (t.current + 1) % len(t.calls)
	}
}

// run calls f on the current thread and waits for it. If f panics, run panics again on the calling goroutine, where the
// checks recover.
func (t *checkThreads) run(f func() error) (err error) {
	if t == nil {
		return f()
	}
	panics := make(chan any)
	t.calls[t.current] <- func() {
		defer func() { panics <- recover() }()
		err = f()
	}
	for {
		select {
		case value := <-panics:
			if value != nil {
				panic(value)
			}
			return err
		case <-t.signals.C:
			// The calling thread blocks its signals in Go code, and it may be the only thread that can receive them.
			C.oar_check_receive_signals(C.oar_current_thread())
		}
	}
}

func (t *checkThreads) close() {
	t.signals.Stop()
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
