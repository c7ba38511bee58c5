package clientcore

import (
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
)

// The group limits how many proposals one session may have in flight. A client with more proposals opens extra sessions,
// one at a time, and closes them when they are no longer used (design/clients.md#local-path).

const (
	// sessionsMax is the most sessions that a client uses in one group, apart from stalled ones.
	sessionsMax = 16
	// stalledSessionsMax is the most stalled sessions that the client replaces. A leader lets as many new commands wait.
	stalledSessionsMax = 64
	// stallTimeMin keeps responses that only arrive out of order from counting as a stall.
	stallTimeMin = 50 * time.Millisecond
	// extraSessionPause is how long the client waits before opening an extra session, after a session was refused or has
	// expired. Without the pause, it would keep evicting other sessions from the group's full session table.
	extraSessionPause = 10 * time.Second
)

// session is an open session, with its pending proposals.
type session struct {
	window
	id       uint64
	token    uint64 // detects lost history (see wire.Seen); only the oldest session can have a token
	renewing bool   // a keep-alive is in flight
}

func (c *Core) findSession(id uint64) *session {
	for _, s := range c.sessions {
		if s.id == id {
			return s
		}
	}
	return nil
}

func (c *Core) sendForSession(l *link, op Op, session uint64) {
	k := c.newCall(op)
	k.session = session
	c.send(l, k)
}

func (c *Core) sendInSessions(l *link) {
	c.renewSessions(l)
	// Retries go first and keep their sequence numbers, which lets the servers detect duplicates.
	c.forEachResend(func(k *call) {
		if c.maySend(l, len(k.body)) && c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			c.sendProposal(l, k)
		}
	})
	for k := c.queuedProposals.first; k != nil; k = c.queuedProposals.first {
		s, mayAdd := c.sessionWithCapacity()
		expectsSession := mayAdd && c.openSession(l)
		if s == nil && !expectsSession && c.recallLoans() {
			c.noLoanBefore = c.now + loanPause
			continue
		}
		if s == nil {
			return
		}
		if !c.hasCapacityFor(l, k) {
			return
		}
		if c.checkRequestSize(l, k) {
			c.unlinkCall(k)
			k.session, k.window = s.id, &s.window
			s.add(k)
			c.sendProposal(l, k)
		}
	}
}

// sessionWithCapacity returns the oldest session whose window is not full, so that the newer ones become unused first. If
// there is none within the client's limits, it reports whether those allow a further session.
func (c *Core) sessionWithCapacity() (_ *session, mayAdd bool) {
	var used, capacity uint64
	for _, s := range c.sessions {
		switch {
		case !s.isFull() && s.loan == nil:
			return s, false
		case s.isStalled(c.now):
			capacity += s.pending
		default:
			used, capacity = used+1, capacity+s.size
		}
		if used == sessionsMax || capacity >= uint64(c.options.OutstandingMax) {
			return nil, false
		}
	}
	return nil, len(c.sessions) < sessionsMax+stalledSessionsMax
}

// forEachResend visits the proposals in state callAwaitingResend. It visits them in arrival order across all sessions, so
// that a change of leader does not reorder pipelined commands. visit may send or complete its call.
func (c *Core) forEachResend(visit func(*call)) {
	if c.resendCount == 0 {
		return
	}
	heads := make([]*call, 0, sessionsMax)
	for _, s := range c.sessions {
		if k := s.nextResend(s.floor); k != nil {
			heads = append(heads, k)
		}
	}
	for len(heads) > 0 {
		first := 0
		for i, k := range heads {
			if k.arrivalNumber < heads[first].arrivalNumber {
				first = i
			}
		}
		k := heads[first]
		if heads[first] = k.window.nextResend(k.sequence + 1); heads[first] == nil {
			heads = slices.Delete(heads, first, first+1)
		}
		visit(k)
	}
}

// openSession requests another session for the queued proposals, unless an extra one must wait. It returns true if the
// request has been sent or will be sent.
func (c *Core) openSession(l *link) bool {
	if len(c.sessions) > 0 && (c.now < c.extraSessionAt || c.resendCount > 0) {
		return false
	}
	if !c.sessionOpening && c.now >= c.sessionAt && c.maySend(l, 0) {
		c.sessionOpening = true
		c.sendInternal(l, opSessionOpen)
	}
	return true
}

