package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"time"
	"unsafe"

	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// errCheckFailed is the error for a state machine that violates a rule.
var errCheckFailed = errors.New("the state machine failed the check")

// checkRun is one call of oar_state_machine_check or oar_sim_run. The checks run on the goroutine that C has called,
// and therefore on the caller's thread.
type checkRun struct {
	c               *C.struct_oar_check
	previous        *C.struct_oar_check      // the program before an upgrade; its factory is nil if there is none
	machinesCreated uint64                   // the number of state machines created so far
	openMachines    map[*checkHost]io.Closer // the state machines that have not been closed
	threads         *checkThreads            // the threads that run callbacks; nil to use the calling thread
	withStorage     bool                     // treat reopenable machines as Durable; false in simulations, which lack storage
	timeout         time.Duration            // the time limit for one callback; 0 if there is none
	abortErr        error                    // why the application aborted the run; once set, no callback is called
}

// errAborted is the failure of every state machine after the application has aborted the run.
var errAborted = errors.New("the check has ended")

// abort ensures that the application's callbacks are not called again. The checks cannot be interrupted, but they finish
// quickly, because every state machine now fails.
func (r *checkRun) abort(why error) {
	if r.abortErr == nil {
		r.abortErr = why
	}
}

// panicIfAborted stops the calling state machine if the application has aborted the run.
func (r *checkRun) panicIfAborted() {
	if r.abortErr != nil {
		panic(&statemachine.Broken{Err: errAborted})
	}
}

// watch applies the time limit to the named callback, until returned is called. A callback cannot be interrupted, so
// another thread reports it to the application. If the callback returns after that, the run is aborted.
func (r *checkRun) watch(callback string) (returned func()) {
	if r.timeout == 0 {
		return func() {}
	}
	reported := make(chan error, 1)
	timer := time.AfterFunc(r.timeout, func() {
		err := fmt.Errorf("%w: the callback %s did not return within %s (callback_timeout)", errTimeout, callback, r.timeout)
		text := C.CString(err.Error())
		defer C.free(unsafe.Pointer(text))
		C.oar_check_timed_out(r.c, text)
		reported <- err
	})
	return func() {
		if !timer.Stop() {
			r.abort(<-reported)
		}
	}
}

//export oargo_check
func oargo_check(c, previous *C.struct_oar_check, o *C.oar_check_options, clusters C.bool, out **C.char) (status C.oar_status) {
	defer recoverAsStatus(&status)
	r := &checkRun{c: c, previous: previous, timeout: time.Duration(o.callback_timeout), openMachines: make(map[*checkHost]io.Closer)}
	report, failed := r.check(o, bool(clusters))
	for _, machine := range r.openMachines {
		failed = errors.Join(failed, machine.Close())
	}
	if r.abortErr != nil {
		failed = r.abortErr
	}
	if failed != nil {
		return fail(failed, C.OAR_ERR_ARGUMENT)
	}
	text, err := json.Marshal(report)
	if err != nil {
		return fail(err, C.OAR_ERR_INTERNAL)
	}
	*out = C.CString(string(text))
	return fail(report.err(), C.OAR_ERR_CHECK_FAILED)
}

// check runs the checks. If the application aborts the run, the reason is in r.abortErr and is not returned.
func (r *checkRun) check(o *C.oar_check_options, clusters bool) (*checkReport, error) {
	options := smtest.Options{
		Commands: int(o.commands), Seed: uint64(o.seed), Inline: true,
		SnapshotsVary:      o.flags&C.OAR_CHECK_SNAPSHOTS_VARY != 0,
		SnapshotsUnchecked: o.flags&C.OAR_CHECK_SNAPSHOTS_UNCHECKED != 0,
	}
	if o.command != nil {
		options.Command = func(random *rand.Rand) []byte { return r.generate(false, random) }
	}
	if o.previous != nil {
		options.Previous = func() statemachine.StateMachine { return r.newMachineOf(r.previous) }
	}
	if o.query != nil {
		options.Query = func(random *rand.Rand) []byte { return r.generate(true, random) }
	}
	if r.withStorage = o.reopen != nil; r.withStorage {
		options.Reopen = r.reopen
	}
	if o.previous_reopen != nil {
		options.ReopenPrevious = r.reopen
	}
	report := &checkReport{Findings: []checkFinding{}, Unchecked: []string{}}
	alone, err := smtest.Check(r.newMachine, options)
	if err != nil {
		return nil, err
	}
	report.addStandalone(alone, max(options.Seed, 1))
	if o.flags&C.OAR_CHECK_SERVER_THREADS != 0 && len(report.Findings) == 0 {
		if err := r.checkOnServerThreads(options, report); err != nil {
			return nil, err
		}
	}
	if !clusters {
		return report, nil
	}
	if len(report.Findings) > 0 {
		report.addUnchecked("simulated clusters, because the state machine already failed the standalone check")
		return report, nil
	}
	r.withStorage, options.Reopen, options.ReopenPrevious = false, nil, nil
	from, runs := max(uint64(o.clusters_from), 1), uint64(o.clusters)
	if runs == 0 {
		runs = defaultClusters
	}
	for seed := from; seed < from+runs && len(report.Findings) == 0 && r.abortErr == nil; seed++ {
		one, err := sim.CheckClusters(r.newMachine, options, sim.Clusters{From: seed, Runs: 1})
		if err != nil {
			return nil, err
		}
		report.addCluster(one, seed)
	}
	return report, nil
}

