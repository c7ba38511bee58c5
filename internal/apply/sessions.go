package apply

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// sessionTable is the table that makes a command take effect once however often it is tried (dissertation 6.3). It is
// replicated state: what it does depends on the entries so far and on the group's limits, and on nothing else. It
// belongs to the apply lane.
type sessionTable struct {
	limits raft.GroupLimits
	byID   map[uint64]*session
	// declaredResultBytesMax is what the state machine says of the length of its results; as good as no limit if it says nothing.
	declaredResultBytesMax uint32
	// oldest and newest are the ends of the list by use: every use goes to the most recent end, so that both the session
	// that expires next and the one that gives way to a new one are at the other.
	oldest, newest *session
	// changes collects what a durable machine has to keep; nil for the others.
	changes *recordChanges
}

// session is one client's. Results are kept from its floor on, sorted by sequence.
type session struct {
	wire.Session
	results []wire.Result
	bytes   int // of results
	// pendingSequences are the commands of the batch under way whose results will be kept and are not known yet, sorted by sequence.
	pendingSequences []uint64
	prev, next       *session
}

func newSessionTable(limits raft.GroupLimits) *sessionTable {
	return &sessionTable{limits: limits, byID: make(map[uint64]*session), declaredResultBytesMax: math.MaxUint32}
}

// admit decides what a command in a session does. With a nil error and a nil result it is to be executed, and settle
// must follow. A result is the answer of an earlier attempt. An error says why the command is not executed, on any
// replica, ever, at this index.
func (t *sessionTable) admit(c wire.Command, index raft.Index, time int64) (*session, *wire.Result, error) {
	s, ok := t.byID[c.Session]
	if !ok {
		return nil, nil, fmt.Errorf("%w: session %d", wire.ErrSessionExpired, c.Session)
	}
	t.raiseFloor(s, c.Floor)
	t.markUsed(s, index, time) // a durable machine keeps the floor of now with it
	if c.Sequence < s.Floor {
		return nil, nil, fmt.Errorf("%w: sequence %d of session %d is below its floor (lowest pending sequence number) of %d", wire.ErrSequence, c.Sequence, c.Session, s.Floor)
	}
	if c.Sequence-s.Floor >= uint64(t.limits.SessionResultsMax) {
		return nil, nil, fmt.Errorf("%w: sequence %d of session %d is %d or more above the session's floor (lowest pending sequence number) of %d: wait for earlier commands to complete",
			wire.ErrSequence, c.Sequence, c.Session, t.limits.SessionResultsMax, s.Floor)
	}
	if k, found := s.findResult(c.Sequence); found {
		return s, &s.results[k], nil
	}
	if s.bytes >= int(t.limits.SessionResultBytes) && len(s.results) > 0 {
		return nil, nil, fmt.Errorf("%w: session %d has a full result cache (%d bytes, starting at sequence %d): raise the floor (lowest pending sequence number) to release old results",
			wire.ErrSequence, c.Session, s.bytes, s.Floor)
	}
	k, _ := slices.BinarySearch(s.pendingSequences, c.Sequence)
	s.pendingSequences = slices.Insert(s.pendingSequences, k, c.Sequence)
	return s, nil, nil
}

// mustFlushBefore reports whether results that are not known yet decide what admit would answer: then the batch has to end
// before it is asked. The borders of batches differ between servers and versions, so nothing may depend on them.
//
// Only commands of the same session count, and of them only those from the floor on that c brings: the results below it
// are not kept. So the commands of clients that wait for each answer never end a batch.
func (t *sessionTable) mustFlushBefore(c wire.Command) bool {
	s, ok := t.byID[c.Session]
	if !ok {
		return false
	}
	floor := max(s.Floor, c.Floor)
	k, _ := slices.BinarySearch(s.pendingSequences, floor)
	running := s.pendingSequences[k:]
	if len(running) == 0 || c.Sequence < floor || c.Sequence-floor >= uint64(t.limits.SessionResultsMax) {
		return false
	}
	if _, again := slices.BinarySearch(running, c.Sequence); again {
		return true
	}
	most := uint64(s.bytes) + uint64(len(running))*uint64(min(t.declaredResultBytesMax, t.limits.ResultBytesMax))
	return most >= uint64(t.limits.SessionResultBytes)
}

// findResult returns where the result of sequence is, or belongs.
func (s *session) findResult(sequence uint64) (int, bool) {
	k := sort.Search(len(s.results), func(k int) bool { return s.results[k].Sequence >= sequence })
	return k, k < len(s.results) && s.results[k].Sequence == sequence
}

// storeResult keeps the result of an executed command.
func (t *sessionTable) storeResult(s *session, sequence uint64, result []byte, err error) {
	r := wire.Result{Sequence: sequence, Result: result}
	if err != nil {
		r.Code, r.Result = wire.CodeOf(err), nil
	}
	// A floor that rose behind this command in the same batch has no use for its result any more.
	if sequence < s.Floor || t.byID[s.ID] != s {
		return
	}
	if k, is := slices.BinarySearch(s.pendingSequences, sequence); is {
		s.pendingSequences = slices.Delete(s.pendingSequences, k, k+1)
	}
	k, _ := s.findResult(sequence)
	s.results = slices.Insert(s.results, k, r)
	s.bytes += len(r.Result)
	t.changes.putResult(s.ID, r)
}