func (c *Core) handleSessionOpen(l *link, r *wire.ClientResponse, sent time.Duration) {
	isExtra := len(c.sessions) > 0
	switch {
	case r.Err == nil:
	case wire.ClassOf(r.Err) != wire.ClassUsage && !wire.CodeOf(r.Err).Lasts():
		c.rerouteAfterError(l, r.Err)
		return
	case isExtra: // do not fail the queued proposals: they can use the existing sessions
		c.extraSessionAt = c.now + extraSessionPause
		return
	default:
		c.failQueuedProposals(r.Err)
		return
	}
	opened, err := r.ClientSession()
	if err != nil {
		c.abortLink(l, err)
		return
	}
	l.route.resetFailures()
	l.busyFailoverAt = 0
	// Use no extra session until the group is finalized. Before that, another client can get the same session id after a
	// loss of history, and the history check covers only one session.
	if isExtra && opened.Session < wire.SessionIDMin {
		c.extraSessionAt = c.now + extraSessionPause
		if c.findSession(opened.Session) == nil {
			c.sendForSession(l, opSessionClose, opened.Session)
		}
		return
	}
	s := &session{id: opened.Session, token: opened.Token}
	s.window = window{slots: make([]*call, 4), size: wire.SequenceWindow, floor: 1, next: 1, usedAt: sent}
	if opened.Window > 0 {
		s.size = min(opened.Window, wire.SequenceWindow)
	}
	c.sessions, c.sessionExpiry = append(c.sessions, s), time.Duration(opened.ExpiryNanos)
	c.noRenewalBefore = 0
}

// keepAliveAt returns when renewSessions next has work. With several sessions, it may return a cached time that is
// earlier than necessary.
func (c *Core) keepAliveAt() time.Duration {
	if c.now < c.noRenewalBefore {
		return c.noRenewalBefore
	}
	at, earliestUse := Never, Never
	for _, s := range c.sessions {
		at, earliestUse = min(at, c.renewalTime(s)), min(earliestUse, s.usedAt)
	}
	if len(c.sessions) > 1 && c.shared == nil { // cache a lower bound, because keepAliveAt runs for every call
		c.noRenewalBefore = earliestUse + c.sessionExpiry/3
	}
	return at
}

// renewalTime returns when to renew a session. Cluster time runs no faster than the local clock, apart from drift, so
// renewing after a third of the expiry leaves time for two more attempts.
func (c *Core) renewalTime(s *session) time.Duration {
	if c.sessionExpiry == 0 || s.renewing || c.shared != nil && s.isEmpty() { // an idle client must not keep thousands of groups awake
		return Never
	}
	return s.usedAt + c.sessionExpiry/3
}

// renewSessions sends the keep-alives that are due. It closes an unused session instead, unless that is the only one.
func (c *Core) renewSessions(l *link) {
	if c.now < c.noRenewalBefore {
		return
	}
	for i := len(c.sessions) - 1; i >= 0; i-- {
		switch s := c.sessions[i]; {
		case c.now < c.renewalTime(s) || !c.maySend(l, 0):
		case !c.Recall(s.loan) && s.isEmpty() && len(c.sessions) > 1:
			c.dropSession(s)
			c.sendForSession(l, opSessionClose, s.id)
		default:
			s.renewing = true
			c.sendForSession(l, opSessionKeep, s.id)
		}
	}
}

func (c *Core) handleKeepAlive(l *link, session uint64, sent time.Duration, err error) {
	switch {
	case err == nil:
		l.route.refusals = refusals{}
		if s := c.findSession(session); s != nil {
			s.usedAt = max(s.usedAt, sent)
		}
	case wire.CodeOf(err) == wire.CodeSessionExpired:
		c.handleExpiry(session)
	case wire.ClassOf(err) == wire.ClassUsage:
		c.sessionExpiry = 0 // the server has no keep-alive, so only commands renew the session
	default:
		c.rerouteAfterError(l, err)
	}
}

// handleExpiry handles a server's report that a session has expired or was evicted.
func (c *Core) handleExpiry(session uint64) {
	if s := c.findSession(session); s != nil {
		c.extraSessionAt = c.now + extraSessionPause
		c.Recall(s.loan)
		c.pauseAfterUnusedSession(s)
		c.dropSession(s)
	}
}

