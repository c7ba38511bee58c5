package server

import (
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// proposal is a Proposal that waits in an inbox, with its cost there.
type proposal struct {
	Proposal
	done  Completion
	bytes int64
}

// query is a read that waits in an inbox.
type query struct {
	query       []byte
	consistency Consistency
	// leader asks for the leader's answer: another server refuses.
	leader bool
	// confirm asks for no query, only for the moment from which one is linearizable: a barrier, or a query that its
	// caller will run itself.
	confirm bool
	done    Completion
	taken   uint32 // 1: it has its answer, or is about to have it (replica.abandon)
}

// messageOverhead is what a message without blocks is counted as; the reserve holds 16 MiB of them. What a peer sends
// beyond that, while the loop is not running, is lost as the network might have lost it.
const (
	messageOverhead = 512
	reserveBytesMax = 16 << 20
)

// inbox collects what arrives for one group between turns. The two inputs change places at every drain, so that a turn
// reads one without a lock while the other fills.
type inbox struct {
	mu      sync.Mutex
	in      *inputs
	spare   *inputs
	closed  error // why nothing is taken any more
	reserve int64 // bytes of messages without blocks
	lost    uint64
	own     *bounds // the group's
	all     *bounds // the server's
	space   *sync.Cond
	waiting int // goroutines in space.Wait, guarded by mu

	// holds: proposals wait for a turn that something else brings about (replica.Holds).
	holds bool
	held  int64 // bytes of proposals among in
	// confirming: so do linearizable reads (replica.confirming).
	confirming bool

	follower   bool        // the replica was not the leader after its last turn
	lag        error       // why the replica refuses reads; nil while it serves them
	localReads []localRead // stale reads that may still be queued in the apply lane, oldest first

	now func() time.Duration // the clock of the turns; nil: there is none
}

func newInbox(own, all *bounds) *inbox {
	b := &inbox{in: new(inputs), spare: new(inputs), own: own, all: all}
	b.space = sync.NewCond(&b.mu)
	return b
}

// requestKind selects the limits that apply to a request.
type requestKind uint8

const (
	requestProposal   requestKind = iota
	requestLeaderRead             // a read that only the leader serves
	requestRead                   // a read that any server serves
)

// admit accounts for bytes at the door, or refuses them. The caller holds mu.
func (b *inbox) admit(bytes int64, kind requestKind) error {
	if err := b.door(bytes, kind); err != nil {
		return err
	}
	b.own.inbox.add(bytes)
	b.all.inbox.add(bytes)
	b.in.bytes += bytes
	return nil
}

// door says why bytes more find no room, after counting it at the bound that is full. The caller holds mu.
func (b *inbox) door(bytes int64, kind requestKind) error {
	if b.closed != nil {
		return b.closed
	}
	if kind == requestRead && b.lag != nil {
		return b.lag
	}
	for _, s := range [...]*bounds{b.own, b.all} {
		if b.waiting > 0 || s.inbox.full(bytes) {
			s.inbox.refused.Add(1)
			return ErrBusy
		}
		if b.follower && kind != requestRead {
			// The next turn refuses the request and names the leader. ErrBusy would make the client retry here.
			continue
		}
		if kind == requestProposal && s.uncommitted.full(bytes) {
			s.uncommitted.refused.Add(1)
			return ErrBusy
		}
		if s.behind.Load() || s.unapplied.full(bytes) {
			s.unapplied.refused.Add(1)
			if b.follower && s.behind.Load() {
				return errApplyQueueFull
			}
			return ErrBusy
		}
	}
	return nil
}

// proposalSize is what a proposal counts as.
func proposalSize(command int) int64 { return int64(command) + entryOverhead }

// refuses says why a command of so many bytes would be refused now.
func (b *inbox) refuses(command int) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.door(proposalSize(command), requestProposal)
}

// propose takes a proposal; wake says whether a turn should follow for its sake.
func (b *inbox) propose(p Proposal, done Completion) (wake bool, err error) {
	bytes := proposalSize(len(p.Command))
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.admit(bytes, requestProposal); err != nil {
		return false, err
	}
	if len(b.in.proposals) == 0 && b.now != nil {
		b.in.since = b.now() // once for a turn, not for each
	}
	b.in.proposals = append(b.in.proposals, proposal{Proposal: p, done: done, bytes: bytes})
	b.held += bytes
	return !b.holds || b.held >= holdBytesMax, nil
}

// hold says whether proposals wait from now on, and puts those back in front that the turn left for a later one. wake
// says whether some are there that should not wait.
func (b *inbox) hold(holds bool, in *inputs) (wake bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holds = holds
	done := in.bytes
	if rest := in.proposals[in.proposed:]; len(rest) > 0 {
		var bytes int64
		for i := range rest {
			bytes += rest[i].bytes
		}
		done -= bytes
		b.in.bytes += bytes
		b.held += bytes
		b.in.proposals = slices.Insert(b.in.proposals, 0, rest...)
		b.in.since = in.since
	}
	in.Reset() // what no longer counts must not be held on to until the next turn
	b.own.inbox.add(-done)
	b.all.inbox.add(-done)
	if b.waiting > 0 {
		b.space.Broadcast()
	}
	return len(b.in.proposals) > 0 && (!holds || b.held >= holdBytesMax)
}