// cachedOutcome turns a kept result into what the client is told.
func cachedOutcome(r *wire.Result) ([]byte, error) {
	switch r.Code {
	case 0:
		return r.Result, nil
	case wire.CodeResultTooLarge:
		return nil, wire.ErrResultTooLarge
	}
	return nil, &wire.RemoteError{Code: r.Code}
}

func (t *sessionTable) raiseFloor(s *session, floor uint64) {
	if floor <= s.Floor {
		return
	}
	s.Floor = floor
	k, _ := s.findResult(floor)
	for _, r := range s.results[:k] {
		s.bytes -= len(r.Result)
		t.changes.deleteResult(s.ID, r.Sequence)
	}
	s.results = slices.Delete(s.results, 0, k)
	k, _ = slices.BinarySearch(s.pendingSequences, floor)
	s.pendingSequences = slices.Delete(s.pendingSequences, 0, k)
}

// open begins a session whose id is the entry's index; the least recently used one gives way if there are too many.
func (t *sessionTable) open(index raft.Index, time int64) uint64 {
	for len(t.byID) > 0 && len(t.byID) >= int(t.limits.SessionsMax) {
		t.remove(t.oldest)
	}
	s := &session{Session: wire.Session{ID: uint64(index), Floor: 1}}
	t.byID[s.ID] = s
	t.link(s)
	t.markUsed(s, index, time)
	return s.ID
}

// keepAlive uses a session.
func (t *sessionTable) keepAlive(id uint64, index raft.Index, time int64) error {
	s, ok := t.byID[id]
	if !ok {
		return fmt.Errorf("%w: session %d", wire.ErrSessionExpired, id)
	}
	t.markUsed(s, index, time)
	return nil
}

func (t *sessionTable) close(id uint64) {
	if s, ok := t.byID[id]; ok {
		t.remove(s)
	}
}

// expire ends every session that was not used for the expiry time.
func (t *sessionTable) expire(time int64) {
	for t.oldest != nil && t.expiryTime(t.oldest) <= time {
		t.remove(t.oldest)
	}
}

func (t *sessionTable) expiryTime(s *session) int64 {
	if s.UsedTime > math.MaxInt64-t.limits.SessionExpiryNanos {
		return math.MaxInt64
	}
	return s.UsedTime + t.limits.SessionExpiryNanos
}

// nextDue is the cluster time at which a session expires next.
func (t *sessionTable) nextDue() (nanos int64, ok bool) {
	if t.oldest == nil {
		return 0, false
	}
	nanos = t.expiryTime(t.oldest)
	return nanos, nanos < math.MaxInt64
}

func (t *sessionTable) markUsed(s *session, index raft.Index, time int64) {
	s.UsedIndex, s.UsedTime = uint64(index), time
	if t.newest != s {
		t.unlink(s)
		t.link(s)
	}
	t.changes.putSession(s.Session)
}

func (t *sessionTable) link(s *session) {
	s.prev, s.next = t.newest, nil
	if t.newest != nil {
		t.newest.next = s
	} else {
		t.oldest = s
	}
	t.newest = s
}

func (t *sessionTable) unlink(s *session) {
	if s.prev != nil {
		s.prev.next = s.next
	} else {
		t.oldest = s.next
	}
	if s.next != nil {
		s.next.prev = s.prev
	} else {
		t.newest = s.prev
	}
	s.prev, s.next = nil, nil
}

func (t *sessionTable) remove(s *session) {
	t.unlink(s)
	delete(t.byID, s.ID)
	for _, r := range s.results {
		t.changes.deleteResult(s.ID, r.Sequence)
	}
	t.changes.deleteSession(s.ID)
}

// SessionImage is a session as a snapshot holds it.
type SessionImage struct {
	wire.Session
	results []wire.Result
}

// capture copies the table, least recently used first. The results' bytes are shared, because nobody changes them.
func (t *sessionTable) capture() []SessionImage {
	images := make([]SessionImage, 0, len(t.byID))
	for s := t.oldest; s != nil; s = s.next {
		image := SessionImage{Session: s.Session, results: slices.Clone(s.results)}
		image.Results = uint32(len(image.results))
		images = append(images, image)
	}
	return images
}

// restore replaces the table by what capture returned, in any order.
func (t *sessionTable) restore(images []SessionImage) {
	slices.SortFunc(images, func(a, b SessionImage) int { return cmp.Compare(a.UsedIndex, b.UsedIndex) })
	t.byID = make(map[uint64]*session, len(images))
	t.oldest, t.newest = nil, nil
	for _, image := range images {
		s := &session{Session: image.Session, results: image.results}
		slices.SortFunc(s.results, func(a, b wire.Result) int { return cmp.Compare(a.Sequence, b.Sequence) })
		for _, r := range s.results {
			s.bytes += len(r.Result)
		}
		t.byID[s.ID] = s
		t.link(s)
	}
}

// LimitsWithDefaults completes the limits that a group has had since its birth, so its figures never change.
func LimitsWithDefaults(l raft.GroupLimits) raft.GroupLimits {
	l.SessionsMax = cmp.Or(l.SessionsMax, 10_000)
	l.SessionResultsMax = cmp.Or(l.SessionResultsMax, 256)
	l.SessionResultBytes = cmp.Or(l.SessionResultBytes, 1<<20)
	l.SessionExpiryNanos = cmp.Or(l.SessionExpiryNanos, int64(time.Hour))
	l.ResultBytesMax = cmp.Or(l.ResultBytesMax, 2<<20)
	return l
}
