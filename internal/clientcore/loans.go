package clientcore

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// With thousands of blocked callers, the core's locking and bookkeeping cost more than the rest of a proposal. So while
// the server in this process executes the client's proposals, the core lends its sessions to those callers
// (design/clients.md#local-path). A caller takes a sequence number, passes its command to the server, and gives the
// number back after a success.
//
// Any other outcome makes the core recall the loan. The pending proposals then become ordinary calls in flight, as if the
// core had sent them. A loan therefore needs no rules for errors, retries or cancellation.

// loanPause is how long the core stops lending after it had to recall its sessions for queued proposals.
const loanPause = time.Second

// loans holds the sessions that the core has lent. Its methods are safe for concurrent use, unlike those of the core.
type loans struct {
	exist atomic.Bool
	seen  atomic.Uint64 // the highest log index of a successful call, until takeOverSeen collects it

	mu      sync.Mutex // guards all, current, and each loan's floor and next fields
	all     []*Loan
	current int // the index of the loan that take tries first
}

// Loan is one lent session. It covers the sequence numbers from floor up to, but not including, next.
type Loan struct {
	session     *session
	link        *link
	floor, next uint64
	// slots holds the pending calls by sequence number. An element is nil once its call has finished. The goroutine that
	// removes a call from slots decides that call's outcome.
	slots [wire.SequenceWindow]atomic.Pointer[LoanCall]
}

// LoanCall is a proposal that a caller passes directly to the local server, using a lent session.
type LoanCall struct {
	// Body and Tag are as in Core.Start. Handle is where Core.Recall stores the call's Handle.
	Body   []byte
	Tag    any
	Handle *Handle

	loan            *Loan
	sequence, floor uint64
	requestID       uint32
}

// Loan returns the lent session that the call uses. It is nil unless Core.Borrow has succeeded.
func (k *LoanCall) Loan() *Loan { return k.loan }

// RequestID returns the id that Core.Recall has assigned to the call. Its response must carry that id.
func (k *LoanCall) RequestID() uint32 { return k.requestID }

// heldByCore is a placeholder in loan.slots for proposals that were already pending when the session was lent.
var heldByCore = new(LoanCall)

func (o *Loan) slot(sequence uint64) *atomic.Pointer[LoanCall] {
	return &o.slots[sequence%wire.SequenceWindow]
}

// take gives a call a sequence number, and reports whether one was free.
func (s *loans) take(k *LoanCall) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	for range s.all {
		if s.current >= len(s.all) {
			s.current = 0
		}
		o := s.all[s.current]
		for o.floor < o.next && o.slot(o.floor).Load() == nil {
			o.floor++
		}
		if o.next < o.floor+o.session.size {
			k.loan, k.sequence, k.floor = o, o.next, o.floor
			o.slot(o.next).Store(k)
			o.next++
			return true
		}
		s.current++
	}
	return false
}

// finish ends a call that has succeeded at the given index. If it returns false, the loan was recalled, and the response
// must go to the core.
func (s *loans) finish(k *LoanCall, index raft.Index) bool {
	for seen := s.seen.Load(); seen < uint64(index) && !s.seen.CompareAndSwap(seen, uint64(index)); {
		seen = s.seen.Load()
	}
	return k.loan.slot(k.sequence).CompareAndSwap(k, nil)
}

func (s *loans) add(o *Loan) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = append(s.all, o)
	s.exist.Store(true)
}

// remove withdraws a loan, so that take assigns no more sequence numbers from it. Afterwards, o.next no longer changes.
func (s *loans) remove(o *Loan) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.all = slices.DeleteFunc(s.all, func(other *Loan) bool { return other == o })
	s.exist.Store(len(s.all) > 0)
}

// fitsLoan reports whether a command is small enough for a loan. Loans do not count bytes, so each command may use only
// an equal share of OutstandingBytesMax.
func (o *Options) fitsLoan(command []byte) bool {
	return len(command) <= o.OutstandingBytesMax/(sessionsMax*wire.SequenceWindow)
}

// MayBorrow reports whether Borrow is worth trying for a command. It is safe for concurrent use.
func (c *Core) MayBorrow(command []byte) bool {
	return c.loans.exist.Load() && c.options.fitsLoan(command)
}

// Borrow gives k a sequence number of a lent session, and completes p with it. The caller must then pass p to the server
// that path, from MarkLocal, leads to. Borrow returns nil if no number is free. It is safe for concurrent use.
func (c *Core) Borrow(k *LoanCall, p *wire.LocalProposal) (path any) {
	if !c.loans.take(k) {
		return nil
	}
	p.Group, p.Session, p.Sequence, p.Floor = c.options.Group, k.loan.session.id, k.sequence, k.floor
	return k.loan.link.localPath
}

// FinishBorrowed ends a call that has succeeded at the given index. If it returns false, the loan was recalled, and the
// response must go to Received. It is safe for concurrent use.
func (c *Core) FinishBorrowed(k *LoanCall, index raft.Index) bool { return c.loans.finish(k, index) }

// takeOverSeen raises seenIndex to the highest index at which a proposal in a lent session has succeeded.
func (c *Core) takeOverSeen() {
	if c.loans.seen.Load() != 0 {
		c.seenIndex = max(c.seenIndex, raft.Index(c.loans.seen.Swap(0)))
	}
}

// LendSessionOf lends out the session of a blocking proposal that has just started. It does so only if the proposal went
// to the server in this process, and there are no recent failures, queued proposals or retries.
func (c *Core) LendSessionOf(h Handle) {
	k := h.call
	if k.generation != h.generation || k.state != callInFlight || k.window == nil || !k.link.isLocal || !c.options.fitsLoan(k.body) ||
		c.leaderRoute.failures+c.queuedProposals.length+c.resendCount+c.options.ResponseBytesMax > 0 || c.now < c.noLoanBefore {
		return
	}
	s := c.findSession(k.session)
	o := &Loan{session: s, link: k.link, floor: s.floor, next: s.next}
	for sequence := s.floor; sequence < s.next; sequence++ {
		if s.at(sequence) != nil {
			o.slot(sequence).Store(heldByCore)
		}
	}
	s.loan = o
	c.loans.add(o)
}

// recallLoans takes back all lent sessions, and reports whether there were any.
func (c *Core) recallLoans() bool {
	lent := c.loans.exist.Load()
	for i := 0; lent && i < len(c.sessions); i++ {
		c.Recall(c.sessions[i].loan)
	}
	return lent
}

// Recall takes back a lent session, and turns its pending proposals into ordinary in-flight calls. It reports whether any
// caller used the loan. It does nothing if o is nil or was already recalled.
func (c *Core) Recall(o *Loan) (used bool) {
	if o == nil || o.session.loan != o {
		return false
	}
	s := o.session
	c.loans.remove(o)
	s.loan, used = nil, s.next < o.next
	if o.floor > s.next { // skip the finished calls below o.floor; later calls may have reused their slots
		s.floor, s.next = o.floor, o.floor
	}
	for s.next < o.next {
		lent, k := o.slot(s.next).Swap(nil), c.newCall(OpPropose)
		k.session, k.window = s.id, &s.window
		s.add(k)
		if lent == nil {
			k.leaveWindow()
			c.freeCalls.push(k)
			continue
		}
		k.body, k.tag, k.floor = lent.Body, lent.Tag, lent.floor
		c.proposalBytes += len(k.body)
		c.markInFlight(o.link, k)
		lent.requestID, *lent.Handle = k.requestID, Handle{call: k, generation: k.generation}
	}
	return used
}
