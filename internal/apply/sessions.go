package apply

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// sessionTable makes a command take effect only once, however often a client retries it (dissertation 6.3). The table
// is replicated state, so its behavior must depend only on the entries so far and on the group's limits.
type sessionTable struct {
	limits raft.GroupLimits
	byID   map[uint64]*session
	// declaredResultBytesMax is the bound that a statemachine.BoundedResults declares, or math.MaxUint32.
	declaredResultBytesMax uint32
	// oldest and newest are the ends of a list that is ordered by last use. The oldest session is the next to expire,
	// and the first to be evicted for a new one.
	oldest, newest *session
	// changes collects the records for a durable machine. It is nil for other machines.
	changes *recordChanges
	tokens  sessionTokens
	// finalized reports whether the group is finalized. If so, new results are stored with their log index.
	finalized bool
	// ignoresSizes reports whether a session executes commands although its cache is full, as it does from level 4.
	ignoresSizes bool
	full         fullCaches
}

// session is the state of one client. It caches results in order of sequence number, starting at Floor, the client's
// lowest pending sequence number.
type session struct {
	wire.Session
	results queue[wire.Result]
	bytes   int // the total size of the cached results
	// pendingSequences lists the session's commands in the pending batch whose results will be cached, in ascending
	// order.
	pendingSequences queue[uint64]
	ended            bool // the session has been removed from the table
	isListedAsFull   bool // sessionTable.full has the session
	prev, next       *session
}

func newSessionTable(limits raft.GroupLimits) *sessionTable {
	return &sessionTable{limits: limits, byID: make(map[uint64]*session), declaredResultBytesMax: math.MaxUint32}
}

// find returns an open session, or nil. It tries the most recently used session first, because consecutive commands
// mostly share a session.
func (t *sessionTable) find(id uint64) *session {
	if t.newest != nil && t.newest.ID == id {
		return t.newest
	}
	return t.byID[id]
}

// admit decides whether a command in a session is executed. If both the result and the error are nil, the caller must
// execute the command and then call storeResult. A result is the cached outcome of an earlier attempt. An error means
// that no replica executes this entry. Clients rely on the order of the checks (design/clients.md#full-caches).
func (t *sessionTable) admit(c wire.Command, index raft.Index, time int64) (*session, *wire.Result, error) {
	s := t.find(c.Session)
	if s == nil {
		return nil, nil, fmt.Errorf("%w: session %d", wire.ErrSessionExpired, c.Session)
	}
	t.raiseFloor(s, c.Floor)
	t.markUsed(s, index, time) // Must follow raiseFloor, because it writes the new Floor to the durable record.
	if c.Sequence < s.Floor {
		return nil, nil, fmt.Errorf("%w: sequence %d of session %d is below its floor (lowest pending sequence number) of %d", wire.ErrSequence, c.Sequence, c.Session, s.Floor)
	}
	if c.Sequence-s.Floor >= uint64(t.limits.SessionResultsMax) {
		return nil, nil, fmt.Errorf("%w: sequence %d of session %d is %d or more above the session's floor (lowest pending sequence number) of %d: wait for earlier commands to complete",
			wire.ErrSequence, c.Sequence, c.Session, t.limits.SessionResultsMax, s.Floor)
	}
	if k, found := s.findResult(c.Sequence); found {
		return s, &s.results.all[k], nil
	}
	if !t.ignoresSizes && t.isFull(s) {
		return nil, nil, fmt.Errorf("%w: session %d has a full result cache (%d bytes, starting at sequence %d): raise the floor (lowest pending sequence number) to release old results",
			wire.ErrSequence, c.Session, s.bytes, s.Floor)
	}
	k, _ := s.findPending(c.Sequence)
	s.pendingSequences.insert(k, c.Sequence)
	return s, nil, nil
}

// mustFlushBefore reports whether the decision of admit for c depends on results of the pending batch. The batch must
// then be executed first. Batch boundaries differ between servers and versions, so no outcome may depend on them.
// From level 4, only a retry has such a decision, but the limit still bounds a session's results in one batch.
//
// Only pending commands of the same session matter, and only those at or above c.Floor (the client's lowest pending sequence
// number), because lower results are not cached. A client that waits for each result therefore never forces a flush.
func (t *sessionTable) mustFlushBefore(c wire.Command) bool {
	s := t.find(c.Session)
	if s == nil {
		return false
	}
	floor := max(s.Floor, c.Floor)
	k, _ := s.findPending(floor)
	running := s.pendingSequences.all[k:]
	if len(running) == 0 || c.Sequence < floor || c.Sequence-floor >= uint64(t.limits.SessionResultsMax) {
		return false
	}
	if _, again := s.findPending(c.Sequence); again {
		return true
	}
	most := uint64(s.bytes) + uint64(len(running))*uint64(min(t.declaredResultBytesMax, t.limits.ResultBytesMax))
	return most >= uint64(t.limits.SessionResultBytes)
}

