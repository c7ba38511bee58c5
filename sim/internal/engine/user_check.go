package engine

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// Checker runs a user's state machine in simulated clusters. Call Probe first, and then RunSeed for each cluster.
type Checker struct {
	factory        func() statemachine.StateMachine
	options        smtest.Options
	shrinkRuns     int
	command, query func(*rand.Rand) []byte
	timeout        time.Duration
	batches        bool
	programs       []program // the previous program, if there is one, and the one under test
	watchdog       callWatchdog
}

// NewChecker returns a Checker for valid options. It spends at most shrinkRuns extra runs on shrinking a failure.
func NewChecker(factory func() statemachine.StateMachine, options smtest.Options, shrinkRuns int) *Checker {
	c := &Checker{factory: factory, options: options, shrinkRuns: shrinkRuns, timeout: cmp.Or(options.Timeout, time.Minute)}
	c.command, c.query = options.Generators()
	return c
}

// ProbeResult describes a state machine before any cluster has run it.
type ProbeResult struct {
	// Runnable is true if clusters can run the state machine.
	Runnable bool
	// Finding is the rule that a new state machine has already broken, or nil.
	Finding *smtest.Finding
	// Unchecked says what the clusters cannot check, if anything.
	Unchecked string
}

// Probe creates one state machine to find out which interfaces it implements.
func (c *Checker) Probe() ProbeResult {
	probe := &Plan{Seed: 1, Groups: 0, user: c.newUserPlan()}
	w := newWorld(probe)
	defer w.userOracle.close()
	var machines []statemachine.StateMachine
	for k := range probe.user.factories {
		m := w.userOracle.newMachine(0, &program{number: k})
		w.userOracle.callMachine(m, 0, nil, "Versions or Schema", func() { c.programs = append(c.programs, describeProgram(k, m.machine)) })
		machines = append(machines, m.machine)
	}
	if w.failure == nil && len(machines) > 1 {
		if err := machinetest.CheckSuccessor(machines[0], machines[1]); err != nil {
			w.fail(checkUserActivation, "%v", err)
		}
	}
	if w.failure != nil {
		return ProbeResult{Finding: &smtest.Finding{Check: w.failure.Name, Text: w.failure.Text}}
	}
	machine := machines[len(machines)-1]
	if _, durable := machine.(statemachine.Durable); durable {
		return ProbeResult{Unchecked: "clusters of a machine with storage of its own (statemachine.Durable): the simulator gives machines no disk; " +
			"package smtest tests its crash recovery"}
	}
	_, c.batches = machine.(statemachine.BatchApplier)
	result := ProbeResult{Runnable: true}
	_, hashed := machine.(statemachine.Hasher)
	if !hashed && c.options.SnapshotsVary {
		result.Unchecked = "differences between replicas that no result or query reveals: to detect them, implement statemachine.Hasher"
	}
	return result
}

func (c *Checker) newUserPlan() *userPlan {
	factories := []func() statemachine.StateMachine{c.factory}
	if c.options.Previous != nil {
		factories = []func() statemachine.StateMachine{c.options.Previous, c.factory}
	}
	return &userPlan{factories: factories, batches: c.batches, snapshotsVary: c.options.SnapshotsVary, watchdog: &c.watchdog}
}

// ClusterResult is the result of one cluster with a user's state machine.
type ClusterResult struct {
	// Finding is the rule that was broken, or nil. IsLibraryBug is true if oarlock broke it, and not the state machine.
	Finding      *smtest.Finding
	IsLibraryBug bool
	// Finished is false if the cluster timed out, or a call ended its goroutine. The remaining fields are then zero.
	Finished bool

	Changes, Snapshots, Restores, Faults int
	Queries, FailedQueries               int
	LastQueryError                       error
	Virtual                              time.Duration
}

