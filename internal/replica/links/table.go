// Package links watches the other servers on behalf of all quiet groups of one server, and paces their elections
// (design/server.md#quiet-groups). It starts no goroutines, reads no clock and performs no I/O.
//
// The server calls Table.Tick and Table.Receive, sends the beats, and runs a turn of each group that Table.TakeDue
// returns. Each replica has a Seat, from which it reads its state during a turn. Nothing is queued for a replica, so
// the order in which goroutines reach it does not matter.
package links

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Peer identifies another server.
type Peer struct {
	ID    raft.ServerID
	Store raft.StoreID
}

func peerOf(m raft.Member) Peer { return Peer{m.ID, m.Store} }

// Member returns the peer as a member without an address.
func (p Peer) Member() raft.Member { return raft.Member{ID: p.ID, Store: p.Store} }

// Config has the settings of a Table.
type Config struct {
	Self     Peer
	Run      uint64 // a random number for this process run
	Slots    int    // how many groups at a time may campaign, or wake for background work
	ItemsMax int    // the maximum number of items in a beat
}

// Timing holds a group's beat interval and timeouts. A Table uses the shortest Interval, the shortest Timeout and the
// longest DiskTimeout of all groups that have ever joined it.
type Timing struct {
	Interval    time.Duration // the time between two beats
	Timeout     time.Duration // the time without a beat after which a link is down
	DiskTimeout time.Duration // the time after which a write to the log counts as hung
}

// Table holds the links of one server. Its methods, and those of its seats, may be called from any goroutine.
type Table struct {
	config   Config
	active   atomic.Bool
	anyDue   atomic.Bool
	diskHung atomic.Bool
	losses   atomic.Uint64 // counts the calls of Lost

	congestions atomic.Uint64 // counts the calls of Congested
	diskTimeout atomic.Int64  // the argument of SetDiskTimeout

	mu      sync.Mutex
	timing  Timing
	seats   map[raft.GroupID]*Seat
	links   map[Peer]*link
	ordered []*link // the links in order of creation, so that a simulation is repeatable
	due     []raft.GroupID
	serial  uint64 // the counter from which link epochs and bonds get their numbers
	slots   slots

	now     time.Duration // the latest time of the server's clock
	running time.Duration // the time since the start, excluding pauses of the process
	beatAt  time.Duration // the Table.running value at which the next beats are due

	write   uint64        // the write to the log that was running at the last tick
	writeAt time.Duration // Table.running when Tick first saw the current write
}

// New returns a Table without seats.
func New(c Config) *Table {
	t := &Table{config: c, seats: make(map[raft.GroupID]*Seat), links: make(map[Peer]*link)}
	t.slots.free = [...]int{c.Slots, max(1, c.Slots/hopelessShare)}
	return t
}

// Active reports whether the server has several groups. Otherwise it sends no beats, and nothing goes quiet.
func (t *Table) Active() bool { return t.active.Load() }

// advance adds the elapsed time to t.running. A gap much longer than the beat interval means that the process was
// paused, and counts as one interval. So a pause does not take links down, but a server that is always late still
// notices a dead peer.
func (t *Table) advance(now time.Duration) {
	gap := now - t.now
	if gap <= 0 {
		return
	}
	if gap > t.timing.Interval+t.timing.Timeout/2 {
		gap = t.timing.Interval
	}
	t.now, t.running = now, t.running+gap
}

// Outgoing is a beat to send.
type Outgoing struct {
	To   Peer
	Beat wire.Beat
}

// Tick returns the beats that are due, and when to call it again. write identifies the running write to the log, and is
// zero if there is none. The first call must follow the first call of Join.
func (t *Table) Tick(now time.Duration, write uint64) (beats []Outgoing, next time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.advance(now)
	t.watchDisk(write)
	send := t.running >= t.beatAt
	if send {
		t.beatAt = t.running + t.timing.Interval
	}
	next = t.beatAt
	for _, l := range t.ordered {
		if l.up && t.running >= t.expiry(l) {
			t.takeDown(l)
		}
		if l.up && l.callAt != 0 && t.running >= l.callAt {
			t.callLeaders(l)
		}
		if l.up {
			next = min(next, t.expiry(l))
		}
		if send && t.Active() {
			beats = append(beats, Outgoing{l.peer, t.nextBeat(l)})
		}
	}
	return beats, t.now + next - t.running
}

func (t *Table) watchDisk(write uint64) {
	if write != t.write {
		t.write, t.writeAt = write, t.running
	}
	hung := t.Active() && write != 0 && t.running-t.writeAt >= max(t.timing.DiskTimeout, time.Duration(t.diskTimeout.Load()))
	if t.diskHung.Swap(hung) != hung {
		t.markAllDue()
	}
}

// DiskHung reports whether a write to the log has not returned in time.
func (t *Table) DiskHung() bool { return t.diskHung.Load() }

// Timeout returns the time without a beat after which a link is down.
func (t *Table) Timeout() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.timing.Timeout
}

// Lost records that messages to a peer were lost. A zero store matches every store. Lost schedules no turns: an awake
// leader runs a turn in every heartbeat interval anyway, and a quiet leader has no messages to lose.
func (t *Table) Lost(peer Peer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	number := t.losses.Add(1)
	for _, l := range t.ordered {
		storeMatches := peer.Store.IsZero() || l.peer.Store == peer.Store
		if l.peer.ID == peer.ID && storeMatches {
			l.lastLoss = number
		}
	}
}

func (t *Table) markDue(s *Seat) {
	t.due = append(t.due, s.group)
	t.anyDue.Store(true)
}

func (t *Table) markAllDue() {
	for _, s := range t.seats {
		t.markDue(s)
	}
}

// TakeDue returns the groups that need a turn. Call it after Tick, Receive and Abandon, and after every turn.
func (t *Table) TakeDue() []raft.GroupID {
	if !t.anyDue.Load() {
		return nil
	}
	t.mu.Lock()
	due := t.due
	t.due = nil
	t.anyDue.Store(false)
	t.mu.Unlock()
	slices.Sort(due)
	return slices.Compact(due)
}

// Abandon ends the bonds of a replica that is stuck in a turn, so that the other members resume their election timers.
func (t *Table) Abandon(group raft.GroupID) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if s := t.seats[group]; s != nil {
		s.endBonds()
		t.markDue(s)
	}
}

// updateActive makes the table active if it has several seats, and inactive otherwise. A change resets all links, and
// schedules a turn for every group.
func (t *Table) updateActive() {
	active := len(t.seats) > 1
	if t.active.Swap(active) == active {
		return
	}
	t.markAllDue()
	for _, l := range t.ordered {
		t.takeDown(l)
	}
}