// pauseAfterUnusedSession delays the next session if s, like the one before it, has ended before any of its commands.
// Clients that outnumber the group's sessions could otherwise evict each other for ever. The pause is random, and its
// bound doubles from the time for which s has lasted.
func (c *Core) pauseAfterUnusedSession(s *session) {
	if s.floor > 1 {
		c.unusedSessions = 0
		return
	}
	c.unusedSessions++
	if c.unusedSessions > 1 {
		lasted := min(c.now-s.usedAt, extraSessionPause)
		c.sessionAt = c.now + c.jitter(min(lasted<<min(c.unusedSessions-2, 20), extraSessionPause))
	}
}

// dropSession forgets a session. Its in-flight proposals still receive their own responses. Proposals that await a resend
// fail if they may have been executed, and are otherwise queued for another session.
func (c *Core) dropSession(s *session) {
	c.Recall(s.loan)
	c.sessions = slices.DeleteFunc(c.sessions, func(other *session) bool { return other == s })
	for !s.isEmpty() {
		k := s.at(s.floor)
		k.leaveWindow()
		switch {
		case k.state == callInFlight:
			c.proposalsOutsideWindow++
		case k.maybeExecuted:
			c.completeCall(k, nil, WithUnknownOutcome(wire.ErrSessionExpired))
		default:
			c.unlinkCall(k)
			c.requeue(k)
		}
	}
}

// leaveWindow releases the call's sequence number, if it holds one.
func (k *call) leaveWindow() {
	if k.window != nil {
		k.window.remove(k)
		k.window = nil
	}
}

// window holds the pending proposals of one session, indexed by sequence number. It covers the numbers from floor up
// to, but not including, next. The value of next never exceeds floor + size.
type window struct {
	slots       []*call // calls by sequence number; doubles on demand, because a client may have many windows
	size        uint64
	floor, next uint64
	pending     uint64        // the number of calls in slots
	loan        *Loan         // set while the session is lent; the loan then assigns new sequence numbers
	usedAt      time.Duration // when the client sent the latest request that is known to have renewed the session
	// The sequence numbers in [refusedFrom, refusedEnd) will never be executed, as provesRefusal has shown.
	refusedFrom, refusedEnd uint64
}

func (w *window) isEmpty() bool { return w.floor == w.next }

func (w *window) at(sequence uint64) *call { return *w.slot(sequence) }

func (w *window) slot(sequence uint64) **call { return &w.slots[sequence&uint64(len(w.slots)-1)] }

func (w *window) isFull() bool { return w.next >= w.floor+w.size }

// isStalled reports whether the window is full although most of its calls have ended. Its oldest call may be a new command,
// which the leader keeps for up to 30 s (design/upgrades.md#admission).
func (w *window) isStalled(now time.Duration) bool {
	return w.loan == nil && w.isFull() && w.pending <= w.size/2 && now-w.at(w.floor).sentAt >= stallTimeMin
}

// provesRefusal is called when the session has refused k because its cache of results is full. It reports whether this
// proves that no attempt with k's sequence number is ever executed (design/clients.md#full-caches).
//
// No attempt was executed before, or the session would have returned its result. The floor is the client's lowest pending
// sequence number. If no number from k.floor up to k.sequence has a result, then only later commands fill the cache. It
// stays full until the floor has passed k, so a delayed attempt is refused as well.
func (w *window) provesRefusal(k *call) bool {
	switch {
	case k.floor == k.sequence:
		w.refusedFrom = k.sequence
	case k.floor < w.refusedFrom || k.sequence != w.refusedEnd:
		return false
	}
	w.refusedEnd = k.sequence + 1
	return true
}

// nextResend returns the first proposal in state callAwaitingResend whose number is at least from, or nil.
func (w *window) nextResend(from uint64) *call {
	for sequence := from; sequence < w.next; sequence++ {
		if k := w.at(sequence); k != nil && k.state == callAwaitingResend {
			return k
		}
	}
	return nil
}

func (w *window) add(k *call) {
	k.sequence = w.next
	if old := w.slots; w.next-w.floor == uint64(len(old)) {
		w.slots = make([]*call, 2*len(old))
		for s := w.floor; s < w.next; s++ {
			*w.slot(s) = old[s&uint64(len(old)-1)]
		}
	}
	*w.slot(k.sequence) = k
	w.next++
	w.pending++
}

// remove frees the slot of k, and raises the floor to the lowest sequence number that is still pending.
func (w *window) remove(k *call) {
	*w.slot(k.sequence) = nil
	w.pending--
	if w.loan != nil {
		w.loan.slot(k.sequence).Store(nil)
	}
	for w.floor < w.next && w.at(w.floor) == nil {
		w.floor++
	}
}
