package links

// Class is a group's priority in the queue for slots (permits to campaign, bootstrap or wake). Lower values go first.
type Class uint8

// The classes.
const (
	ClassUrgent Class = iota // a caller waits for the group
	ClassRanked              // this server is the group's preferred candidate
	ClassNormal
	// ClassHopeless is for a group that has too few working links for a quorum. The group must still campaign, because a peer that
	// sends no beats may still vote. This class has a few slots of its own, so it neither delays other classes nor waits for them.
	ClassHopeless
	classCount
)

// hopelessShare is the ratio of the other classes' slots to those of ClassHopeless.
const hopelessShare = 16

// urgentRunMax is how many urgent requests in a row may pass the others. Without a limit, groups that have callers and
// cannot elect a leader would keep all slots for ever.
const urgentRunMax = 3

func (c Class) pool() int { return int(c / ClassHopeless) }

// slots limits the groups that campaign, bootstrap or wake at a time.
type slots struct {
	free      [2]int // the number of free slots, indexed by Class.pool
	queues    [classCount][]ticket
	tickets   uint64
	urgentRun int // the urgent requests granted from the queue since the last other one of their pool
}

// ticket is a queued request for a slot. It is obsolete if number differs from the seat's slotRequest.ticket.
type ticket struct {
	seat   *Seat
	number uint64
}

// slotRequest is a seat's request for a slot. The zero value means that there is no request.
type slotRequest struct {
	ticket  uint64 // the number of the queued request; zero if the seat is not waiting
	class   Class
	granted bool
}

// AcquireSlot requests a slot for the replica, and reports whether it was granted. If not, the request is queued, and the replica
// gets a turn once it is granted. A repeated call keeps its place in the queue, unless it passes a more urgent class.
func (s *Seat) AcquireSlot(class Class) bool {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case s.slot.granted, s.slot.ticket != 0 && class >= s.slot.class:
	case t.slots.free[class.pool()] > 0:
		t.slots.free[class.pool()]--
		s.slot = slotRequest{class: class, granted: true}
	default:
		t.slots.enqueue(s, class)
	}
	return s.slot.granted
}

func (q *slots) enqueue(s *Seat, class Class) {
	q.tickets++
	s.slot = slotRequest{ticket: q.tickets, class: class}
	q.queues[class] = append(q.queues[class], ticket{s, q.tickets})
}

// Crowded reports whether more than half of the server's slots are in use.
func (s *Seat) Crowded() bool {
	t := s.table
	t.mu.Lock()
	defer t.mu.Unlock()
	return 2*t.slots.free[ClassNormal.pool()] < t.config.Slots
}

// ReleaseSlot gives up the replica's slot, or its place in the queue.
func (s *Seat) ReleaseSlot() {
	s.table.mu.Lock()
	defer s.table.mu.Unlock()
	s.releaseSlot()
}

func (s *Seat) releaseSlot() {
	was := s.slot
	s.slot = slotRequest{}
	if was.granted {
		s.table.slots.free[was.class.pool()]++
		s.table.grantSlots()
	}
}

func (t *Table) grantSlots() {
	q := &t.slots
	order := [...]Class{ClassUrgent, ClassRanked, ClassNormal, ClassHopeless}
	if q.urgentRun >= urgentRunMax {
		order = [...]Class{ClassRanked, ClassNormal, ClassUrgent, ClassHopeless}
	}
	for _, class := range order {
		for len(q.queues[class]) > 0 && q.free[class.pool()] > 0 {
			next := q.queues[class][0]
			q.queues[class][0], q.queues[class] = ticket{}, q.queues[class][1:]
			if next.seat.slot.ticket == next.number {
				q.free[class.pool()]--
				next.seat.slot = slotRequest{class: class, granted: true}
				t.markDue(next.seat)
				if class == ClassUrgent {
					q.urgentRun++
				} else if class != ClassHopeless {
					q.urgentRun = 0
				}
			}
		}
	}
}

// reconsiderHopeless moves the groups waiting in ClassHopeless to ClassNormal. It runs when a link comes up, because
// those groups may now reach a quorum.
func (t *Table) reconsiderHopeless() {
	waiting := t.slots.queues[ClassHopeless]
	t.slots.queues[ClassHopeless] = nil
	for _, next := range waiting {
		if next.seat.slot.ticket == next.number {
			t.slots.enqueue(next.seat, ClassNormal)
		}
	}
	t.grantSlots()
}
