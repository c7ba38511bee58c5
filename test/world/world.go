//go:build linux

// Package world tests the whole product in virtual time: servers, clients, archivers and the oarlock command, on the
// machines of package virtual. A simulated operator performs random procedures (moves), including mistakes, often during
// faults. docs/dev/testing.md describes the rules, and how to run the test. The package is only for oarlock's own tests,
// and may change at any time.
//
// Start reading at plan.go, which lists the moves, and at checks.go, which runs after each of them.
package world

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// Command runs the oarlock command, and returns its exit status.
type Command func(args []string) int

// DefaultTimeouts has the default of --timeout for each subcommand that has one, by its name, such as "oarlock member add".
// Fill it before you call Test.
var DefaultTimeouts = map[string]time.Duration{}

// Output is the writer that the command must print to. It collects the text separately for each virtual process.
type Output = virtual.Output

// world is the state of one run.
type world struct {
	shape
	*virtual.System
	command Command
	random  *rand.Rand
	result  result
	move    string

	operator, storage, scratch *virtual.Machine // scratch hosts the temporary clusters that verify backups
	authority                  *authority
	cluster                    *cluster
	serial                     int

	service *service
	ledgers []*ledger // each group's write history: group 1, then the other groups, then the shards
	words   int
	// ballasted is the position in ledgers of the group that varyBallast has given a large value, or nil.
	ballasted *int
	// hadFullDisk is true once a server may have deleted its log for lack of space, which ends a feed that is behind.
	hadFullDisk bool

	backups []backup // verified backups of this cluster, and the one that it was restored from
	// The test never tries a point-in-time restore within a dubious period. Within an excused period it does, but accepts a
	// refusal.
	dubious, excused []period
	behind           []period // the times that clocks have shown while they were behind
	crossed          []period // the times that clocks have jumped across
	upgrade          upgradeStage
	keepsLevel       bool   // servers start with testing.keep_level, and so stand for a release whose levels do not rise by themselves
	heldLevel        uint64 // the level of group 1 when the latest hold began, or the one that the operator has asked for since

	slowCalls  callKind        // the calls that take callTime in this step
	slowHashes map[uint64]bool // whether the state with this hash is slow to hash
	causes     []cause         // since the last checkElections

	scriptedFounding func() // a scene's replacement for the random faults while a cluster begins
}

type period struct{ from, to moment }

func within(periods []period, at moment) bool {
	return slices.ContainsFunc(periods, func(p period) bool { return p.from <= at && at <= p.to })
}

// The rules that a failure can break.
const (
	ruleLedger   = "ledger"   // a result, a read, a feed or a restored state contradicts the history
	ruleProgress = "progress" // without faults, a documented task does not end, a client is not served, or an election has no cause
	ruleEconomy  = "economy"  // without faults, a follower receives much more than it needs
	ruleTruth    = "truth"    // the product reports something that the test knows to be false
	ruleHistory  = "history"  // two servers of a cluster acknowledge writes in different histories
	rulePolicy   = "policy"   // an access right or upgrade hold is not enforced, or a mistake is accepted
	ruleCrash    = "crash"    // a virtual process, or the test process itself, has exited unexpectedly
	ruleHarness  = "harness"  // the test itself has failed
)

// failure is a broken rule.
type failure struct {
	Move, Rule string
	What       string // a short description, identical for all failures of one kind
	Detail     string
}

func (f failure) String() string {
	return fmt.Sprintf("%s: %s: %s: %s", f.Move, f.Rule, f.What, f.Detail)
}

// result is what a run reports.
type result struct {
	Steps, Commands, Restores, Writes int
	Elapsed                           time.Duration
	Digest                            uint32
	Failure                           *failure

	Extended int      // how many commands got a longer --timeout than their default
	Late     []string // those among them that outlasted the default, each as its taskOf

	Exceptions []exception // each time that a rule has needed one
}

// resultPrefix starts the last line of a run's output, which holds the result as JSON.
const resultPrefix = "result: "

