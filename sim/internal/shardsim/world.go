// Package shardsim simulates clusters with a catalog of shards (design/shards.md#catalog). It runs the production code of
// replicas, of the catalog and of package placement in virtual time, on one goroutine. A run depends only on its seed.
//
// In the first phase of a run, an operator creates and deletes sets and changes the cluster, clients write, and faults
// are injected. The rules in oracle.go are checked as things happen. Then the faults end, and the cluster must reach the
// state that settle.go describes. Some runs end with a scenario from scenario.go.
//
// The goroutines of packages server and shardhost are not simulated: host.go, replica.go and steps.go take their place.
// Package engine tests a fixed number of groups against many more faults.
package shardsim

import (
	"container/heap"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime/debug"
	"time"

	"github.com/oarlock/oarlock/raft"
)

const (
	heartbeat   = 100 * time.Millisecond
	timeoutMin  = 3 * heartbeat
	timeout     = 450 * time.Millisecond // the maximum election timeout
	stepTimeout = 5 * timeout            // as in package shardhost
	lateMax     = 3 * time.Second        // the longest delay of a step, a command or a message

	startTime = time.Hour // a zero time would mean "not set"
)

var cluster = raft.ClusterID{0xc1}

// Failure is the rule that a run broke.
type Failure struct {
	Check int    // the number of the rule; 0 for a panic
	Name  string // the rule in words
	At    time.Duration
	Text  string
}

// Error returns the failure in one line.
func (f *Failure) Error() string {
	return fmt.Sprintf("after %v: breaks check %d, %s: %s", f.At, f.Check, f.Name, f.Text)
}

// Result is the result of a run.
type Result struct {
	Failure *Failure // the first rule that was broken, or nil
	Digest  uint64   // a hash of the times of all events
	Virtual time.Duration
	Seen    map[string]int // how often each of the Situations has occurred
}

// shape holds the settings that a seed chooses for a whole run.
type shape struct {
	trouble  time.Duration // the length of the phase in which faults are injected
	delay    time.Duration // the usual maximum delay of a message or a job
	late     float64       // the chance that a step or a command is late
	fragile  float64       // the chance that a step or a start is followed by a crash
	zones    int
	slots    int
	logBytes int64
	old      bool // the servers begin with a release whose levels do not rise by themselves
	restless bool // the operator mostly moves replicas, and often reverses moves in progress

	replaceAfter time.Duration // see placement.Config
}

type world struct {
	shape
	random   *rand.Rand
	now      time.Duration
	events   eventHeap
	count    uint64
	trace    io.Writer // may be nil
	result   Result
	calm     bool // the faults have ended
	upgraded bool // servers no longer start with the old release

	hosts      []*host // all stores that have ever existed
	cuts       []*cut
	loss       float64
	unreported raft.GroupID // if not zero, commands that report the members of this shard are lost
	oracle     oracle
	operator   operator
}

// Run runs one seed. If trace is not nil, it receives a line for everything but messages and jobs.
func Run(seed uint64, trace io.Writer) (result *Result) {
	w := &world{random: rand.New(rand.NewPCG(seed, 86)), now: startTime, trace: trace, result: Result{Seen: make(map[string]int)}}
	defer func() {
		if what := recover(); what != nil {
			w.fail(check{0, "the code does not panic"}, "%v\n%s", what, debug.Stack())
		}
		w.result.Virtual, result = w.now-startTime, &w.result
	}()
	w.shape = shape{
		trouble: 6*time.Second + w.upTo(10*time.Second), delay: pick[time.Duration](w, 2, 8, 30) * time.Millisecond,
		late: pick(w, 0, 0.05, 0.2), fragile: pick(w, 0, 0.02, 0.06), zones: pick(w, 0, 0, 2, 3), slots: pick(w, 2, 256),
		logBytes: pick[int64](w, 1<<10, 1<<20), old: w.chance(0.3), restless: w.chance(0.4),
		replaceAfter: pick(w, 0, 5*timeout),
	}
	w.note("%+v", w.shape)
	w.oracle.init(w)
	w.operator.begin(w)
	w.runFor(w.trouble)
	w.endFaults()
	w.settle()
	return &w.result
}

type event struct {
	at      time.Duration
	number  uint64   // orders events with the same time
	process *process // if not nil, the event is dropped when this process has ended
	do      func()
}

type eventHeap []*event

func (h eventHeap) Len() int      { return len(h) }
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }
func (h eventHeap) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].number < h[j].number
}

// Push implements heap.Interface.
func (h *eventHeap) Push(e any) { *h = append(*h, e.(*event)) }

// Pop implements heap.Interface.
func (h *eventHeap) Pop() any {
	e := (*h)[len(*h)-1]
	*h = (*h)[:len(*h)-1]
	return e
}

func (w *world) after(d time.Duration, do func()) { w.schedule(d, nil, do) }

func (w *world) schedule(d time.Duration, p *process, do func()) {
	w.count++
	heap.Push(&w.events, &event{at: w.now + max(0, d), number: w.count, process: p, do: do})
}

// repeat calls do at random intervals until the faults end.
func (w *world) repeat(pauseMax time.Duration, do func()) {
	w.after(w.upTo(pauseMax), func() {
		if !w.calm {
			do()
			w.repeat(pauseMax, do)
		}
	})
}

func (w *world) runFor(d time.Duration) {
	end := w.now + d
	for !w.failed() && len(w.events) > 0 && w.events[0].at <= end {
		e := heap.Pop(&w.events).(*event)
		w.now, w.result.Digest = e.at, (w.result.Digest^uint64(e.at))*0x9e3779b97f4a7c15+e.number
		if e.process == nil || e.process.alive {
			e.do()
		}
	}
	if !w.failed() {
		w.now = end
	}
}

func (w *world) failed() bool { return w.result.Failure != nil }

func (w *world) fail(c check, format string, args ...any) {
	if !w.failed() {
		w.result.Failure = &Failure{Check: c.number, Name: c.name, At: w.now - startTime, Text: fmt.Sprintf(format, args...)}
		w.note("FAILS: %v", w.result.Failure)
	}
}

// must fails the run if err is not nil. Use it for operations that no injected fault can affect.
func (w *world) must(err error) {
	if err != nil {
		w.fail(checkNoError, "%v", err)
	}
}

func (w *world) note(format string, args ...any) {
	if w.trace != nil {
		fmt.Fprintf(w.trace, "%8.3f %s\n", (w.now - startTime).Seconds(), fmt.Sprintf(format, args...))
	}
}

func (w *world) saw(situation string) { w.result.Seen[situation]++ }

func (w *world) chance(p float64) bool { return w.random.Float64() < p }

// misfortune returns true with probability p. Once the faults have ended, it always returns false.
func (w *world) misfortune(p float64) bool { return !w.calm && p > 0 && w.chance(p) }

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.random.Int64N(int64(d))) }

// lateness returns a random delay for a placement step or a catalog command.
func (w *world) lateness() time.Duration {
	if w.misfortune(w.late) {
		return w.upTo(lateMax)
	}
	return w.upTo(w.delay)
}

func pick[T any](w *world, from ...T) T { return from[w.random.IntN(len(from))] }

// completion is a server.Completion.
type completion func(result []byte, err error)

// Complete implements server.Completion.
func (c completion) Complete(result []byte, err error) { c(result, err) }

func ignore([]byte, error) {}