// RunSeed runs the cluster of one seed. It returns an error only if a generator of commands or queries panics.
func (c *Checker) RunSeed(seed uint64) (*ClusterResult, error) {
	var p *Plan
	if err := machinetest.Generated(func() { p = c.buildPlan(seed) }); err != nil {
		return nil, err
	}
	r, late := c.runWithTimeout(p, RunOptions{SkipHistories: true})
	if late != nil {
		return &ClusterResult{Finding: late}, nil
	}
	o := r.userOracle
	result := &ClusterResult{
		Finished: true, Changes: len(o.changes), Snapshots: o.snapshots, Restores: o.restores, Faults: r.Faults,
		Queries: o.queries, FailedQueries: o.failedQueries, LastQueryError: o.lastQueryError, Virtual: r.Virtual,
	}
	if r.Failure != nil {
		result.Finding, result.IsLibraryBug = c.buildFinding(p, r)
	}
	return result, nil
}

// buildFinding shrinks a failed run and describes the failure.
func (c *Checker) buildFinding(p *Plan, r *Result) (f *smtest.Finding, isLibraryBug bool) {
	trace, ok := "", false
	if p, r, ok = c.shrink(p, r); ok {
		r, trace = c.rerunWithTrace(p, r)
	}
	f = &smtest.Finding{Check: r.Failure.Name, Text: r.Failure.Text, Story: trace}
	failed := r.userOracle.failure
	if failed == nil {
		return f, true
	}
	if failed.hashes != nil {
		f.Hashes = []string{fmt.Sprintf("%016x", failed.hashes[0]), fmt.Sprintf("%016x", failed.hashes[1])}
	}
	last := uint64(len(r.userOracle.changes))
	if failed.count > 0 {
		last = min(last, failed.count)
	}
	for _, ch := range r.userOracle.changes[:last] {
		if !ch.entry.expire {
			f.Script = append(f.Script, p.user.describeCommand(len(f.Script), ch.entry.Entry))
		}
	}
	switch e := failed.entry; {
	case e != nil && !e.expire && len(f.Script) > 0 && f.Script[len(f.Script)-1].Index == e.Index:
		f.Command = &f.Script[len(f.Script)-1]
	case e != nil && !e.expire:
		command := p.user.describeCommand(len(f.Script), e.Entry)
		f.Script = append(f.Script, command)
		f.Command = &command
	case len(f.Script) > 0:
		f.Command = &f.Script[len(f.Script)-1]
	}
	return f, false
}

// buildPlan generates the plan for a seed, and gives every call an input for the user's state machine. It leaves out
// features such as membership changes, which take time and do not test the state machine.
func (c *Checker) buildPlan(seed uint64) *Plan {
	p := newFastPlan(seed)
	p.Lossy, p.Durable, p.Groups, p.Batches, p.user = false, false, 1, c.batches, c.newUserPlan()
	p.Spares, p.Orders, p.Priorities, p.rollbacks, p.syncs = 0, nil, nil, nil, syncNever
	p.upgrade, p.rival = newUserUpgrade(p, c.programs, rand.New(rand.NewPCG(seed, 23))), rivalNone
	for i := range p.Clients {
		p.Clients[i].Group = raft.DefaultGroup
	}
	r, damageRand := rand.New(rand.NewPCG(seed, 21)), rand.New(rand.NewPCG(seed, 22))
	p.user.command, p.user.query = cloneBytes(c.command(r)), cloneBytes(c.query(r))
	longest := len(p.user.command)
	for i := range p.Calls {
		call := &p.Calls[i]
		switch {
		case call.Kind == CallLarge:
			call.Kind = CallSet
			fallthrough
		case call.Kind < CallRead:
			call.Input = p.user.maybeDamage(damageRand, cloneBytes(c.command(r)))
		case call.Kind == CallRead || call.Kind == CallLocal:
			call.Input = cloneBytes(c.query(r))
		}
		call.Size = 0
		longest = max(longest, len(call.Input))
	}
	p.Calls = limitInputBytes(p.Calls)
	// Lower the snapshot thresholds so that every cluster takes snapshots, which most state machine bugs involve.
	p.SnapshotLogBytes, p.SnapshotKeepBytes, p.StateBytes = min(p.SnapshotLogBytes, 4000), min(p.SnapshotKeepBytes, 500), 0
	// Raise the plan's deliberately small size limits to fit the user's commands and schemas.
	p.CommandBytesMax = max(p.CommandBytesMax, longest+2*commandBytes, upgradeEntryBytes(c.programs))
	p.BlockBytesMax = max(p.BlockBytesMax, p.CommandBytesMax+200)
	p.InflightBytesMax = max(p.InflightBytesMax, p.frameBytesMax())
	p.UncommittedBytesMax = max(p.UncommittedBytesMax, p.InflightBytesMax)
	p.UnappliedBytesMax = max(p.UnappliedBytesMax, p.BlockBytesMax)
	return p
}

