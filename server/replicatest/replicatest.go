// Package replicatest runs Replicas in virtual time on a single goroutine, for testing package server. A seed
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
	"time"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/replicacore"
	"github.com/oarlock/oarlock/transport"
)

// World simulates the members of one group on a shared virtual clock.
type World struct {
	random  *rand.Rand
	now     time.Duration
	events  events
	count   uint64
	members map[raft.ServerID]*Member
	trace   []string

	// Loss is the chance that a message is lost, between 0 and 1.
	Loss float64
	// DelayMax is the maximum random delay of a message or job step. Default: 2 ms.
	DelayMax time.Duration
	// Repeat is the chance that a message arrives twice, between 0 and 1.
	Repeat float64
	// StepDelay, if not nil, returns an extra delay for a job's next step, which is added to the random delay. Use it
	// to simulate a slow disk or state machine.
	StepDelay func(id raft.ServerID, j replicacore.Job) time.Duration
	// Done, if not nil, is called for each finished job before the job is returned to its replica. The callback may
	// stop servers.
	Done func(id raft.ServerID, j replicacore.Job)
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
func (w *World) Trace() []string { return w.trace }

func (w *World) note(format string, args ...any) {
	w.trace = append(w.trace, fmt.Sprintf("%12v ", w.now-time.Hour)+fmt.Sprintf(format, args...))
}

// Member is one replica with its log, its snapshots and its jobs.
type Member struct {
	world    *World
	replica  *replicacore.Replica
	options  server.Options
	identity persistentlog.Identity
	run      raft.RunID
	in       replicacore.Inputs
	poked    bool
	down     bool
	lanes    map[replicacore.Lane][]replicacore.Job
}

// Start starts a server that runs options.Group on options.Log and options.Snapshots, using the World's simulated
// network. If a server with the same id is already running, Start crashes it first.
func (w *World) Start(options server.Options) (*Member, error) {
	m := &Member{world: w, lanes: make(map[replicacore.Lane][]replicacore.Job)}
	options.Transport = network{w: w}
	shared, err := replicacore.NewShared(options)
	if err != nil {
		return nil, err
	}
	m.options, m.identity = options, shared.Identity()
	if m.replica, err = replicacore.NewReplica(shared, options.Group, w.now); err != nil {
		return nil, err
	}
	w.count++
	m.run = raft.RunID(w.count)
	w.Stop(m.identity.Server)
	w.members[m.identity.Server] = m
	w.note("server %d starts", m.identity.Server)
	m.poke()
	return m, nil
}

// Stop simulates a server crash. The server's pending jobs never finish, and messages to it are lost.
func (w *World) Stop(id raft.ServerID) {
	if m := w.members[id]; m != nil {
		m.down = true
		delete(w.members, id)
		w.note("server %d is gone", id)
	}
}

// Replica returns the member's replica, for inspection.
func (m *Member) Replica() *replicacore.Replica { return m.replica }

// Propose submits a proposal.
func (m *Member) Propose(p server.Proposal, done server.Completion) {
	m.in.Propose(p, done)
	m.poke()
}

// Query sends a query to this member, whether it is leader or not.
func (m *Member) Query(q []byte, c server.Consistency, done server.Completion) {
	m.in.Query(q, c, false, done)
	m.poke()
}

// TakeSnapshot asks for a snapshot.
func (m *Member) TakeSnapshot(done server.Completion) {
	m.in.TakeSnapshot(done)
	m.poke()
}

// Run advances the simulation by d of virtual time.
func (w *World) Run(d time.Duration) {
	end := w.now + d
	for len(w.events) > 0 && w.events[0].at <= end {
		e := heap.Pop(&w.events).(event)
		w.now = max(w.now, e.at)
		e.do()
	}
	w.now = end
}

func (w *World) after(d time.Duration, do func()) {
	w.count++
	heap.Push(&w.events, event{at: w.now + d, number: w.count, do: do})
}

func (w *World) delay() time.Duration {
	most := w.DelayMax
	if most == 0 {
		most = 2 * time.Millisecond
	}
	return time.Duration(w.random.Int64N(int64(most)))
}

// poke sees to it that a turn follows soon; what arrives before it shares it.
func (m *Member) poke() {
	if m.poked || m.down {
		return
	}
	m.poked = true
	m.world.after(m.world.delay()/10, m.turn)
}

func (m *Member) turn() {
	m.poked = false
	if m.down {
		return
	}
	w := m.world
	work := m.replica.Turn(w.now, &m.in)
	m.in.Reset()
	if work.Fenced != nil {
		w.note("server %d has stopped: %v", m.identity.Server, work.Fenced)
	}
	for _, message := range work.Sends {
		w.send(m, message)
	}
	for _, j := range work.Jobs {
		m.start(j)
	}
	if at := work.Deadline; at != raft.Never {
		w.after(max(0, at-w.now), func() {
			if !m.down && m.replica.Deadline() <= w.now {
				m.poke()
			}
		})
	}
}

func (w *World) send(from *Member, m raft.Message) {
	if w.Sent != nil {
		w.Sent(&m)
	}
	lost := w.random.Float64() < w.Loss || w.Cut != nil && w.Cut(m.From, m.To)
	w.note("%d to %d: %s, term %d, %d to %d, commit %d, match %d, reject %t, lost %t", m.From, m.To, m.Type, m.Term, m.First,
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
		if to == nil || !m.ToStore.IsZero() && m.ToStore != to.identity.Store {
			return
		}
		to.in.Messages = append(to.in.Messages, m)
		to.poke()
	})
}

