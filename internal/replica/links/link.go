package links

import (
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// link is the exchange of beats with one peer. It exists while a group has that peer as a member.
type link struct {
	peer     Peer
	users    int    // the number of groups that have the peer as a member
	lastLoss uint64 // the value of Table.losses when messages to this peer were last lost

	lastCongestion uint64        // the value of Table.congestions when the link was last congested
	congestedAt    time.Duration // the server's clock at that moment
	congestedUntil time.Duration // the Table.running value until which congestion explains missing beats
	inflight       atomic.Int64  // the bytes of entries that all groups have in flight to the peer
	// roundTrips has the times after which the last two acknowledgements of beats arrived.
	roundTrips [2]time.Duration

	epoch     uint64
	newest    wire.Beat // the newest beat of the peer, without its items; zero if there is none
	up, wasUp bool
	goodAt    time.Duration // Table.running when the peer last acknowledged a recent beat of this server
	goodTime  time.Duration // the peer's Table.running in the beat that arrived at goodAt
	callAt    time.Duration // the Table.running value at which callLeaders is due; zero once it has run

	// A reset clears these fields.
	items    []wire.BeatItem // the sleep and wake notifications that the peer has not acknowledged
	acked    uint64          // the number of items that the peer has acknowledged
	received uint64          // the number of items received from the peer
	bonds    map[raft.GroupID]*bond
}

// bond records that a group's leader and one follower may both be quiet, and rely on beats instead of heartbeats.
type bond struct {
	seat *Seat
	link *link
	item wire.BeatItem // the leader's notification that it has gone quiet

	ended bool
	// goodAt and goodTime are the link's values when the bond ended.
	goodAt, goodTime time.Duration
}

// useLink returns the link to a peer, and counts one more user.
func (t *Table) useLink(p Peer) *link {
	l := t.links[p]
	if l == nil {
		l = &link{peer: p, epoch: t.newEpoch(), bonds: make(map[raft.GroupID]*bond)}
		t.links[p], t.ordered = l, append(t.ordered, l)
	}
	l.users++
	return l
}

func (t *Table) dropLink(l *link) {
	l.users--
	if l.users == 0 {
		t.reset(l)
		delete(t.links, l.peer)
		t.ordered = slices.DeleteFunc(t.ordered, func(other *link) bool { return other == l })
	}
}

// newEpoch returns a number that no link of this server has had, in this run or an earlier one.
func (t *Table) newEpoch() uint64 {
	t.serial++
	return t.config.Run + t.serial
}

// A link's timeout grows by patienceStep for every groupsPerPatience groups on the server, by at most patienceMax. This
// avoids taking a link down after a brief stall, which would wake all its groups. Waking thousands of groups delays the
// next beats, and takes longer than the stall itself.
const (
	groupsPerPatience = 256
	patienceStep      = 50 * time.Millisecond
	patienceMax       = time.Second
)

// ownTimeout returns the link timeout that this server announces in its beats.
func (t *Table) ownTimeout() time.Duration {
	return t.timing.Timeout + min(patienceMax, time.Duration(len(t.seats)/groupsPerPatience)*patienceStep)
}

// timeout returns the longer of both servers' timeouts, because a peer with longer timeouts sends beats less often. It
// also allows for a distant peer, but not for a single late beat.
func (t *Table) timeout(l *link) time.Duration {
	return max(t.ownTimeout(), l.newest.Timeout, min(2*l.roundTrip(), raft.RaisedTimeoutMax))
}

func (l *link) roundTrip() time.Duration { return min(l.roundTrips[0], l.roundTrips[1]) }

func (t *Table) expiry(l *link) time.Duration { return max(l.goodAt+t.timeout(l), l.congestedUntil) }

// takeDown marks a link as down, resets it and gives it a new epoch number. The new number makes the peer reset the link
// too, and invalidates beats that are in flight.
func (t *Table) takeDown(l *link) {
	l.up, l.epoch = false, t.newEpoch()
	t.reset(l)
}

// returnTimeouts is how many election timeouts this server waits for a reconnected peer to wake this server's quiet
// leaders. After that, callLeaders wakes them.
const returnTimeouts = 10

// callLeaders wakes this server's quiet leaders that still have no bond with a reconnected peer. The peer may be unable
// to wake them: it contacts only the members listed in its own log, and those may all have left the group.
func (t *Table) callLeaders(l *link) {
	l.callAt = 0
	for _, s := range t.seats {
		if s.leads && l.bonds[s.group] == nil && slices.Contains(s.links, l) {
			s.called = true
			t.markDue(s)
		}
	}
}

// reset ends all bonds of a link. It does not notify the peer, because the peer resets its side of the link too.
func (t *Table) reset(l *link) {
	for _, b := range l.bonds {
		b.end()
		t.markDue(b.seat)
	}
	l.items, l.acked, l.received = nil, 0, 0
}

func (b *bond) end() {
	b.ended, b.goodAt, b.goodTime = true, b.link.goodAt, b.link.goodTime
	delete(b.link.bonds, b.item.Group)
}

// endAndTell ends a bond on both servers.
func (b *bond) endAndTell() {
	if b != nil && !b.ended {
		b.end()
		b.link.sendWake(&b.item)
	}
}

func (l *link) sendWake(sleep *wire.BeatItem) {
	l.items = append(l.items, wire.BeatItem{Group: sleep.Group, Bond: sleep.Bond})
}

func (t *Table) nextBeat(l *link) wire.Beat {
	b := wire.Beat{
		Run: t.config.Run, Epoch: l.epoch, Time: t.running, Timeout: t.ownTimeout(),
		AckEpoch: l.newest.Epoch, AckTime: l.newest.Time, AckItems: l.received, First: l.acked,
	}
	for i := range min(len(l.items), t.config.ItemsMax) {
		b.Items = wire.AppendBeatItem(b.Items, &l.items[i])
	}
	return b
}

// timeMax is far below the maximum of a duration, so that sums cannot overflow.
const timeMax = time.Duration(1) << 61

// Receive handles a beat. It returns an error if the beat is malformed.
func (t *Table) Receive(now time.Duration, from Peer, b wire.Beat) error {
	items, err := wire.DecodeBeatItems(b.Items)
	if err != nil {
		return err
	}
	if min(b.Time, b.Timeout, b.AckTime) < 0 || max(b.Time, b.Timeout, b.AckTime) > timeMax {
		return errors.New("a beat has an invalid time")
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	l := t.links[from]
	if l == nil || !t.Active() {
		return nil
	}
	// A delayed beat may have an earlier epoch, which would reset the link. Times can be compared only within a process run.
	isOutdated := b.Run == l.newest.Run && b.Time <= l.newest.Time
	if isOutdated {
		return nil
	}
	t.advance(now)
	switch {
	case l.newest.Time == 0:
	case b.Run != l.newest.Run:
		t.takeDown(l)
	case b.Epoch != l.newest.Epoch:
		t.reset(l)
	}
	if b.AckEpoch == l.epoch && b.AckTime > l.newest.AckTime {
		l.roundTrips = [2]time.Duration{l.roundTrips[1], t.running - b.AckTime}
	}
	l.newest, l.newest.Items = b, nil
	if b.AckEpoch != l.epoch || t.running-b.AckTime >= t.timeout(l) {
		return nil
	}
	if !l.up {
		t.reconsiderHopeless()
		l.callAt = t.running + returnTimeouts*t.timing.DiskTimeout
	}
	l.up, l.wasUp, l.goodAt, l.goodTime = true, true, t.running, b.Time
	return t.exchangeItems(l, &b, items)
}

// exchangeItems drops the queued items that a beat acknowledges, and handles the beat's new sleep and wake notifications.
func (t *Table) exchangeItems(l *link, b *wire.Beat, items []wire.BeatItem) error {
	if b.First > l.received || b.AckItems < l.acked || b.AckItems-l.acked > uint64(len(l.items)) {
		t.takeDown(l)
		return errors.New("a beat skips items, or acknowledges items that were not sent")
	}
	if l.items, l.acked = l.items[b.AckItems-l.acked:], b.AckItems; len(l.items) == 0 {
		l.items = nil
	}
	for i := l.received - b.First; i < uint64(len(items)); i++ {
		l.received++
		if item := &items[i]; item.Term == 0 {
			t.receiveWake(l, item)
		} else {
			t.receiveSleep(l, item)
		}
	}
	return nil
}

func (t *Table) receiveWake(l *link, item *wire.BeatItem) {
	if b := l.bonds[item.Group]; b != nil && b.item.Bond == item.Bond {
		b.end()
		b.seat.called = b.seat.leads
		t.markDue(b.seat)
	}
}

func (t *Table) receiveSleep(l *link, item *wire.BeatItem) {
	s := t.seats[item.Group]
	if s == nil || s.leads {
		l.sendWake(item)
		return
	}
	s.endBonds()
	s.offer = &bond{seat: s, link: l, item: *item}
	l.bonds[item.Group] = s.offer
	s.hasOffer.Store(true)
	t.markDue(s)
}
