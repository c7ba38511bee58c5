package placement

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/catalog"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// Config describes the server of a Reconciler.
type Config struct {
	Cluster raft.ClusterID
	Self    catalog.Store
	Zone    string
	Kinds   []string // the kinds of state machine that the server can run, sorted
	// Timeout is the maximum election timeout. All delays are multiples of it.
	Timeout time.Duration
	// ReplaceAfter is how long a server may be silent before others take its shards. With 0, they never do.
	ReplaceAfter time.Duration
	// FollowVoters makes the server register catalog.FollowVoters.
	FollowVoters bool
	// Stored has the shards that the store had when the server started. The Reconciler owns the map.
	Stored map[raft.GroupID]statemachine.GroupInfo
}

// Server is what a Reconciler can observe. Its methods do not block.
type Server interface {
	Replica(raft.GroupID) wire.PlacedReplica
	// Catalog returns this server's copy of the catalog, or nil if that group is not open.
	Catalog() *catalog.State
}

const (
	stepsMax   = 32 // the maximum number of concurrent steps for shards
	changesMax = 8  // the maximum number of concurrent membership changes that this server leads
)

// Reconciler decides the steps that make one server's replicas match the catalog. None of its state needs to survive a
// restart. It is not safe for concurrent use.
//
// The caller reports events with Touch and Done. It must call Steps after each event, after each change of the catalog,
// and at the Deadline, and start the returned steps.
type Reconciler struct {
	config Config
	server Server
	now    time.Duration
	steps  []Step

	checkAt    time.Duration // when Steps must check the catalog's own group again
	founding   founding
	controller controller
	// current is true once the local replica of the catalog has caught up with its leader in this process run. Before that,
	// the replica may be replaying old entries.
	current      bool
	seenRevision uint64
	// removed is true while this server knows that it has left the cluster. Its copy of the catalog then gets no more
	// updates, so the server must not lead a shard.
	removed bool

	tasks    map[raft.GroupID]*task // the shards whose replicas may not match the catalog
	queue    []*task
	delayed  []*task
	wakeAt   time.Duration // when the first delayed task is due
	running  int
	changing map[raft.GroupID]bool
	blocked  []*task // tasks that wait until fewer than changesMax groups are changing

	arrived map[raft.GroupID]bool // the shards that have moved here in this process run, or are moving here
	hints   map[catalog.Hint]hint

	outbox    catalog.Command // reports and releases that wait for the next command
	proposing bool
}

// task tracks the reconciliation of one shard.
type task struct {
	id      raft.GroupID
	state   taskState
	touched bool // something has changed while a step was running
	retry   retry

	eraseRefused bool
	transferAt   time.Duration // the earliest time to transfer leadership; zero if no transfer is planned

	openErr      error // the error of the latest step, if that was an Open
	failingSince time.Duration
	aborted      raft.Index    // the latest aborted change that was noted
	changeAt     time.Duration // the earliest time to repeat that change
}

type taskState uint8

const (
	taskQueued taskState = iota + 1
	taskDelayed
	taskBlocked
	taskBusy
)

// retry holds the state of an exponential backoff.
type retry struct {
	at       time.Duration
	attempts int
}

func (t *retry) postpone(now, timeout time.Duration) {
	t.at = now + min(timeout/32<<min(t.attempts, 8), 4*timeout)
	t.attempts++
}

// NewReconciler returns a reconciler for a server whose stored replicas are open, or have failed to open.
func NewReconciler(c Config, s Server) *Reconciler {
	return &Reconciler{
		config: c, server: s, tasks: make(map[raft.GroupID]*task), changing: make(map[raft.GroupID]bool), wakeAt: raft.Never,
		hints: make(map[catalog.Hint]hint), arrived: make(map[raft.GroupID]bool),
	}
}

// Touch reports that the role or the membership of one of this server's replicas has changed.
func (r *Reconciler) Touch(id raft.GroupID) {
	if id <= catalog.Group {
		return // Queue only shards: Steps checks the catalog and group 1 on every call.
	}
	t := r.tasks[id]
	if t == nil {
		t = &task{id: id}
		r.tasks[id] = t
	}
	t.retry.attempts = 0
	switch t.state {
	case taskBusy:
		t.touched = true
	case taskQueued:
	default:
		r.enqueue(t)
	}
}

// enqueue appends a task to r.queue. The task may remain in r.delayed or r.blocked, so code that reads those lists must
// check the task's state.
func (r *Reconciler) enqueue(t *task) { t.state, r.queue = taskQueued, append(r.queue, t) }

func (r *Reconciler) delay(t *task) {
	t.retry.postpone(r.now, r.config.Timeout)
	t.state, r.delayed, r.wakeAt = taskDelayed, append(r.delayed, t), min(r.wakeAt, t.retry.at)
}

// Deadline returns when Steps must be called even if nothing happens, or raft.Never.
func (r *Reconciler) Deadline() time.Duration {
	return min(r.wakeAt, r.checkAt)
}

