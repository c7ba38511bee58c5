package main

/*
#include "internal.h"
*/
import "C"

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"unsafe"

	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// errCheckFailed is the error for a state machine that violates a rule.
var errCheck = errors.New("the state machine failed the check")

// checkRun is one call of oar_state_machine_check or oar_sim_run. The checks run on the goroutine that C has called,
// and therefore on the caller's thread.
type checkRun struct {
	c       *C.struct_oar_check
	number  uint64                  // the number of state machines created so far
	alive   map[*checkHost]struct{} // the state machines that have not been closed
	threads *checkThreads           // nil if callbacks run on the calling thread
	ended   error                   // why the host aborted the run; once set, no callback is called
}

// errAborted is the failure of every state machine after the host has aborted the run.
var errEnded = errors.New("the check has ended")

// abort ensures that the host is not called again. The checks cannot be interrupted, but they finish quickly, because
// every state machine now fails.
func (r *checkRun) end(why error) {
	if r.ended == nil {
		r.ended = why
	}
}

// panicIfAborted stops the calling state machine if the host has aborted the run.
func (r *checkRun) goOn() {
	if r.ended != nil {
		panic(&statemachine.Broken{Err: errEnded})
	}
}

//export oargo_check
func oargo_check(c *C.struct_oar_check, o *C.oar_check_options, clusters C.bool, out **C.char) (status C.oar_status) {
	defer caught(&status)
	r := &checkRun{c: c, alive: make(map[*checkHost]struct{})}
	report, failed := r.check(o, bool(clusters))
	for h := range r.alive {
		h.release()
	}
	if r.ended != nil {
		failed = r.ended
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

// check runs the checks. If the host aborts the run, the reason is in r.abortErr and is not returned.
func (r *checkRun) check(o *C.oar_check_options, clusters bool) (*checkReport, error) {
	options := smtest.Options{
		Commands: int(o.commands), Seed: uint64(o.seed), Inline: true,
		SnapshotsVary:      o.flags&C.OAR_CHECK_SNAPSHOTS_VARY != 0,
		SnapshotsUnchecked: o.flags&C.OAR_CHECK_SNAPSHOTS_UNCHECKED != 0,
	}
	if o.command != nil {
		options.Command = func(random *rand.Rand) []byte { return r.generate(false, random) }
	}
	if o.query != nil {
		options.Query = func(random *rand.Rand) []byte { return r.generate(true, random) }
	}
	report := &checkReport{Findings: []checkFinding{}, Unchecked: []string{}}
	alone, err := smtest.Check(r.machine, options)
	if err != nil {
		return nil, err
	}
	report.alone(alone, max(options.Seed, 1))
	if o.flags&C.OAR_CHECK_SERVER_THREADS != 0 && len(report.Findings) == 0 {
		if err := r.onServerThreads(options, report); err != nil {
			return nil, err
		}
	}
	if !clusters {
		return report, nil
	}
	if len(report.Findings) > 0 {
		report.note("simulated clusters, because the state machine already failed the standalone check")
		return report, nil
	}
	from, runs := max(uint64(o.clusters_from), 1), uint64(o.clusters)
	if runs == 0 {
		runs = clustersUsual
	}
	for seed := from; seed < from+runs && len(report.Findings) == 0 && r.ended == nil; seed++ {
		one, err := sim.CheckClusters(r.machine, options, sim.Clusters{From: seed, Runs: 1})
		if err != nil {
			return nil, err
		}
		report.cluster(one, seed)
	}
	return report, nil
}

// defaultClusters is the number of simulated clusters if the options specify none.
const clustersUsual = 20

// newMachine is the factory that the checks use. If the host's factory fails, the run is aborted.
func (r *checkRun) machine() statemachine.StateMachine {
	r.goOn()
	h := &checkHost{run: r, captures: make(map[*checkSnapshot]struct{})}
	r.number++
	var text *C.char
	if err := saidIn(C.oar_check_machine(r.c, C.uint64_t(r.number), &h.m, &text), text); err != nil {
		if !errors.Is(err, errCancelled) {
			err = &statemachine.Broken{Err: err}
		}
		r.end(err)
		return nil
	}
	h.push = &pushHost{m: h.m}
	r.alive[h] = struct{}{}
	v := &r.c.vtable
	return machineOf(h, abilities{
		scheduled: v.next_due != nil, hashed: v.state_hash != nil, concurrent: v.flags&C.OAR_MACHINE_CONCURRENT_QUERIES != 0,
	})
}

// generate asks the host for a command or a query. If the host fails, the run is aborted.
func (r *checkRun) generate(query bool, random *rand.Rand) []byte {
	number := C.uint64_t(random.Uint64())
	if r.ended != nil {
		return nil
	}
	var text *C.char
	var into C.struct_oar_buf
	defer C.oar_bytes_free(&into.bytes)
	if err := saidIn(C.oar_check_generate(r.c, C.bool(query), number, &into, &text), text); err != nil {
		if !errors.Is(err, errCancelled) {
			err = fmt.Errorf("%w: %w", errGenerator, err)
		}
		r.end(err)
		return nil
	}
	return append([]byte{}, unsafe.Slice((*byte)(into.bytes.at), int(into.bytes.len))...)
}

// errGenerator wraps a failure of the host's command or query generator.
var errGenerator = errors.New("a command or query could not be generated")