// run executes the plan, skipping the steps for which keep returns false, and then exits the process.
func run(s *virtual.System, command Command, p plan, seed uint64, keep func(number int) bool) {
	w := &world{shape: p.shape, System: s, command: command, random: rand.New(rand.NewPCG(seed, 1)), move: "start"}
	w.VaryingPort, w.slowHashes = metricsPort, map[uint64]bool{}
	w.apply(s)
	w.logf("seed %d: %v", seed, p.shape)
	w.operator, w.storage, w.scratch = w.newMachine("operator"), w.newMachine("storage"), w.newMachine("scratch")
	w.createWorkload()
	w.createCluster(w.servers)
	w.check()
	for i, step := range p.steps {
		if keep(i + 1) {
			w.move, w.random = step.name, rand.New(rand.NewPCG(step.seed, 0))
			w.logf("step %d: %s, with servers %v", i+1, step.name, ids(w.cluster.servers))
			w.result.Steps++
			w.varyBallast()
			if w.faultless {
				w.chooseSlowCalls()
			}
			step.run(w)
			w.check()
		}
	}
	w.move = "end"
	w.checkHealth()
	w.checkRest(time.Minute)
	w.check()
	w.exit()
}

// exit prints the run's result and exits the process. The test cannot simply return, because synctest would wait for the
// servers' goroutines.
func (w *world) exit() {
	w.result.Elapsed, w.result.Digest = w.Elapsed(), w.Digest
	line, err := json.Marshal(w.result)
	if err != nil {
		panic(err)
	}
	fmt.Printf("%s%s\n", resultPrefix, line)
	os.Exit(0)
}

func (w *world) logf(format string, args ...any) {
	fmt.Printf("%10.3f %s\n", w.Elapsed().Seconds(), w.shorten(fmt.Sprintf(format, args...)))
}

// shorten removes the name of the run's directory, which differs from run to run.
func (w *world) shorten(text string) string {
	if w.operator == nil {
		return text
	}
	return strings.ReplaceAll(text, filepath.Dir(w.operator.Dir)+"/", "")
}

// fail records a failure, and ends the run.
func (w *world) fail(rule, what string, detail any) {
	w.result.Failure = &failure{Move: w.move, Rule: rule, What: what, Detail: w.shorten(fmt.Sprint(detail))}
	w.logf("FAILURE %v", w.result.Failure)
	w.exit()
}

func (w *world) require(err error, rule, what string) {
	if err != nil {
		w.fail(rule, what, err)
	}
}

// own fails the run if err is not nil. Use it for errors of the test harness, as opposed to those of the product.
func (w *world) own(err error) { w.require(err, ruleHarness, "the test's own call") }

func (w *world) oneIn(n int) bool { return w.random.IntN(n) == 0 }

// upTo returns a random duration up to the given maximum. The distribution is roughly logarithmic, down to a thousandth
// of that maximum.
func (w *world) upTo(most time.Duration) time.Duration {
	return time.Duration(w.random.Int64N(int64(most>>w.random.IntN(10)) + 1))
}

func (w *world) between(from, to moment) moment {
	return from + moment(w.random.Int64N(int64(to-from)+1))
}

func pick[T any](w *world, from ...T) T { return from[w.random.IntN(len(from))] }

func shuffled[T any](w *world, from []T) []T {
	all := slices.Clone(from)
	w.random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	return all
}

func without[T comparable](all []T, some ...T) []T {
	return slices.DeleteFunc(slices.Clone(all), func(element T) bool { return slices.Contains(some, element) })
}

func (w *world) newName(kind string) string {
	w.serial++
	return fmt.Sprint(kind, w.serial)
}

func (w *world) newMachine(name string) *virtual.Machine {
	m, err := w.NewMachine(name)
	w.own(err)
	w.equip(m)
	return m
}

// eventually repeats try until it succeeds. It returns the last error if taskMax has passed.
func (w *world) eventually(try func() error) error {
	began := w.Elapsed()
	for {
		err := try()
		if err == nil || w.Elapsed()-began > w.taskMax() {
			return err
		}
		time.Sleep(100*time.Millisecond + (w.Elapsed()-began)/2)
	}
}