// size is what a query counts as, from the door until it is answered.
func (q *query) size() int64 { return int64(len(q.query)) + entryOverhead }

// query takes a read; wake says whether a turn should follow for its sake.
func (b *inbox) query(q query) (wake bool, err error) {
	kind := requestRead
	if q.leader {
		kind = requestLeaderRead
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.admit(q.size(), kind); err != nil {
		return false, err
	}
	b.in.queries = append(b.in.queries, q)
	return !b.confirming || q.consistency.Level != raft.Linearizable, nil
}

// holdQueries sets whether linearizable reads wait for a turn that something else brings about. wake says whether some
// have arrived during this turn and must not wait.
func (b *inbox) holdQueries(confirming bool) (wake bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.confirming = confirming
	return !confirming && len(b.in.queries) > 0
}

// admitLocal accounts for a read that goes to the apply lane without a turn, and is given back by its job.
func (b *inbox) admitLocal(j *queryJob) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	err := b.admit(j.bytes, requestRead)
	if err == nil {
		b.in.bytes -= j.bytes // no turn takes it out
		b.dropStartedReads()
		b.localReads = append(b.localReads, localRead{job: j, query: &j.queries[0]})
	}
	return err
}

// room takes news of the log's room.
func (b *inbox) room(s persistentlog.RoomState) {
	b.mu.Lock()
	b.in.Room(s)
	b.mu.Unlock()
}

func (b *inbox) snapshot(done Completion) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed != nil {
		return b.closed
	}
	b.in.snapshots = append(b.in.snapshots, done)
	return nil
}

// message takes a message of a peer. One that carries blocks waits until there is room, which holds up its lane alone;
// the others have room of their own. It finds room where nothing else waits for the next turn, and nothing is let in before it: reads
// that count until they are answered must not keep a follower's log from growing. It returns false, with the message not taken, where
// it would have to wait and may not.
func (b *inbox) message(m raft.Message, mayWait bool) bool {
	var bytes int64
	for i := range m.Blocks {
		bytes += int64(m.Blocks[i].Size())
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if bytes == 0 {
		if b.closed != nil || b.reserve+messageOverhead > reserveBytesMax {
			b.lost++
			return true
		}
		b.reserve += messageOverhead
		b.in.Messages = append(b.in.Messages, m)
		return true
	}
	for b.closed == nil && b.in.bytes > 0 && (b.own.inbox.full(bytes) || b.all.inbox.full(bytes)) {
		if !mayWait {
			return false
		}
		b.waiting++
		b.space.Wait()
		b.waiting--
	}
	if b.closed != nil {
		return true
	}
	b.own.inbox.add(bytes)
	b.all.inbox.add(bytes)
	b.in.bytes += bytes
	b.in.Messages = append(b.in.Messages, m)
	return true
}

// finished takes a completion. It has room always: each stands for a job that the replica itself has asked for.
func (b *inbox) finished(j job) {
	b.mu.Lock()
	b.in.Finished = append(b.in.Finished, j)
	b.mu.Unlock()
}

func (b *inbox) unreachable(peer raft.Member) {
	b.mu.Lock()
	if n := len(b.in.Unreachable); b.closed == nil && (n == 0 || b.in.Unreachable[n-1] != peer) && n < 1024 {
		b.in.Unreachable = append(b.in.Unreachable, peer)
	}
	b.mu.Unlock()
}

// fetched takes how much a server was given of a snapshot. No turn follows for its sake, and of one server only the last stands.
func (b *inbox) fetched(f fetched) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for k := range b.in.Fetched {
		if b.in.Fetched[k].By == f.By {
			b.in.Fetched[k] = f
			return
		}
	}
	if b.closed == nil && len(b.in.Fetched) < 1024 {
		b.in.Fetched = append(b.in.Fetched, f)
	}
}

// stop lets nothing more in and tells the replica to end.
func (b *inbox) stop(why error) {
	b.mu.Lock()
	b.in.stop = why
	b.shut(apply.StoppedError(why))
	b.mu.Unlock()
}

// shut lets nothing more in; completions still come. The caller holds mu.
func (b *inbox) shut(why error) {
	if b.closed == nil {
		b.closed = why
	}
	b.space.Broadcast()
}

// drain takes everything that has arrived; it goes on counting as queued until hold ends the turn, because part of it may
// come back. The result is good until the next drain. A nil result means that there was nothing.
func (b *inbox) drain() *inputs {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.in.empty() {
		return nil
	}
	in := b.in
	b.spare.Reset()
	b.in, b.spare = b.spare, in
	in.mayWait, in.mayLeave = b.held < holdBytesMax, true
	b.held, b.reserve = 0, 0
	return in
}
