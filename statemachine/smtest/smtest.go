// Package smtest checks a state machine against the rules of package statemachine. Violating these rules causes
// replicas to diverge or stop.
//
//	func TestMachine(t *testing.T) {
//		smtest.Run(t, func() statemachine.StateMachine { return mine.New() }, smtest.Options{
//			Command: func(r *rand.Rand) []byte { return mine.Put(r.IntN(100), r.Uint64()) },
//		})
//	}
//
// The checks take milliseconds, so run them after every change. Run them with -race too, to detect memory that a
// snapshot or a query shares with Apply. Before a release, also run sim.Check, which tests the state machine in
// simulated clusters. docs/simulation.md describes both suites.
//
// The package does not import testing, so it can also be used outside of go test.
package smtest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// T receives the results of Run. *testing.T implements it.
type T interface {
	Helper()
	Errorf(format string, args ...any)
	Logf(format string, args ...any)
}

// Options configures the checks. Set Command, or at least Examples. Otherwise the suite uses random bytes as commands,
// which most state machines reject.
type Options struct {
	// Command returns a valid command. It must use no randomness except r. The suite damages some commands on purpose,
	// because clients may send invalid ones.
	Command func(r *rand.Rand) []byte
	// Examples are valid commands, which the suite uses and combines if Command is nil.
	Examples [][]byte
	// Query returns a valid query. If Query is nil, the suite uses QueryExamples. If that is empty too, it uses
	// commands as queries.
	Query func(r *rand.Rand) []byte
	// QueryExamples are valid queries. They are used if Query is nil.
	QueryExamples [][]byte
	// Commands is the number of commands to generate. Default: 300.
	Commands int
	// Seed determines the commands, queries and injected corruption. The same seed reproduces a run exactly.
	// Default: 1.
	Seed uint64
	// Pass is called between two runs of the same commands, so that the second run happens at a later time. Both runs
	// must produce the same results. To detect a state machine that reads the clock, run under testing/synctest and
	// have Pass sleep for a day.
	Pass func()
	// Reopen is required for a Durable state machine. It simulates a crash of machine, without calling Close, and
	// returns a new state machine on the same storage. To test a statemachine.DurableSyncer, it should also discard the
	// writes that were not synced, as a power failure does.
	Reopen func(machine statemachine.StateMachine) (statemachine.StateMachine, error)
	// Previous returns a new, empty state machine of the program that runs before an upgrade. If it is set, the checks
	// also take a group from that program to the one under test. Both programs get the commands of Command.
	Previous func() statemachine.StateMachine
	// ReopenPrevious is like Reopen, but gets a Durable state machine of the previous program, and returns one of the
	// program under test on the same storage.
	ReopenPrevious func(previous statemachine.StateMachine) (statemachine.StateMachine, error)
	// SnapshotsUnchecked allows Restore to accept a snapshot that contains a corrupted byte. This is safe because
	// servers verify snapshot checksums themselves. Restore must still detect a truncated snapshot.
	SnapshotsUnchecked bool
	// SnapshotsVary allows equal states to produce different snapshots, for example because of map iteration order.
	// States are then compared by StateHash or, if that is not implemented, by query results.
	SnapshotsVary bool
	// Timeout is the time limit for each check. Default: 60 s.
	Timeout time.Duration
	// Inline makes all calls sequentially on the goroutine that called Check. Use it for a state machine that is bound
	// to one thread. In this mode, Check hangs if a call never returns.
	Inline bool
}

// Validate returns an error for invalid options.
func (o Options) Validate() error {
	if o.Commands < 0 || o.Timeout < 0 {
		return fmt.Errorf("smtest: Commands %d and Timeout %s must not be negative", o.Commands, o.Timeout)
	}
	return nil
}

// Start runs f on a new goroutine, or synchronously if Inline is set. It is intended for packages that extend this
// suite.
func (o Options) Start(f func()) {
	if o.Inline {
		f()
		return
	}
	go f()
}

func (o Options) withDefaults() Options {
	if o.Commands == 0 {
		o.Commands = 300
	}
	if o.Seed == 0 {
		o.Seed = 1
	}
	if o.Timeout == 0 {
		o.Timeout = time.Minute
	}
	if o.Pass == nil {
		o.Pass = func() {}
	}
	return o
}

// check tests one rule. If a prerequisite check fails, the remaining checks are skipped, because they would report the
// same bug again.
type check struct {
	name             string
	prerequisite     bool
	run              func(*suite) error
	needsWholeScript bool // the check is about the script as a whole, so the script cannot be shrunk
}