// findResult returns the position of a cached result, or the position at which to insert it.
func (s *session) findResult(sequence uint64) (int, bool) {
	all := s.results.all
	if n := len(all); n == 0 || all[n-1].Sequence < sequence {
		return n, false
	}
	k := sort.Search(len(all), func(k int) bool { return all[k].Sequence >= sequence })
	return k, all[k].Sequence == sequence
}

// findPending returns the position of sequence in pendingSequences, or the position at which to insert it.
func (s *session) findPending(sequence uint64) (int, bool) {
	switch all := s.pendingSequences.all; {
	case len(all) == 0 || all[len(all)-1] < sequence:
		return len(all), false
	case sequence <= all[0]:
		return 0, sequence == all[0]
	default:
		return slices.BinarySearch(all, sequence)
	}
}

// storeResult caches the result of an executed command.
func (t *sessionTable) storeResult(s *session, sequence uint64, index raft.Index, result []byte, err error) {
	r := wire.Result{Sequence: sequence, Result: result, LocalIndex: uint64(index)}
	if t.finalized {
		r.Index, r.LocalIndex = r.LocalIndex, 0
	}
	if err != nil {
		r.Code, r.Result = wire.CodeOf(err), nil
	}
	// Do not cache the result if the session has ended, or if a later command of the batch has raised s.Floor above this
	// sequence number.
	if sequence < s.Floor || s.ended {
		return
	}
	if k, is := s.findPending(sequence); is {
		s.pendingSequences.remove(k)
	}
	k, _ := s.findResult(sequence)
	s.results.insert(k, r)
	s.bytes += len(r.Result)
	t.changes.putResult(s.ID, r)
	t.noteCacheSize(s)
}

// cachedOutcome converts a cached result into the outcome that the client receives.
func cachedOutcome(r *wire.Result) ([]byte, error) {
	switch r.Code {
	case 0:
		return r.Result, nil
	case wire.CodeResultTooLarge:
		return nil, wire.ErrResultTooLarge
	case wire.CodeTooLarge:
		return nil, errValueTooLarge
	}
	return nil, &wire.RemoteError{Code: r.Code}
}

func (t *sessionTable) raiseFloor(s *session, floor uint64) {
	if floor <= s.Floor {
		return
	}
	s.Floor = floor
	k := 0
	for all := s.results.all; k < len(all) && all[k].Sequence < floor; k++ {
		s.bytes -= len(all[k].Result)
		t.changes.deleteResult(s.ID, all[k].Sequence)
	}
	s.results.dropFirst(k)
	k, _ = s.findPending(floor)
	s.pendingSequences.dropFirst(k)
	t.noteCacheSize(s)
}

// open creates a session with the random id that the leader has chosen (drawn). If drawn is 0, the id is the entry's
// index. If the table is full, open evicts the least recently used session.
func (t *sessionTable) open(drawn uint64, index raft.Index, time int64) uint64 {
	for len(t.byID) > 0 && len(t.byID) >= int(t.limits.SessionsMax) {
		t.remove(t.oldest)
	}
	id := cmp.Or(drawn, uint64(index))
	for t.byID[id] != nil { // Take the next free id if the random one is in use.
		id++
	}
	if drawn == 0 {
		t.tokens.add(id, time)
	}
	s := &session{Session: wire.Session{ID: id, Floor: 1}}
	t.byID[s.ID] = s
	t.link(s)
	t.markUsed(s, index, time)
	return s.ID
}

// keepAlive restarts the expiry timer of a session.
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

// expire removes every session that has been unused for the expiry time.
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

// nextDue returns the cluster time at which the next session expires.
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
	s.ended = true
	t.noteCacheSize(s)
	t.tokens.remove(s.ID)
	for _, r := range s.results.all {
		t.changes.deleteResult(s.ID, r.Sequence)
	}
	t.changes.deleteSession(s.ID)
}

// SessionImage is a session in the form in which a snapshot stores it.
type SessionImage struct {
	wire.Session
	results []wire.Result
}

// capture copies the table, least recently used session first. The bytes of results are immutable, so the copy shares
// them.
func (t *sessionTable) capture() []SessionImage {
	images := make([]SessionImage, 0, len(t.byID))
	for s := t.oldest; s != nil; s = s.next {
		image := SessionImage{Session: s.Session, results: slices.Clone(s.results.all)}
		image.Results = uint32(len(image.results))
		images = append(images, image)
	}
	return images
}

// restore replaces the table with the given sessions, which may be in any order.
func (t *sessionTable) restore(images []SessionImage) {
	slices.SortFunc(images, func(a, b SessionImage) int { return cmp.Compare(a.UsedIndex, b.UsedIndex) })
	t.byID = make(map[uint64]*session, len(images))
	t.oldest, t.newest = nil, nil
	t.tokens.clear()
	t.full.clear()
	for _, image := range images {
		s := &session{Session: image.Session, results: queue[wire.Result]{all: image.results}}
		slices.SortFunc(s.results.all, func(a, b wire.Result) int { return cmp.Compare(a.Sequence, b.Sequence) })
		for _, r := range s.results.all {
			s.bytes += len(r.Result)
		}
		t.byID[s.ID] = s
		t.link(s)
		t.noteCacheSize(s)
	}
}
