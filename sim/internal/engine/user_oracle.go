package engine

import (
	"bytes"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// The rules for a user's state machine. They are not listed in allChecks, which holds the rules for the library.
var (
	checkUserState      = &check{101, "the same state after the same entries", nil}
	checkUserResults    = &check{102, "the same results of the same commands", nil}
	checkUserSnapshot   = &check{103, "a snapshot is the state when it was captured, and restores to it", nil}
	checkUserQuery      = &check{104, "Query changes nothing, and answers the same in the same state", nil}
	checkUserExpiry     = &check{105, "Expire clears every timer that is due", nil}
	checkUserNoPanic    = &check{106, "every command is executed", nil}
	checkUserReturns    = &check{107, machinetest.PromiseReturns, nil}
	checkUserFactory    = &check{108, machinetest.PromiseFactory, nil}
	checkUserCapture    = &check{109, machinetest.PromiseSnapshot, nil}
	checkUserActivation = &check{110, machinetest.PromiseActivation, nil}
	checkUserIndexes    = &check{111, "an index has the keys of all rows", nil}
)

// userPlan is the part of a plan that describes the user's state machine.
type userPlan struct {
	factories     []func() statemachine.StateMachine // one for each program
	batches       bool
	snapshotsVary bool // equal states may have different snapshots
	watchdog      *callWatchdog

	command, query  []byte            // the command and query that the simulator itself sends in the recovery phase
	damageByCommand map[string]string // the kind of damage of each deliberately damaged command
}

// probeInput returns the user's command or query for a probe (a call by the simulator itself). It returns nil if the run
// tests no user's state machine.
func (p *userPlan) probeInput(kind CallKind) []byte {
	switch {
	case p == nil:
		return nil
	case kind == CallRead:
		return p.query
	}
	return p.command
}

// describeInput formats the call's input for the trace.
func (c *Call) describeInput() string {
	if c.Input == nil {
		return ""
	}
	return ", with " + formatBytes(c.Input)
}

// userOracle records what all instances of the user's state machine have done in one run, and compares them.
type userOracle struct {
	world             *world
	plan              *userPlan
	changes           []userChange // changes[0] is change number 1
	answers           map[string]userAnswer
	closers           []io.Closer
	states            map[statePoint]firstState
	hasHasher         bool // the state machine implements statemachine.Hasher
	checksEveryChange bool // check the state after every change, even if that requires a snapshot
	snapshots         int
	restores          int
	queries           int
	failedQueries     int   // number of queries that returned an error
	lastQueryError    error // the error of the last failed query
	failure           *userFailure
}

// userEntry is the input of one change: a command, or a call of Expire.
type userEntry struct {
	statemachine.Entry
	expire  bool
	skipped bool // the entry did not reach the state machine; expire is set too
}

// String describes the change in one line.
func (e *userEntry) String() string {
	if e.skipped {
		return fmt.Sprintf("a command of the simulator at index %d", e.Index)
	}
	if e.expire {
		return fmt.Sprintf("Expire at index %d, time %d", e.Index, e.Time)
	}
	return fmt.Sprintf("the command at index %d, time %d, %s", e.Index, e.Time, formatBytes(e.Command))
}

// userChange is a change as recorded on the first server that made it.
type userChange struct {
	entry  userEntry
	server raft.ServerID
	result []byte
	state  userState // the state after the change
}

// firstState is the first state that was recorded for a statePoint, and the server that had it.
type firstState struct {
	userState
	server raft.ServerID
}

// userAnswer is an answer to a query.
type userAnswer struct {
	result string
	failed bool
	server raft.ServerID
}

// userFailure holds details of the first rule that the user's state machine broke, in addition to the run's Failure.
type userFailure struct {
	count  uint64     // the number of the change at fault; 0 if unknown
	entry  *userEntry // the entry that was being executed, if any
	hashes *[2]uint64
}

// stateCheckInterval is the number of changes between state checks if the state machine has no hash and
// checksEveryChange is false.
const stateCheckInterval = 16

func newUserOracle(w *world) *userOracle {
	g := &userOracle{world: w, plan: w.plan.user, answers: map[string]userAnswer{}, checksEveryChange: w.plan.Seed%2 == 1}
	g.states = map[statePoint]firstState{}
	fresh := g.newMachine(0, w.plan.upgrade.initialProgram(1))
	_, g.hasHasher = fresh.machine.(statemachine.Hasher)
	if fresh.program.highest == 0 && fresh.program.schema == nil && len(w.plan.upgrade.programs) > 0 {
		g.recordState(fresh, 0, g.fingerprint(fresh))
	}
	return g
}

// factoryCallName names a call of the factory in messages.
const factoryCallName = "the factory"

// newMachine creates an empty instance of the user's state machine for a server.
func (g *userOracle) newMachine(who raft.ServerID, p *program) *userMachine {
	copied := &userMachine{oracle: g, server: who, program: p}
	var failed error
	g.callMachine(copied, 0, nil, factoryCallName, func() { copied.machine, failed = machinetest.Made(g.plan.factories[p.number]) })
	if copied.machine == nil {
		g.fail(checkUserFactory, copied, 0, nil, nil, "%v", failed)
		copied.machine = placeholderMachine{}
	}
	copied.scheduled, _ = copied.machine.(statemachine.Scheduled)
	if g.plan.batches {
		copied.batcher, _ = copied.machine.(statemachine.BatchApplier)
	}
	if c, ok := copied.machine.(io.Closer); ok {
		g.closers = append(g.closers, c)
	}
	return copied
}

// placeholderMachine stands in for a state machine that the factory failed to create. The run ends right after that
// failure.
type placeholderMachine struct{}

func (placeholderMachine) Apply(statemachine.Entry) []byte          { return nil }
func (placeholderMachine) Query([]byte) ([]byte, error)             { return nil, errUserMachine }
func (placeholderMachine) Snapshot() (statemachine.Snapshot, error) { return nil, errUserMachine }
func (placeholderMachine) Restore(io.Reader) error                  { return errUserMachine }

// close closes the instances that implement io.Closer. It only releases resources, so errors are ignored.
func (g *userOracle) close() {
	if g == nil {
		return
	}
	for _, c := range g.closers {
		g.callMachine(&userMachine{oracle: g}, 0, nil, "Close", func() { _ = c.Close() })
	}
	g.closers = nil
}

// callMachine runs do, which calls the user's state machine. A panic fails the run and makes ok false.
func (g *userOracle) callMachine(who *userMachine, count uint64, e *userEntry, what string, do func()) (ok bool) {
	rule := checkBrokenByPanic(e, what)
	if e != nil {
		what += ": " + e.String()
	}
	g.plan.watchdog.recordCall(what)
	defer func() {
		if p := recover(); p != nil {
			ok = false
			g.fail(rule, who, count, e, nil, "%s panicked on server %d, which would %s: %s", what, who.server, machinetest.PanicEffect(what, "stop it"), machinetest.PanicText(p))
		}
	}()
	do()
	return true
}

// checkBrokenByPanic returns the rule that a panic in the given call breaks.
func checkBrokenByPanic(e *userEntry, what string) *check {
	if e != nil && what != "NextDue" {
		return checkUserNoPanic
	}
	return checkUserReturns
}

// fail ends the run because the user's state machine has broken rule c.
func (g *userOracle) fail(c *check, _ *userMachine, count uint64, e *userEntry, sums *[2]uint64, format string, args ...any) {
	if g.world.failure != nil {
		return
	}
	g.failure = &userFailure{count: count, hashes: sums}
	if e != nil {
		kept := userEntry{Entry: e.cloneEntry(), expire: e.expire, skipped: e.skipped}
		g.failure.entry = &kept
	}
	g.world.fail(c, format, args...)
}

// recordChange compares a change with the same change on the first server that made it. ended is false in the middle of
// a batch, where the state cannot be observed.
func (g *userOracle) recordChange(who *userMachine, count uint64, e *userEntry, result []byte, ended bool) {
	if g.world.failure != nil || count == 0 || count > uint64(len(g.changes))+1 {
		return
	}
	now := userChange{server: who.server}
	if ended && (g.hasHasher || g.checksEveryChange || count%stateCheckInterval == 0) {
		now.state = g.fingerprint(who)
	}
	if g.world.fullTrace != nil {
		g.world.traceFull("server %d makes change %d: %s: result %s, hash %016x", who.server, count, e, formatBytes(result), now.state.hash)
		g.traceUserChange(who, e, result, now)
	}
	first := g.states[who.pointAt(count)]
	g.recordState(who, count, now.state)
	if count == uint64(len(g.changes))+1 {
		now.entry, now.result = userEntry{Entry: e.cloneEntry(), expire: e.expire, skipped: e.skipped}, bytes.Clone(result)
		g.changes = append(g.changes, now)
		return
	}
	was := &g.changes[count-1]
	sums := first.differingHashes(now.state)
	switch {
	case !bytes.Equal(was.result, result):
		g.fail(checkUserResults, who, count, e, sums, "%s returned %s on server %d, but returned %s on server %d",
			e, formatBytes(was.result), was.server, formatBytes(result), who.server)
	case sums != nil:
		g.fail(checkUserState, who, count, e, sums, "first difference after %s: hash %016x on server %d, and %016x on server %d%s",
			e, sums[0], first.server, sums[1], who.server, first.describeDifference(now.state))
	}
}

// recordState records the state after a change, unless that state is already known.
func (g *userOracle) recordState(who *userMachine, count uint64, state userState) {
	if at := who.pointAt(count); state.known && !g.states[at].known {
		g.states[at] = firstState{state, who.server}
	}
}

// describePosition describes the last change that an instance has executed, for use in messages.
func (g *userOracle) describePosition(count uint64) string {
	if count == 0 || count > uint64(len(g.changes)) {
		return "has executed nothing"
	}
	return "last executed " + g.changes[count-1].entry.String()
}

// recordAnswer compares an answer with the first answer to the same query in the same state.
func (g *userOracle) recordAnswer(who *userMachine, count uint64, q []byte, a userAnswer) {
	g.queries++
	key := fmt.Sprintf("%v %x", who.pointAt(count), q)
	was, asked := g.answers[key]
	if !asked {
		g.answers[key] = a
		return
	}
	if was.result != a.result || was.failed != a.failed {
		g.fail(checkUserQuery, who, count, nil, nil, "the query %s was answered with %s (error: %t) on server %d, but with %s (error: %t) on server %d, which %s",
			formatBytes(q), formatBytes([]byte(was.result)), was.failed, was.server, formatBytes([]byte(a.result)), a.failed, a.server, g.describePosition(count))
	}
}

func formatBytes(b []byte) string { return machinetest.Shown(b) }