// inputBytesMax is the approximate limit on the total size of a cluster's commands and queries. With more, a simulated
// server would not catch up before the recovery phase times out, and the run would be slow.
const inputBytesMax = 2 << 20

// limitInputBytes drops calls at even intervals until their inputs total about inputBytesMax or less.
func limitInputBytes(calls []Call) (kept []Call) {
	bytes := 0
	for i := range calls {
		bytes += len(calls[i].Input)
	}
	every := 1 + bytes/inputBytesMax
	for i := range calls {
		if i%every == 0 {
			kept = append(kept, calls[i])
		}
	}
	return kept
}

// cloneBytes returns a copy of b that is never nil.
func cloneBytes(b []byte) []byte { return append([]byte{}, b...) }

// damagedCommandInterval sets how often a command is deliberately damaged: one in this many, on average.
const damagedCommandInterval = 25

// maybeDamage usually returns the command unchanged. Occasionally it returns a damaged version and records the kind of
// damage.
func (p *userPlan) maybeDamage(r *rand.Rand, command []byte) []byte {
	if r.IntN(damagedCommandInterval) > 0 {
		return command
	}
	damaged, how := machinetest.Damage(r, command)
	if p.damageByCommand == nil {
		p.damageByCommand = map[string]string{}
	}
	p.damageByCommand[string(damaged)] = how
	return cloneBytes(damaged)
}

// describeCommand converts an entry to a command of a finding, including the kind of damage, if any.
func (p *userPlan) describeCommand(number int, e statemachine.Entry) smtest.Command {
	c := smtest.NewCommand(number, e)
	c.Damage = p.damageByCommand[string(c.Bytes)]
	return c
}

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
	w.mu.Lock()
	calls := w.calls
	w.mu.Unlock()
	if since > timeout/2 {
		return &smtest.Finding{Check: checkUserReturns.name, Text: fmt.Sprintf("a cluster did not finish within %s; the last call was %s, which has not returned for %s",
			timeout, what, since.Round(time.Millisecond))}
	}
	return &smtest.Finding{Check: machinetest.PromiseInTime, Text: fmt.Sprintf("a cluster took longer than Options.Timeout (%s), although nothing is stuck: %d calls were made; raise Timeout", timeout, calls)}
}

// runWithTimeout runs a plan on a separate goroutine, so that a blocking state machine produces a finding instead of
// hanging the test.
func (c *Checker) runWithTimeout(p *Plan, o RunOptions) (r *Result, late *smtest.Finding) {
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
func (c *Checker) shrink(p *Plan, r *Result) (_ *Plan, _ *Result, ok bool) {
	type smaller struct {
		plan   *Plan
		result *Result
	}
	done, stop := make(chan smaller, 1), new(atomic.Bool)
	c.options.Start(func() {
		p, r := shrink(p, r, c.shrinkRuns, stop)
		done <- smaller{p, r}
	})
	for range 2 { // After the first timeout, wait once more for the current run to finish.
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
func (c *Checker) rerunWithTrace(p *Plan, r *Result) (*Result, string) {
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