// defaultClusters is the number of simulated clusters if the options specify none.
const defaultClusters = 20

// newMachine is the factory that the checks use.
func (r *checkRun) newMachine() statemachine.StateMachine { return r.newMachineOf(r.c) }

// newMachineOf creates a state machine with the given program's factory callback. If the callback fails, the run is aborted.
func (r *checkRun) newMachineOf(program *C.struct_oar_check) statemachine.StateMachine {
	r.panicIfAborted()
	r.machinesCreated++
	factory := "machine_new"
	if program == r.previous {
		factory = "previous_new"
	}
	defer r.watch(factory)()
	var m *C.struct_oar_machine
	var text *C.char
	if err := takeCallbackError(C.oar_check_new_machine(program, C.uint64_t(r.machinesCreated), &m, &text), text); err != nil {
		if !errors.Is(err, errCancelled) {
			err = &statemachine.Broken{Err: err}
		}
		r.abort(err)
		return nil
	}
	return r.adopt(program, m)
}

// reopen simulates a crash of a state machine, and opens the current program's state machine on the same storage. The
// crashed machine may belong to the current or the previous program.
func (r *checkRun) reopen(machine statemachine.StateMachine) (statemachine.StateMachine, error) {
	r.panicIfAborted()
	crashed := machine.(interface{ hostOf() host }).hostOf().(*checkHost)
	crashed.detach()
	reopener := "reopen"
	if crashed.program == r.previous {
		reopener = "previous_reopen"
	}
	defer r.watch(reopener)()
	var m *C.struct_oar_machine
	var text *C.char
	if err := takeCallbackError(C.oar_check_reopen(crashed.program, crashed.m, r.c, &m, &text), text); err != nil {
		if errors.Is(err, errCancelled) {
			r.abort(err)
		}
		return nil, &verbatimError{err}
	}
	return r.adopt(r.c, m), nil
}

// adopt wraps a C state machine in the Go interface that the checks use, and adds it to r.openMachines.
func (r *checkRun) adopt(program *C.struct_oar_check, m *C.struct_oar_machine) statemachine.StateMachine {
	h := &checkHost{run: r, program: program, m: m, push: &pushHost{m: m}, openSnapshots: make(map[*checkSnapshot]struct{})}
	r.openMachines[h] = h
	v, durable := &program.vtable, r.withStorage && program.reopen != nil
	h.durable = durable
	features := machineFeatures{
		durable: durable, syncs: durable && v.sync != nil,
		scheduled: v.next_due != nil, hashed: v.state_hash != nil, concurrent: v.flags&C.OAR_MACHINE_CONCURRENT_QUERIES != 0,
		admits: v.admit != nil, inspects: v.inspect != nil, resultsRepeat: v.flags&C.OAR_MACHINE_RESULTS_VARY == 0,
		machineMetadata: machineMetadata{declaration: declarationFromC(v.declaration)},
	}
	kv := newKVProgram(m, h, features)
	if kv == nil {
		return newStateMachine(h, features)
	}
	machine, err := kv.open(kvStorage{})
	if err != nil {
		r.abort(err)
		return nil
	}
	r.openMachines[h] = machine
	return machine
}

// generate calls the application's generator to get a command or a query. If the generator fails, the run is aborted.
func (r *checkRun) generate(query bool, random *rand.Rand) []byte {
	number := C.uint64_t(random.Uint64())
	if r.abortErr != nil {
		return nil
	}
	generator := "oar_check_options.command"
	if query {
		generator = "oar_check_options.query"
	}
	defer r.watch(generator)()
	var text *C.char
	var into C.struct_oar_buf
	defer C.oar_bytes_free(&into.bytes)
	if err := takeCallbackError(C.oar_check_generate(r.c, C.bool(query), number, &into, &text), text); err != nil {
		if !errors.Is(err, errCancelled) {
			err = fmt.Errorf("%w: %w", errGenerator, err)
		}
		r.abort(err)
		return nil
	}
	return append([]byte{}, unsafe.Slice((*byte)(into.bytes.at), int(into.bytes.len))...)
}

// errGenerator wraps a failure of the application's command or query generator.
var errGenerator = errors.New("a command or query could not be generated")