// start queues a job in its lane. A lane runs one job at a time, but for fills, which overlap each other too.
func (m *Member) start(j replicacore.Job) {
	if j.Lane() == replicacore.LaneFill {
		m.world.after(m.stepDelay(j), func() { m.step(j, nil) })
		return
	}
	m.lanes[j.Lane()] = append(m.lanes[j.Lane()], j)
	if len(m.lanes[j.Lane()]) == 1 {
		m.runLane(j.Lane())
	}
}

func (m *Member) runLane(lane replicacore.Lane) {
	m.world.after(m.stepDelay(m.lanes[lane][0]), func() {
		m.step(m.lanes[lane][0], func() {
			m.lanes[lane] = m.lanes[lane][1:]
			if len(m.lanes[lane]) > 0 {
				m.runLane(lane)
			}
		})
	})
}

func (m *Member) stepDelay(j replicacore.Job) time.Duration {
	d := m.world.delay()
	if m.world.StepDelay != nil {
		d += m.world.StepDelay(m.identity.Server, j)
	}
	return d
}

// step does one step of a job; next is called when the job is done.
func (m *Member) step(j replicacore.Job, next func()) {
	if m.down {
		return
	}
	if m.replica.Err() != nil {
		j.Drop(m.replica.Err())
	} else if !j.Step() {
		m.world.after(m.stepDelay(j), func() { m.step(j, next) })
		return
	}
	m.world.note("server %d: %T done", m.identity.Server, j)
	if m.world.Done != nil {
		if m.world.Done(m.identity.Server, j); m.down {
			return
		}
	}
	m.in.Finished = append(m.in.Finished, j)
	if next != nil {
		next()
	}
	m.poke()
}

// network is the Transport of a world's members: replicas' messages go by send, so only snapshots go through it.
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
	if m == nil || !from.Store.IsZero() && m.identity.Store != from.Store {
		return transport.Chunk{}, transport.ErrUnreachable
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
	at     time.Duration
	number uint64 // events of one moment happen in the order in which they were foreseen
	do     func()
}

type events []event

func (h events) Len() int { return len(h) }
func (h events) Less(i, j int) bool {
	return h[i].at < h[j].at || h[i].at == h[j].at && h[i].number < h[j].number
}
func (h events) Swap(i, j int) { h[i], h[j] = h[j], h[i] }

// Push implements heap.Interface.
func (h *events) Push(x any) { *h = append(*h, x.(event)) }

// Pop implements heap.Interface.
func (h *events) Pop() any {
	old := *h
	e := old[len(old)-1]
	*h = old[:len(old)-1]
	return e
}
