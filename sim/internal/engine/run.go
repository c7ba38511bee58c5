package engine

import (
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// RunOptions set what a run records and checks. They do not change what happens in it.
type RunOptions struct {
	// Story records everything that happens in Result.Story. That makes the run slower.
	Story bool
	// SkipHistories skips the check that the clients' histories are linearizable. That check takes an unpredictable amount of time.
	SkipHistories bool
}

// Result is the result of a run.
type Result struct {
	// Failure is the first rule that was broken, or nil.
	Failure *Failure
	// Story is the trace of the run, one line for each event, if RunOptions.Story was set.
	Story string
	// Digest is a hash of everything that happened, in order: the same in every run of the same plan.
	Digest uint64
	// Virtual is the virtual time that the run took.
	Virtual time.Duration
	// Steps is the number of events, Calls the number of calls, and Answered the number of calls with a known outcome.
	// Changes is the number of executed commands, and Faults the number of faults that happened.
	Steps    uint64
	Calls    int
	Answered int
	Changes  int
	Faults   int

	counts     eventCounts
	userOracle *userOracle
}

// Run runs a plan to its end, or to the first broken rule.
func Run(p *Plan, o RunOptions) *Result {
	w := newWorld(p)
	defer w.userOracle.close()
	if o.Story {
		w.fullTrace = new(strings.Builder)
		w.fullTrace.WriteString(p.String())
		if w.userOracle != nil {
			w.startUserTrace()
		}
	}
	w.schedulePlan()
	w.runUntil(startTime + p.Trouble)
	switch {
	case w.failure != nil:
	case p.hasLoad():
		w.runLoad()
	default:
		w.runRecoveryPhase()
	}
	if w.failure == nil && !o.SkipHistories {
		w.checkHistories()
	}
	if w.failure == nil && p.restoresVolumes {
		w.runRestoredVolumes()
	}
	if w.failure == nil && p.restoresVolumes && mixHash(p.Seed, 155)%2 == 0 {
		w.runOldCopies()
	}
	return w.result()
}

// schedulePlan creates the hosts and clients, and schedules all calls, faults and admin requests of the plan.
func (w *world) schedulePlan() {
	p := w.plan
	for k := range p.Servers {
		w.addHost(raft.ServerID(k + 1))
	}
	for k := range p.Spares {
		w.addHost(raft.ServerID(p.Servers + k + 1)).joinsLater = true
	}
	for k, c := range p.Clients {
		w.clients = append(w.clients, w.newClient(k, c))
	}
	for _, h := range w.hosts[:p.Servers] {
		h.startScheduled = true
		w.after(randomDuration(w.jobRand, 100*time.Millisecond), h.start)
	}
	for i := range p.Calls {
		c := &p.Calls[i]
		w.at(startTime+c.At, func() {
			client := w.clients[c.Client]
			client.whenAwake(func() { client.startCall(c) })
		})
	}
	for i := range p.Faults {
		f := &p.Faults[i]
		w.at(startTime+f.At, func() { w.injectFault(f) })
	}
	for i := range p.Orders {
		o := &p.Orders[i]
		w.at(startTime+o.At, func() { w.operator.submit(o) })
	}
	w.scheduleRollbacks()
	w.scheduleUpgrades()
	w.startRival()
}

func (w *world) result() *Result {
	r := &Result{
		Failure: w.failure, Digest: w.digest, Virtual: w.now - startTime, Steps: w.steps, Calls: len(w.oracle.ops), Faults: w.faults,
		counts: w.counts, userOracle: w.userOracle,
	}
	for _, k := range w.oracle.ops {
		if k.ended && k.err == nil {
			r.Answered++
		}
	}
	for _, o := range w.oracle.groups {
		r.Changes += len(o.changes)
	}
	r.Story = w.selectedTrace()
	return r
}
