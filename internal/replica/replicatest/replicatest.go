// Package replicatest runs Replicas in virtual time on a single goroutine, for testing package replica. A seed
// determines the delay of each message and job step, and therefore the order of concurrent events. It also determines
// which messages are lost. The same seed reproduces a run exactly. For simulated disks and more kinds of faults, use
// package sim.
package replicatest

import (
	"container/heap"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"reflect"
	"time"

	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

// World simulates the members of one group on a shared virtual clock.
type World struct {
	random  *rand.Rand
	now     time.Duration
	events  eventHeap
	count   uint64
	members map[raft.ServerID]*Member
	trace   []traceLine

	// Loss is the chance that a message is lost, between 0 and 1.
	Loss float64
	// DelayMax is the maximum random delay of a message or job step. Default: 2 ms.
	DelayMax time.Duration
	// Repeat is the chance that a message arrives twice, between 0 and 1.
	Repeat float64
	// StepDelay, if not nil, returns an extra delay for a job's next step, which is added to the random delay. Use it
	// to simulate a slow disk or state machine.
	StepDelay func(id raft.ServerID, j replica.Job) time.Duration
	// Done, if not nil, is called for each finished job before the job is returned to its replica. The callback may
	// stop servers.
	Done func(id raft.ServerID, j replica.Job)
	// Sent, if it is not nil, is called with each message that is sent, even if it is then lost.
	Sent func(m *raft.Message)
	// Cut reports whether all messages from one server to another are lost. If it is nil, no connection is cut.
	Cut func(from, to raft.ServerID) bool
}

// New returns a World without members.
func New(seed uint64) *World {
	return &World{random: rand.New(rand.NewPCG(seed, 1)), members: make(map[raft.ServerID]*Member), now: time.Hour}
}

// Now returns the virtual time.
func (w *World) Now() time.Duration { return w.now }

// Trace returns a record of the run so far, with one line for each message, finished job, and server start or stop.
func (w *World) Trace() []string {
	lines := make([]string, len(w.trace))
	for i, line := range w.trace {
		lines[i] = fmt.Sprintf("%12v ", line.at) + fmt.Sprintf(line.format, line.args...)
	}
	return lines
}

// A traceLine is formatted only on request, because most runs pass.
type traceLine struct {
	at     time.Duration
	format string
	args   []any
}

func (w *World) recordTrace(format string, args ...any) {
	w.trace = append(w.trace, traceLine{w.now - time.Hour, format, args})
}

// Options are the settings of a Member.
type Options struct {
	replica.Config
	Group replica.GroupOptions
}

// Member is one replica with its log, its snapshots and its jobs.
type Member struct {
	world         *World
	replica       *replica.Replica
	options       Options
	identity      persistentlog.Identity
	run           raft.RunID
	inputs        replica.Inputs
	turnScheduled bool
	down          bool
	queues        map[replica.Lane][]replica.Job
}

// Start starts a server that runs options.Group on options.Log and options.Snapshots, using the World's simulated
// network. If a server with the same id is already running, Start crashes it first.
func (w *World) Start(options Options) (*Member, error) {
	m := &Member{world: w, queues: make(map[replica.Lane][]replica.Job)}
	options.Transport = network{w: w}
	shared, err := replica.NewShared(options.Config)
	if err != nil {
		return nil, err
	}
	m.options, m.identity = options, shared.Identity()
	if m.replica, err = replica.New(shared, options.Group, w.now); err != nil {
		return nil, err
	}
	w.count++
	m.run = raft.RunID(w.count)
	w.Stop(m.identity.Server)
	w.members[m.identity.Server] = m
	w.recordTrace("server %d starts", m.identity.Server)
	m.scheduleTurn()
	return m, nil
}

// Stop simulates a server crash. The server's pending jobs never finish, and messages to it are lost.
func (w *World) Stop(id raft.ServerID) {
	if m := w.members[id]; m != nil {
		m.down = true
		delete(w.members, id)
		w.recordTrace("server %d is gone", id)
	}
}

// Replica returns the member's replica, for inspection.
func (m *Member) Replica() *replica.Replica { return m.replica }

// Propose submits a proposal.
func (m *Member) Propose(p replica.Proposal, done server.Completion) {
	m.inputs.Propose(p, done)
	m.scheduleTurn()
}

// Query sends a query to this member, whether it is leader or not.
func (m *Member) Query(q []byte, c server.Consistency, done server.Completion) {
	m.inputs.Query(q, c, false, done)
	m.scheduleTurn()
}

// TakeSnapshot asks for a snapshot.
func (m *Member) TakeSnapshot(done server.Completion) {
	m.inputs.TakeSnapshot(done)
	m.scheduleTurn()
}

// Check asks this member, which must be the leader, for a state check.
func (m *Member) Check(action server.CheckAction, done server.Completion) {
	m.inputs.Check(action, done)
	m.scheduleTurn()
}

// ReplaceState replaces this member's state with the leader's.
func (m *Member) ReplaceState(force bool, done server.Completion) {
	m.inputs.ReplaceState(force, done)
	m.scheduleTurn()
}

// ChangeMembership asks this member, which must be the leader, for a membership change.
func (m *Member) ChangeMembership(c raft.MembershipChange, done server.Completion) {
	m.inputs.ChangeMembership(c, done)
	m.scheduleTurn()
}

// Run advances the simulation by d of virtual time.
func (w *World) Run(d time.Duration) {
	end := w.now + d
	for len(w.events) > 0 && w.events[0].at <= end {
		e := heap.Pop(&w.events).(event)
		w.now = max(w.now, e.at)
		e.action()
	}
	w.now = end
}

func (w *World) after(d time.Duration, do func()) {
	w.count++
	heap.Push(&w.events, event{at: w.now + d, sequence: w.count, action: do})
}

func (w *World) delay() time.Duration {
	most := w.DelayMax
	if most == 0 {
		most = 2 * time.Millisecond
	}
	return time.Duration(w.random.Int64N(int64(most)))
}

// scheduleTurn schedules a turn after a short delay. All input that arrives until then shares that turn.
func (m *Member) scheduleTurn() {
	if m.turnScheduled || m.down {
		return
	}
	m.turnScheduled = true
	m.world.after(m.world.delay()/10, m.runTurn)
}

func (m *Member) runTurn() {
	m.turnScheduled = false
	if m.down {
		return
	}
	w := m.world
	work := m.replica.Turn(w.now, &m.inputs)
	m.inputs.Reset()
	if work.Fenced != nil {
		w.recordTrace("server %d has stopped: %v", m.identity.Server, work.Fenced)
	}
	for _, message := range work.Sends {
		w.send(m, message)
	}
	for _, j := range work.Jobs {
		m.startJob(j)
	}
	if at := work.Deadline; at != raft.Never {
		w.after(max(0, at-w.now), func() {
			if !m.down && m.replica.Deadline() <= w.now {
				m.scheduleTurn()
			}
		})
	}
}

func (w *World) send(from *Member, m raft.Message) {
	if w.Sent != nil {
		w.Sent(&m)
	}
	lost := w.random.Float64() < w.Loss
	if !lost && w.Cut != nil {
		lost = w.Cut(m.From, m.To)
	}
	w.recordTrace("%d to %d: %s, term %d, %d to %d, commit %d, match %d, reject %t, lost %t", m.From, m.To, m.Type, m.Term, m.First,
		m.Next, m.Commit, m.Match, m.Reject, lost)
	if lost {
		return
	}
	m.FromStore, m.FromRun = from.identity.Store, from.run
	w.deliver(m)
	if w.Repeat > 0 && w.random.Float64() < w.Repeat {
		w.deliver(m)
	}
}

func (w *World) deliver(m raft.Message) {
	w.after(w.delay(), func() {
		to := w.members[m.To]
		if to == nil || !to.matchesStore(m.ToStore) {
			return
		}
		to.inputs.Messages = append(to.inputs.Messages, m)
		to.scheduleTurn()
	})
}

// matchesStore reports whether a message or a request for a store may reach this member. A zero store matches any.
func (m *Member) matchesStore(store raft.StoreID) bool {
	return store.IsZero() || store == m.identity.Store
}

// startJob adds a job to its queue. Each queue runs one job at a time, except that fill jobs may overlap.
func (m *Member) startJob(j replica.Job) {
	if j.Lane() == replica.LaneFill {
		m.world.after(m.stepDelay(j), func() { m.stepJob(j, nil) })
		return
	}
	m.queues[j.Lane()] = append(m.queues[j.Lane()], j)
	if len(m.queues[j.Lane()]) == 1 {
		m.runQueue(j.Lane())
	}
}

func (m *Member) runQueue(queue replica.Lane) {
	m.world.after(m.stepDelay(m.queues[queue][0]), func() {
		m.stepJob(m.queues[queue][0], func() {
			m.queues[queue] = m.queues[queue][1:]
			if len(m.queues[queue]) > 0 {
				m.runQueue(queue)
			}
		})
	})
}

func (m *Member) stepDelay(j replica.Job) time.Duration {
	d := m.world.delay()
	if m.world.StepDelay != nil {
		d += m.world.StepDelay(m.identity.Server, j)
	}
	return d
}

// stepJob runs one step of a job, and calls next when the job is done.
func (m *Member) stepJob(j replica.Job, next func()) {
	if m.down {
		return
	}
	if m.replica.Err() != nil {
		j.Drop(m.replica.Err())
	} else if !j.Step() {
		m.world.after(m.stepDelay(j), func() { m.stepJob(j, next) })
		return
	}
	m.world.recordTrace("server %d: %s done", m.identity.Server, reflect.TypeOf(j))
	if m.world.Done != nil {
		m.world.Done(m.identity.Server, j)
		if m.down {
			return
		}
	}
	m.inputs.Finished = append(m.inputs.Finished, j)
	if next != nil {
		next()
	}
	m.scheduleTurn()
}

// network is the Transport of a World's members. It carries only snapshot chunks, because World.send delivers messages.
type network struct{ w *World }

// Start implements transport.Transport.
func (n network) Start(transport.Handler) error { return nil }

// Send implements transport.Transport.
func (n network) Send([]raft.Message) {}

// SetPeers implements transport.Transport.
func (n network) SetPeers([]raft.Member) {}

// Status implements transport.Transport.
func (n network) Status() transport.Status { return transport.Status{} }

// Close implements transport.Transport.
func (n network) Close() error { return nil }

// FetchChunk implements transport.Transport. It returns immediately; the delay is simulated by the calling job step.
func (n network) FetchChunk(_ context.Context, from raft.Member, r transport.ChunkRequest) (transport.Chunk, error) {
	m := n.w.members[from.ID]
	if m == nil || !m.matchesStore(from.Store) {
		return transport.Chunk{}, transport.ErrUnreachable
	}
	if err := m.replica.CheckServable(r.Snapshot.Index); err != nil {
		return transport.Chunk{}, fmt.Errorf("%w: %w", transport.ErrChunkRefused, err)
	}
	file, err := m.options.Snapshots.Open(r.Snapshot, r.Offset)
	if err != nil {
		return transport.Chunk{}, fmt.Errorf("%w: %w", transport.ErrChunkRefused, err)
	}
	size := min(int64(r.BytesMax), transport.ChunkBytesMax, r.Snapshot.Size-r.Offset)
	bytes := make([]byte, size)
	_, err = io.ReadFull(file, bytes)
	if closeErr := file.Close(); err == nil {
		err = closeErr
	}
	return transport.Chunk{Offset: r.Offset, Bytes: bytes, Last: r.Offset+size == r.Snapshot.Size}, err
}

type event struct {
	at       time.Duration
	sequence uint64 // events with the same time run in the order in which they were scheduled
	action   func()
}

type eventHeap []event

func (h eventHeap) Len() int { return len(h) }
func (h eventHeap) Less(i, j int) bool {
	if h[i].at != h[j].at {
		return h[i].at < h[j].at
	}
	return h[i].sequence < h[j].sequence
}
func (h eventHeap) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *eventHeap) Push(x any) { *h = append(*h, x.(event)) }

// Pop implements heap.Interface.
func (h *eventHeap) Pop() any {
	old := *h
	e := old[len(old)-1]
	*h = old[:len(old)-1]
	return e
}
