package engine

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// world is one simulated cluster, with its clients and their shared virtual time. It runs on a single goroutine.
type world struct {
	plan         *Plan
	now          time.Duration // the true time; the servers' clocks may differ from it
	events       eventHeap
	eventCount   uint64
	digest       uint64 // a hash of all events so far, in order
	steps        uint64
	hosts        []*host // hosts[0] is host 1; the initial members come first
	clients      []*simClient
	repairs      []*repair
	rollbacks    []*rollback
	waiters      []*waiter
	waitersEnded bool // no more waiting queries start
	net          *network
	oracle       *oracle
	operator     operator
	load         *loadRun        // nil unless the run has a load in place of faults
	adminCounts  [adminKinds]int // number of admin requests sent, by kind
	faultsEnded  bool            // the recovery phase has begun
	racesEnded   bool            // set to stop raceFirstReport from proposing commands

	hashesPausedUntil time.Duration // until this time, servers may skip state hashes because one was slow

	faults     int // number of faults that were injected
	counts     eventCounts
	fullTrace  *strings.Builder // the trace of all events; nil if the run is not traced
	userTrace  *strings.Builder // the shorter trace for a user's state machine; nil if it is not recorded
	failure    *Failure
	onSend     func(raft.Message) // gets a copy of each sent message; set only in a second cluster (rival.go, volumes.go)
	userOracle *userOracle        // checks the user's state machine; nil if the run tests none
	volumes    *volumeRun         // takes the place of the oracle in a cluster with restored volumes; otherwise nil

	// delayedUntil is the time by which all saves, applies and queries that faults have delayed will be complete.
	delayedUntil time.Duration

	// Each part of the simulation has its own random stream, so that removing a fault from one part changes the other
	// parts as little as possible.
	jobRand, diskRand, netRand, clientRand, waitRand, goneRand *rand.Rand
}

// startTime is the virtual time at which a run starts. It is not zero, because a zero time means "not set".
const startTime = time.Hour

func newWorld(p *Plan) *world {
	stream := func(n uint64) *rand.Rand { return rand.New(rand.NewPCG(p.Seed, n)) }
	w := &world{
		plan: p, now: startTime, digest: p.Seed, jobRand: stream(11), diskRand: stream(12), netRand: stream(13), clientRand: stream(14),
		waitRand: stream(93), goneRand: stream(94),
	}
	w.net = &network{world: w}
	w.oracle = newOracle(w)
	w.operator.world = w
	if p.user != nil {
		w.userOracle = newUserOracle(w)
	}
	return w
}

// event is a scheduled action. Events with equal times run in the order in which they were scheduled.
type event struct {
	at     time.Duration
	number uint64
	do     func()
}

// eventHeap is a binary heap of events. It does not use container/heap, which would allocate for every event.
type eventHeap []event

func (e *event) before(o *event) bool {
	return e.at < o.at || e.at == o.at && e.number < o.number
}

func (h *eventHeap) push(e event) {
	*h = append(*h, e)
	q := *h
	for i := len(q) - 1; i > 0; {
		up := (i - 1) / 2
		if !q[i].before(&q[up]) {
			break
		}
		q[i], q[up] = q[up], q[i]
		i = up
	}
}

func (h *eventHeap) pop() event {
	q := *h
	top, last := q[0], len(q)-1
	q[0] = q[last]
	q[last] = event{}
	q = q[:last]
	for i := 0; ; {
		least := i
		for _, down := range [2]int{2*i + 1, 2*i + 2} {
			if down < last && q[down].before(&q[least]) {
				least = down
			}
		}
		if least == i {
			break
		}
		q[i], q[least] = q[least], q[i]
		i = least
	}
	*h = q
	return top
}

// after schedules do to run after d.
func (w *world) after(d time.Duration, do func()) { w.at(w.now+max(0, d), do) }

// at schedules do to run at time t, or now if t is in the past.
func (w *world) at(t time.Duration, do func()) {
	w.eventCount++
	w.events.push(event{at: max(t, w.now), number: w.eventCount, do: do})
}

// runUntil processes events until the time end, or until the run fails.
func (w *world) runUntil(end time.Duration) {
	for w.failure == nil && len(w.events) > 0 && w.events[0].at <= end {
		e := w.events.pop()
		w.now = e.at
		w.steps++
		w.addToDigest(uint64(e.at))
		w.addToDigest(e.number)
		e.do()
	}
	if w.failure == nil {
		w.now = end
	}
}

// addToDigest mixes a value into the digest of the run.
func (w *world) addToDigest(v uint64) {
	x := (w.digest ^ v) * 0x9e3779b97f4a7c15
	w.digest = x ^ x>>29
}

// traceBoth writes a line to the full trace and to the user trace.
func (w *world) traceBoth(format string, args ...any) {
	w.traceFull(format, args...)
	w.traceUser(format, args...)
}

// fail ends the run with a broken rule. Only the first failure is recorded.
func (w *world) fail(check *check, format string, args ...any) {
	if w.failure != nil {
		return
	}
	w.failure = &Failure{Check: check.number, Name: check.name, At: w.now - startTime, Text: fmt.Sprintf(format, args...)}
	w.traceBoth("FAILS: %s", w.failure.Error())
}

// Failure is the rule that a run broke.
type Failure struct {
	Check int           // the number of the rule
	Name  string        // the rule in words
	At    time.Duration // virtual time since the run's beginning
	Text  string        // what happened
}

// Error returns the failure in one line.
func (f *Failure) Error() string {
	return fmt.Sprintf("after %v: breaks check %d, %s: %s", f.At, f.Check, f.Name, f.Text)
}

// findHost returns the host with the given id and store. If no host has that store, because it was wiped or the sender
// does not know it, findHost returns the first host with the id. It returns nil if no host has the id.
func (w *world) findHost(id raft.ServerID, store raft.StoreID) (found *host) {
	for _, h := range w.hosts {
		if h.id != id {
			continue
		}
		if h.identity.Store == store {
			return h
		}
		if found == nil {
			found = h
		}
	}
	return found
}

// chance returns true with probability p.
func chance(r *rand.Rand, p float64) bool { return p > 0 && r.Float64() < p }

// randomDuration returns a random duration in [0, d).
func randomDuration(r *rand.Rand, d time.Duration) time.Duration {
	if d <= 0 {
		return 0
	}
	return time.Duration(r.Int64N(int64(d)))
}

// firstLine returns the first line of an error. Later lines may hold a stack trace, which differs between runs.
func firstLine(err error) string {
	if err == nil {
		return ""
	}
	text, _, _ := strings.Cut(err.Error(), "\n")
	return text
}

func sprintf(format string, args ...any) string { return fmt.Sprintf(format, args...) }