var checks = []check{
	{"every command is executed", true, (*suite).checkReferenceRun, false},
	{"the same commands give the same results and state", true, (*suite).checkDeterminism, false},
	{"Snapshot changes nothing", true, (*suite).checkSnapshotEffect, false},
	{"bytes are borrowed and given away as documented", true, (*suite).checkBytes, false},
	{"commands do something", true, (*suite).checkEffect, true},
	{"Hash tells states apart", false, (*suite).checkHash, true},
	{"a refused command changes nothing", false, (*suite).checkRefusals, false},
	{"a restored snapshot equals replay", false, (*suite).checkRestore, false},
	{"a snapshot is the state when it was captured", false, (*suite).checkSnapshotIsolation, false},
	{"a snapshot can be closed without being written", false, (*suite).checkSnapshotClose, false},
	{"a snapshot that cannot be written is an error", false, (*suite).checkSnapshotWriter, false},
	{"a damaged snapshot is an error", false, (*suite).checkDamagedSnapshots, false},
	{"Query changes nothing", false, (*suite).checkQuery, false},
	{"Expire clears every timer that is due", false, (*suite).checkSchedule, false},
	{"a change marks the topics of the queries that wait for it", false, (*suite).checkTopics, false},
	{"ApplyBatch equals Apply", false, (*suite).checkBatch, false},
	{"Query runs beside Apply", false, (*suite).checkConcurrentQuery, false},
	{"storage keeps index, records and state together", false, (*suite).checkDurable, false},
	{"RestoreDurable is one transaction", false, (*suite).checkRestoreDurable, false},
	{"Admit changes nothing", false, (*suite).checkAdmission, false},
	{parts.PromiseUpgrade, false, (*suite).checkUpgrade, false},
}

// Run checks the state machines created by factory and reports each rule violation through t.Errorf. Every call to
// factory must return a new, empty state machine that shares no storage with the others. Run closes state machines that
// implement io.Closer.
func Run(t T, factory func() statemachine.StateMachine, options Options) {
	t.Helper()
	report, err := Check(factory, options)
	if err != nil {
		t.Errorf("%v", err)
		return
	}
	for i := range report.Findings {
		t.Errorf("smtest: %s", &report.Findings[i])
	}
	for _, what := range report.Unchecked {
		t.Logf("smtest: not checked: %s", what)
	}
}

// Check is like Run, but returns a Report. Rule violations are listed in the report; an error is returned only for
// invalid options. Check may be called from any goroutine.
func Check(factory func() statemachine.StateMachine, options Options) (*Report, error) {
	if err := options.Validate(); err != nil {
		return nil, err
	}
	if factory == nil {
		return nil, errors.New("smtest: factory is nil: pass a function that returns a new machine")
	}
	options = options.withDefaults()
	report := &Report{Commands: options.Commands}
	s := &suite{factory: factory, options: options, watchdog: new(callWatchdog)}
	err := parts.Generated(func() {
		s.script = newScript(options)
		s.damagedSteps = newDamagedSteps(s.script)
		s.queries = newQueries(options, queriesMax)
	})
	if err != nil {
		return nil, err
	}
	script := s.script // A failing check may extend s.script for its finding, so keep the original.
	for i, c := range checks {
		if i == 1 {
			options.Pass()
		}
		report.Checks++
		err := s.runWithTimeout(c)
		if err == nil {
			continue
		}
		report.Findings = append(report.Findings, s.shrink(c, err))
		s.script, s.failedAt = script, failurePoint{}
		if errors.Is(err, errSlow) {
			report.Unchecked = append(report.Unchecked, "the remaining rules: Options.Timeout was exceeded")
			break
		}
		if c.prerequisite {
			report.Unchecked = append(report.Unchecked, "the other rules: they depend on the rule that failed")
			break
		}
	}
	if sum, ok := s.reference.final.fingerprint(); ok {
		report.Final = fmt.Sprintf("%016x", sum)
	}
	report.Unchecked = append(report.Unchecked, s.listUnchecked()...)
	return report, nil
}

// suite holds the state of one call of Check.
type suite struct {
	factory           func() statemachine.StateMachine
	options           Options
	script            []step
	damagedSteps      []step // damaged commands that some checks append to the script
	queries           [][]byte
	comparesEveryStep bool         // compare states after every command, even if that requires a snapshot
	shrinking         bool         // a failure is being shrunk, so risky and slow parts of the checks are skipped
	emptyState        state        // the state of a new state machine
	reference         recording    // the first run, with which all other runs are compared
	hashBlindSpot     string       // describes a change that StateHash did not reflect, if one was found
	failedAt          failurePoint // the position of the latest failure, if it has one
	queryStats        queryStats
	watchdog          *callWatchdog
	refusedSnapshots  atomic.Int64 // number of snapshots refused since the last successful one
}

// listUnchecked lists what could not be checked with these options and this state machine.
func (s *suite) listUnchecked() (list []string) {
	o := s.options
	switch {
	case o.Command != nil:
	case len(o.Examples) > 0:
		list = append(list, "commands that differ from the examples: to test those too, provide Options.Command, a generator")
	default:
		list = append(list, "valid commands: the check used only random bytes; provide Options.Command or Options.Examples")
	}
	if o.Previous != nil && o.Reopen != nil && o.ReopenPrevious == nil {
		list = append(list, "the new program on the storage of the previous one: provide Options.ReopenPrevious")
	}
	if s.hashBlindSpot != "" {
		list = append(list, s.hashBlindSpot)
	}
	if what := s.queryStats.uncheckedNote(); what != "" {
		list = append(list, what)
	}
	if o.SnapshotsVary && !s.emptyState.hasHash {
		if o.Query == nil && o.QueryExamples == nil {
			list = append(list, "differences in state that no result reveals: to detect them, implement statemachine.Hasher, or provide Options.Query")
		} else {
			list = append(list, "differences in state that no result or query reveals: to detect them, implement statemachine.Hasher")
		}
	}
	return list
}