// Steps returns the steps to start. They may run concurrently, and each must end with a call to Done.
func (r *Reconciler) Steps(now time.Duration) []Step {
	r.now, r.steps, r.checkAt = now, nil, raft.Never
	state := r.reconcileCatalog()
	r.control(state)
	if state == nil && r.removed {
		state = new(catalog.State) // Use an empty catalog, so that the queued tasks run and give up leadership.
	} else if state == nil {
		r.wakeAt = raft.Never
		return r.steps
	}
	r.touchChanged(state)
	r.enqueueDue()
	for r.running < stepsMax {
		if len(r.queue) == 0 && !r.unblock() {
			break
		}
		t := r.queue[0]
		r.queue = r.queue[1:]
		r.reconcileShard(state, t)
	}
	if !r.proposing && len(r.outbox.Reports)+len(r.outbox.Releases) > 0 {
		r.steps, r.proposing = append(r.steps, r.takeBatch()), true
	}
	return r.steps
}

// touchChanged queues this server's shards whose records have changed. If state.Servers has changed, it queues all of
// this server's shards.
func (r *Reconciler) touchChanged(state *catalog.State) {
	if state.Revision == r.seenRevision {
		return
	}
	for _, record := range state.Groups {
		if max(record.Revision, state.ServersRevision) > r.seenRevision &&
			(r.removed || slices.Contains(record.Holders, r.config.Self) || r.tasks[record.ID] != nil || state.IsLost(record)) {
			r.Touch(record.ID)
		}
	}
	r.touchStored(state)
	r.seenRevision = state.Revision
}

func (r *Reconciler) enqueueDue() {
	if r.now < r.wakeAt {
		return
	}
	r.wakeAt = raft.Never
	seen := make(map[*task]bool, len(r.delayed))
	r.delayed = slices.DeleteFunc(r.delayed, func(t *task) bool {
		if t.state == taskDelayed && t.retry.at <= r.now {
			r.enqueue(t)
		}
		if t.state != taskDelayed || seen[t] {
			return true
		}
		seen[t], r.wakeAt = true, min(r.wakeAt, t.retry.at)
		return false
	})
	// Wait a minimum time, so that thousands of delayed tasks do not cause a scan each.
	r.wakeAt = max(r.wakeAt, r.now+r.config.Timeout/32)
}

// unblock queues one blocked task if another membership change may begin.
func (r *Reconciler) unblock() bool {
	for len(r.blocked) > 0 && len(r.changing) < changesMax {
		t := r.blocked[0]
		r.blocked = r.blocked[1:]
		if t.state == taskBlocked {
			r.enqueue(t)
			return true
		}
	}
	return false
}

// takeBatch returns a command with the oldest reports and releases.
func (r *Reconciler) takeBatch() Step {
	step, out := Step{Action: Propose, Group: catalog.Group}, &r.outbox
	reports := min(len(out.Reports), batchMax)
	releases := min(len(out.Releases), batchMax-reports)
	step.Command.Reports, out.Reports = out.Reports[:reports:reports], out.Reports[reports:]
	step.Command.Releases, out.Releases = out.Releases[:releases:releases], out.Releases[releases:]
	for _, report := range step.Command.Reports {
		step.batch = append(step.batch, report.Group)
	}
	for _, release := range step.Command.Releases {
		step.batch = append(step.batch, release.Group)
	}
	return step
}

// Done reports the end of a step. An error makes the reconciler look at the group again later.
func (r *Reconciler) Done(now time.Duration, step Step, err error) {
	r.now = now
	switch {
	case step.batch != nil:
		r.proposing = false
		for _, id := range step.batch {
			r.resume(r.tasks[id], false) // Delay the task, so that the local catalog has time to show the outcome.
		}
	case step.Group > catalog.Group:
		r.running--
		t := r.tasks[step.Group]
		if t.openErr == nil {
			t.failingSince = now
		}
		t.openErr = nil
		if step.Action == Open {
			t.openErr = err
		}
		t.eraseRefused = step.Action == Erase && err != nil
		if err == nil && (step.Action == Erase || step.Action == Destroy) {
			delete(r.config.Stored, t.id)
			r.outbox.Releases = append(r.outbox.Releases, catalog.Release{Group: t.id, Revision: step.revision, Store: r.config.Self})
			return
		}
		r.resume(t, err == nil && step.Action == Open)
	case step.Action == Change || step.Action == Transfer:
		r.controller.mirror.end(now, r.config.Timeout, err)
	case step.Action == Propose && (step.Command.Reach != nil || step.Command.Place != nil):
		r.controller.write.end(now, r.config.Timeout, err)
	default:
		r.endFoundingStep(step, err)
	}
}

// resume queues a task again after its step has ended. The task is delayed, unless atOnce is set or Touch was called
// for it during the step.
func (r *Reconciler) resume(t *task, atOnce bool) {
	if atOnce || t.touched {
		r.enqueue(t)
	} else {
		r.delay(t)
	}
	t.touched = false
}
