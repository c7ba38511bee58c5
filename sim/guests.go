package sim

import (
	"bytes"
	"fmt"
	"io"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// What a user's machine promises and a run can see it break. They are not among the rules of the library (checks).
var (
	checkUserState    = &check{101, "the same state after the same entries", nil}
	checkUserResults  = &check{102, "the same results of the same commands", nil}
	checkUserSnapshot = &check{103, "a snapshot is the state when it was captured, and restores to it", nil}
	checkUserQuery    = &check{104, "Query changes nothing, and answers the same in the same state", nil}
	checkUserExpiry   = &check{105, "Expire clears every timer that is due", nil}
	checkUserNoPanic  = &check{106, "every command is executed", nil}
	checkUserReturns  = &check{107, parts.PromiseReturns, nil}
	checkUserFactory  = &check{108, parts.PromiseFactory, nil}
	checkUserCapture  = &check{109, parts.PromiseSnapshot, nil}
)

// userPlan is what a plan says of the user's machine.
type userPlan struct {
	factory       func() statemachine.StateMachine
	batches       bool
	snapshotsVary bool // equal states may have different snapshots
	watchdog      *callWatchdog

	command, query  []byte            // what it is asked in the end, when nothing fails any more
	damageByCommand map[string]string // how the commands were damaged that were
}

// probeInput is what a call of that kind has for the machine; nothing where no machine is tested.
func (p *userPlan) probeInput(kind CallKind) []byte {
	switch {
	case p == nil:
		return nil
	case kind == CallRead:
		return p.query
	}
	return p.command
}

// describeInput is what a call has for the machine, for the story.
func (c *Call) describeInput() string {
	if c.Input == nil {
		return ""
	}
	return ", with " + formatBytes(c.Input)
}

// userOracle is what an observer of all copies of a user's machine has seen, in one run.
type userOracle struct {
	w                 *world
	plan              *userPlan
	changes           []userChange // by number, from 1
	answers           map[string]userAnswer
	closers           []io.Closer
	emptyState        userState // of a new machine
	hasHasher         bool      // the machine is a Hasher
	checksEveryChange bool      // look at the state after every change also where that takes a snapshot
	snapshots         int
	restores          int
	queries           int
	failedQueries     int   // queries that were answered with an error
	lastQueryError    error // the last such error
	failure           *userFailure
}

// userEntry is one change of the machine: a command, or what fell due.
type userEntry struct {
	statemachine.Entry
	expire bool
}

// String describes the change in one line.
func (e *userEntry) String() string {
	if e.expire {
		return fmt.Sprintf("Expire at index %d, time %d", e.Index, e.Time)
	}
	return fmt.Sprintf("the command at index %d, time %d, %s", e.Index, e.Time, formatBytes(e.Command))
}

// userChange is a change as the first server made it.
type userChange struct {
	entry  userEntry
	server raft.ServerID
	result []byte
	state  userState // behind it
}

// userAnswer is an answer to a query.
type userAnswer struct {
	result string
	failed bool
	server raft.ServerID
}

// userFailure is the first promise that was broken, beside the world's Failure.
type userFailure struct {
	count  uint64     // of the changes; 0: none is to blame
	entry  *userEntry // that was executed, if one was
	hashes *[2]uint64
}

// stateCheckInterval is how often the state of a machine without a hash is looked at in runs that are not thorough.
const stateCheckInterval = 16

func newUserOracle(w *world) *userOracle {
	g := &userOracle{w: w, plan: w.plan.user, answers: map[string]userAnswer{}, checksEveryChange: w.plan.Seed%2 == 1}
	fresh := g.newMachine(0)
	_, g.hasHasher = fresh.machine.(statemachine.Hasher)
	g.emptyState = g.fingerprint(fresh)
	return g
}

// factoryCallName is what is called when a machine is made.
const factoryCallName = "the factory"

// newMachine makes a machine without a state.
func (g *userOracle) newMachine(who raft.ServerID) *userMachine {
	copied := &userMachine{oracle: g, server: who}
	var failed error
	g.callMachine(copied, 0, nil, factoryCallName, func() { copied.machine, failed = parts.Made(g.plan.factory) })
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

// placeholderMachine stands where none was made, until the run has ended, which is at once.
type placeholderMachine struct{}

func (placeholderMachine) Apply(statemachine.Entry) []byte          { return nil }
func (placeholderMachine) Query([]byte) ([]byte, error)             { return nil, errUserMachine }
func (placeholderMachine) Snapshot() (statemachine.Snapshot, error) { return nil, errUserMachine }
func (placeholderMachine) Restore(io.Reader) error                  { return errUserMachine }

// close closes the machines that can be closed. It only frees what they took.
func (g *userOracle) close() {
	if g == nil {
		return
	}
	for _, c := range g.closers {
		g.callMachine(&userMachine{oracle: g}, 0, nil, "Close", func() { _ = c.Close() })
	}
	g.closers = nil
}

// callMachine calls a machine. A panic ends the run; ok says that there was none.
func (g *userOracle) callMachine(who *userMachine, count uint64, e *userEntry, what string, do func()) (ok bool) {
	promise := checkBrokenByPanic(e, what)
	if e != nil {
		what += ": " + e.String()
	}
	g.plan.watchdog.recordCall(what)
	defer func() {
		if p := recover(); p != nil {
			ok = false
			g.fail(promise, who, count, e, nil, "%s panicked on server %d, which would stop it: %s", what, who.server, parts.PanicText(p))
		}
	}()
	do()
	return true
}

// checkBrokenByPanic is the one that a panic of a call breaks.
func checkBrokenByPanic(e *userEntry, what string) *check {
	if e != nil && what != "NextDue" {
		return checkUserNoPanic
	}
	return checkUserReturns
}

// fail ends the run with a promise that the machine broke.
func (g *userOracle) fail(c *check, _ *userMachine, count uint64, e *userEntry, sums *[2]uint64, format string, args ...any) {
	if g.w.failure != nil {
		return
	}
	g.failure = &userFailure{count: count, hashes: sums}
	if e != nil {
		kept := userEntry{Entry: e.cloneEntry(), expire: e.expire}
		g.failure.entry = &kept
	}
	g.w.fail(c, format, args...)
}

// recordChange holds what a machine has done against what the first one did there. ended says that its state can be seen.
func (g *userOracle) recordChange(who *userMachine, count uint64, e *userEntry, result []byte, ended bool) {
	if g.w.failure != nil || count == 0 || count > uint64(len(g.changes))+1 {
		return
	}
	now := userChange{server: who.server}
	if ended && (g.hasHasher || g.checksEveryChange || count%stateCheckInterval == 0) {
		now.state = g.fingerprint(who)
	}
	if g.w.fullTrace != nil {
		g.w.traceFull("server %d makes change %d: %s: result %s, hash %016x", who.server, count, e, formatBytes(result), now.state.hash)
		g.traceUserChange(who, e, result, now)
	}
	if count == uint64(len(g.changes))+1 {
		now.entry, now.result = userEntry{Entry: e.cloneEntry(), expire: e.expire}, bytes.Clone(result)
		g.changes = append(g.changes, now)
		return
	}
	was := &g.changes[count-1]
	sums := was.state.differingHashes(now.state)
	switch {
	case !bytes.Equal(was.result, result):
		g.fail(checkUserResults, who, count, e, sums, "%s returned %s on server %d, but returned %s on server %d",
			e, formatBytes(was.result), was.server, formatBytes(result), who.server)
	case sums != nil:
		g.fail(checkUserState, who, count, e, sums, "first difference after %s: hash %016x on server %d, and %016x on server %d%s",
			e, sums[0], was.server, sums[1], who.server, was.state.describeDifference(now.state))
	case now.state.known:
		was.state = now.state
	}
}

// recordState notes the state behind a change, where it was not known.
func (g *userOracle) recordState(count uint64, state userState) {
	if count == 0 || count > uint64(len(g.changes)) {
		return
	}
	if was := &g.changes[count-1]; !was.state.known {
		was.state = state
	}
}

// stateAt is the state behind a change, as far as it is known.
func (g *userOracle) stateAt(count uint64) userState {
	switch {
	case g.plan.snapshotsVary && !g.hasHasher, count > uint64(len(g.changes)):
		return userState{}
	case count == 0:
		return g.emptyState
	}
	return g.changes[count-1].state
}

// describePosition says in words where a machine stands.
func (g *userOracle) describePosition(count uint64) string {
	if count == 0 || count > uint64(len(g.changes)) {
		return "has executed nothing"
	}
	return "last executed " + g.changes[count-1].entry.String()
}

// recordAnswer holds an answer against the first one to the same query in the same state.
func (g *userOracle) recordAnswer(who *userMachine, count uint64, q []byte, a userAnswer) {
	g.queries++
	key := fmt.Sprintf("%d %x", count, q)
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

func formatBytes(b []byte) string { return parts.Shown(b) }
