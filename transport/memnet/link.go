package memnet

import (
	"container/heap"
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// link carries one stream (control, entries or chunks) from one server to another. It has a goroutine only while messages
// are in flight.
type link struct {
	from, to  *Endpoint
	direction direction
	random    *rand.Rand
	wake      chan struct{}
	serving   chan struct{} // serving is a semaphore that lets one chunk be served at a time.

	// The network's mu guards the fields below.
	packets     packetHeap
	queuedBytes int
	lastArrival time.Time // lastArrival is the arrival time of the latest message that was not reordered.
	packetSeq   uint64
	running     bool
}

// packet is one message in flight.
type packet struct {
	arrivesAt time.Time
	seq       uint64
	message   raft.Message
	size      int
}

// packetHeap orders packets by arrival time, and then by sequence number.
type packetHeap []*packet

func (f packetHeap) Len() int { return len(f) }
func (f packetHeap) Less(i, k int) bool {
	if f[i].arrivesAt.Equal(f[k].arrivesAt) {
		return f[i].seq < f[k].seq
	}
	return f[i].arrivesAt.Before(f[k].arrivesAt)
}
func (f packetHeap) Swap(i, k int) { f[i], f[k] = f[k], f[i] }

// Push implements heap.Interface.
func (f *packetHeap) Push(x any) { *f = append(*f, x.(*packet)) }

// Pop implements heap.Interface.
func (f *packetHeap) Pop() any {
	end := len(*f) - 1
	last := (*f)[end]
	(*f)[end] = nil
	*f = (*f)[:end]
	return last
}

func newLink(from, to *Endpoint, lane wire.Lane) *link {
	w := direction{from.local.Server, to.local.Server}
	return &link{
		from: from, to: to, direction: w, wake: make(chan struct{}, 1), serving: make(chan struct{}, 1),
		random: rand.New(rand.NewPCG(from.network.seed^uint64(w.from)*0x9e3779b97f4a7c15, uint64(w.to)<<8|uint64(lane))),
	}
}

// faultDecision holds the random faults chosen for one message. Every message consumes the same amount of randomness,
// so changing one fault's probability does not affect the other faults.
type faultDecision struct {
	lost, duplicated, reordered bool
	delays                      [2]time.Duration
	reorderDelay                time.Duration
}

func (l *link) drawFaults(f Faults) faultDecision {
	between := func(low, high time.Duration) time.Duration {
		return low + time.Duration(l.random.Float64()*float64(high-low))
	}
	late := f.ReorderDelay
	if late == 0 {
		late = 10 * time.Millisecond
	}
	return faultDecision{
		lost: l.random.Float64() < f.Loss, duplicated: l.random.Float64() < f.Duplicate, reordered: l.random.Float64() < f.Reorder,
		delays:       [2]time.Duration{between(f.DelayMin, f.DelayMax), between(f.DelayMin, f.DelayMax)},
		reorderDelay: between(0, late),
	}
}

// send applies the faults to a message and schedules its arrival. The caller holds the network's mu.
func (l *link) send(m raft.Message, size int) {
	n := l.from.network
	fate := l.drawFaults(n.faultsOn(l.direction))
	if fate.lost || n.cuts[l.direction] {
		return
	}
	l.scheduleArrival(m, size, fate.delays[0], fate.reordered, fate.reorderDelay)
	if fate.duplicated {
		again := cloneMessage(&m)
		l.scheduleArrival(again, size, fate.delays[1], false, 0)
	}
	if !l.running {
		l.running = true
		go l.run()
		return
	}
	chans.Notify(l.wake)
}

func (l *link) scheduleArrival(m raft.Message, size int, delay time.Duration, passed bool, behind time.Duration) {
	arrives := time.Now().Add(delay)
	if passed {
		arrives = arrives.Add(behind)
	} else {
		if arrives.Before(l.lastArrival) {
			arrives = l.lastArrival
		}
		l.lastArrival = arrives
	}
	l.packetSeq++
	l.queuedBytes += size
	heap.Push(&l.packets, &packet{arrives, l.packetSeq, m, size})
}

// growStack makes room for a replica's turn, which the receiver runs on the link's goroutine. Growing a stack that is almost empty
// is cheap. Growing it in several steps during the turn took a tenth of the time of a cluster's tests.
//
//go:noinline
func growStack(index int) byte {
	var room [12 << 10]byte
	return room[index]
}

// run delivers packets at their arrival times until none is left.
func (l *link) run() {
	growStack(0)
	n := l.from.network
	for {
		n.mu.Lock()
		if l.to.closed {
			l.packets, l.queuedBytes = nil, 0
		}
		if len(l.packets) == 0 {
			l.running = false
			n.mu.Unlock()
			return
		}
		wait := time.Until(l.packets[0].arrivesAt)
		if wait > 0 {
			n.mu.Unlock()
			l.sleep(wait)
			continue
		}
		messages := l.takeArrived()
		entered := len(messages) > 0 && l.to.beginHandlerCall()
		n.mu.Unlock()
		if entered {
			l.deliver(messages)
		}
	}
}

func (l *link) sleep(wait time.Duration) {
	timer := time.NewTimer(wait)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-l.wake:
	case <-l.to.done:
	}
}

// takeArrived removes the packets that are due from the heap, and returns their messages. The caller holds the
// network's mu.
func (l *link) takeArrived() (messages []raft.Message) {
	const messagesMax = 256
	n, now := l.from.network, time.Now()
	for len(l.packets) > 0 && !l.packets[0].arrivesAt.After(now) && len(messages) < messagesMax {
		f := heap.Pop(&l.packets).(*packet)
		l.queuedBytes -= f.size
		if n.cuts[l.direction] {
			continue
		}
		l.to.status.Received++
		l.to.status.ReceivedBytes += uint64(f.size)
		messages = append(messages, f.message)
	}
	return messages
}

func (l *link) deliver(messages []raft.Message) {
	defer l.to.endHandlerCall()
	if err := l.to.receive(messages); err != nil {
		// Report the peer as unreachable, as a real transport would after closing the connection.
		n := l.from.network
		n.mu.Lock()
		defer n.mu.Unlock()
		l.from.reportUnreachable(l.to.key())
	}
}
