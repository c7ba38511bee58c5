package links

// Class is a group's place in the queue for slots. Lower values go first.
type Class uint8

// The classes.
const (
	ClassUrgent Class = iota // a caller waits for the group
	ClassRanked              // this server is the group's first choice
	ClassNormal
	// ClassHopeless is for a group whose links reach no quorum. It must still try, because a peer may vote without
	// beats. The class has a few slots of its own, so it neither delays the others nor waits for them.
	ClassHopeless
	classCount
)

// hopelessShare is the ratio of the other classes' slots to those of ClassHopeless.
const hopelessShare = 16

func (c Class) pool() int { return int(c / ClassHopeless) }

// slots limits the groups that campaign, bootstrap or wake at a time.
type slots struct {
	free    [2]int // by pool
	queues  [classCount][]ticket
	tickets uint64
}

// ticket is a queued request for a slot. It is obsolete if number differs from the seat's slotRequest.ticket.
type ticket struct {
	seat   *Seat
	number uint64
}

// slotRequest is a seat's request for a slot. The zero value means that there is no request.
type slotRequest struct {
	ticket  uint64 // zero unless the seat waits
	class   Class
	granted bool
}

// AcquireSlot reports whether the replica has a slot. If not, the replica gets a turn when it has one. Repeating the call
// keeps the place in the queue, unless the class is lower.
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
	for class := range classCount {
		for len(q.queues[class]) > 0 && q.free[class.pool()] > 0 {
			next := q.queues[class][0]
			q.queues[class][0], q.queues[class] = ticket{}, q.queues[class][1:]
			if next.seat.slot.ticket == next.number {
				q.free[class.pool()]--
				next.seat.slot = slotRequest{class: class, granted: true}
				t.markDue(next.seat)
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
