package raft

import (
	"errors"
	"time"
)

// The errors of leadership transfers.
var (
	// ErrTransferOpen: another transfer is under way; it ends within ElectionTimeoutMax.
	ErrTransferOpen = errors.New("raft: a leadership transfer is in progress")
	// ErrTransferTarget: the chosen server cannot take over, or no server can.
	ErrTransferTarget = errors.New("raft: the server cannot become leader")
	// ErrTransferTimeout: the successor did not take over within ElectionTimeoutMax. This server is still the leader.
	ErrTransferTimeout = errors.New("raft: the successor did not take over in time")
	// ErrTransferUnknown: this server is no longer the leader, and the new leader is not known. No quorum answered, or
	// this server stepped down.
	ErrTransferUnknown = errors.New("raft: leadership ended, and the new leader is not known")
	// ErrTransferring: the leader is transferring leadership and accepts no proposals. Ask again after
	// Actions.TransferEnded, or when this server is no longer the leader.
	ErrTransferring = errors.New("raft: the leader is transferring leadership")
)

// TransferEnded is the result of a leadership transfer.
type TransferEnded struct {
	To ServerID // the server that was asked last; zero: none was
	// Err is nil if a later term has begun, which counts as success. After ErrTransferTimeout or ErrTransferTarget (no
	// reachable server can take over), this server is still the leader. After ErrTransferUnknown it is not.
	Err error
}

// transfer is a leadership transfer under way (dissertation 3.10). It belongs to a term and ends with it.
type transfer struct {
	to     peer  // who is to take over; the zero value where the best one is looked for anew
	chosen bool  // by the caller: nobody else will do
	asked  bool  // by a caller, who is told of the end
	leaves bool  // at its end this server does not lead on, whoever does
	past   Index // whoever takes over must have executed this; zero: it need not
	reason string

	startedAt time.Duration
	turnAt    time.Duration // when to is given up for another one
	sentAt    time.Duration // when it was last told to campaign
	sent      bool
	tried     []peer
}

// TransferLeadership transfers leadership to a voter. If to is zero, the leader chooses the server with the highest
// priority among those that answered recently and whose logs are as long as its own. Servers with a full disk come
// last.
//
// Nothing is appended until the transfer has ended (Actions.TransferEnded), so that the successor can catch up. A
// transfer to a chosen server continues until its timeout. If to is zero, it ends as soon as no reachable server can
// take over.
//
// If an error is returned, nothing was begun: ErrNotLeader, ErrTransferOpen, ErrTransferTarget or ErrFault.
func (n *Node) TransferLeadership(now time.Duration, to ServerID) error {
	switch {
	case !n.input(now):
		return ErrFault
	case n.role != RoleLeader:
		return ErrNotLeader
	case n.lead.transfer != nil && n.lead.transfer.asked:
		return ErrTransferOpen
	case n.storageHung() && n.best(nil) != nil: // asked for again and again, a transfer in vain would keep a leader that can do nothing
		return because(ErrTransferOpen, "the leader's disk does not respond, so another server takes over")
	}
	t := transfer{asked: true, reason: "requested"}
	if to != 0 {
		p := n.successor(to)
		switch {
		case to == n.config.ID:
			return because(ErrTransferTarget, "server %d is already leader", to)
		case p == nil:
			return because(ErrTransferTarget, "server %d is not a voter", to)
		case !n.hears(p.member):
			return because(ErrTransferTarget, "server %d is unreachable", to)
		}
		t.to, t.chosen = peer{p.member.ID, p.member.Store}, true
	} else if n.best(nil) == nil {
		return because(ErrTransferTarget, "no other voter is reachable")
	}
	if n.lead.transfer != nil { // one that this server began by itself gives way
		t.leaves = n.lead.transfer.leaves
		n.lead.transfer = nil
	}
	n.beginTransfer(t)
	return nil
}

// StepDown ends this server's leadership at once, without a successor. The server starts no election for at least two
// election timeouts, so that others come first. If an error is returned, nothing was done: ErrNotLeader or ErrFault.
func (n *Node) StepDown(now time.Duration) error {
	switch {
	case !n.input(now):
		return ErrFault
	case n.role != RoleLeader:
		return ErrNotLeader
	}
	n.retire("requested")
	return nil
}

// retire gives leadership up to nobody, and lets the others stand first.
func (n *Node) retire(reason string) {
	now := n.clock.now
	n.stepDown(now, reason)
	n.election.at = max(n.election.at, now+2*n.config.ElectionTimeoutMax)
}

// successor returns the progress of a voter that may lead when what is in force has come to its end.
func (n *Node) successor(id ServerID) *progress {
	for _, p := range n.lead.progress {
		if p.member.ID == id && n.maySucceed(p) {
			return p
		}
	}
	return nil
}

func (n *Node) maySucceed(p *progress) bool {
	for _, v := range n.membership().Voters {
		if v.same(p.member) {
			return true
		}
	}
	return false
}

// best returns who should lead next, nil where nobody can: of the voters that are reached and were not tried, the one
// with the highest priority among those that are ready and level, and else the one that is nearest to it.
func (n *Node) best(tried []peer) *progress { return n.bestPast(tried, 0) }

// bestPast is best among those that are known to have executed an entry; zero: it makes no difference.
func (n *Node) bestPast(tried []peer, past Index) *progress {
	var best, all *progress
	for _, p := range n.lead.progress {
		if !n.maySucceed(p) || !n.reaches(p) || p.applied < past {
			continue
		}
		if all == nil || n.better(p, all) {
			all = p
		}
		if !contains(tried, p.member) && (best == nil || n.better(p, best)) {
			best = p
		}
	}
	if best != nil && !n.ready(best) && n.ready(all) {
		return nil // who is ready is asked once more before one that would answer nobody
	}
	return best
}

// reaches reports whether a member is heard of, and has answered what was sent since a connection to it failed last: one that has just
// ended is no successor.
func (n *Node) reaches(p *progress) bool { return n.hears(p.member) && !p.gone }

func (n *Node) better(a, b *progress) bool {
	level := func(p *progress) bool { return p.match >= n.commit }
	switch {
	case n.ready(a) != n.ready(b):
		return n.ready(a)
	case level(a) != level(b):
		return level(a)
	case level(a) && a.noRoom != b.noRoom:
		return b.noRoom
	case !n.ready(a) && a.applied != b.applied:
		return a.applied > b.applied
	case level(a) && a.priority != b.priority:
		return a.priority > b.priority
	}
	return a.match > b.match
}

func contains(list []peer, m Member) bool {
	for _, p := range list {
		if m.is(p.id, p.store) {
			return true
		}
	}
	return false
}

func (n *Node) beginTransfer(t transfer) {
	t.startedAt = n.clock.now
	n.lead.transfer = &t
	// A successor that is told to campaign is voted for although this leader is heard: what a quorum confirmed proves nothing
	// any more about who leads. The message may arrive late, so this is for the rest of the term (dissertation 6.4.1).
	n.lead.noLease = true
	n.trace(Trace{Kind: TraceTransfer, Server: t.to.id, Reason: t.reason})
}

// transferTurn goes on with a transfer. Every message on this path waits for no disk.
func (n *Node) transferTurn() {
	now, t := n.clock.now, n.lead.transfer
	switch {
	case t == nil:
		return
	case now-t.startedAt >= n.config.ElectionTimeoutMax:
		n.endTransfer(ErrTransferTimeout)
		return
	}
	p := n.lead.of(t.to.id, t.to.store)
	switch {
	case t.chosen && p == nil:
		n.endTransfer(ErrTransferTarget)
		return
	case p == nil || !t.chosen && (now >= t.turnAt || !n.reaches(p)):
		if p = n.bestPast(t.tried, t.past); p == nil {
			t.tried = t.tried[:0]
			if p = n.bestPast(nil, t.past); p == nil {
				if t.asked || !t.leaves {
					n.endTransfer(ErrTransferTarget) // as it would not have begun
				}
				return // a server that is to go by itself goes when the time is over: somebody may be reached until then
			}
		}
		t.to, t.sent, t.turnAt = peer{p.member.ID, p.member.Store}, false, now+n.config.ElectionTimeoutMin/2
		t.tried = append(t.tried, t.to)
	}
	if p.match < n.trail.last() || t.sent && now-t.sentAt < n.config.HeartbeatInterval {
		return
	}
	// Callers of entries that are not committed when the term ends never learn their outcome. The wait is short because
	// servers that are too far behind to commit can still elect the successor.
	if n.commit < n.trail.last() && now-t.startedAt < n.config.HeartbeatInterval {
		return
	}
	t.sent, t.sentAt = true, now
	n.sendNow(Message{
		Type: MessageTransferRequest, To: t.to.id, ToStore: t.to.store, Term: n.hard.Term,
		LastIndex: n.trail.last(), LastTerm: n.trail.lastTerm(),
	}, 0)
}

// endTransfer ends a transfer that nobody followed.
func (n *Node) endTransfer(why error) {
	t := n.lead.transfer
	n.lead.transfer = nil
	n.leadsAgain()
	n.lead.priorityAt, n.lead.relieveAt = n.clock.now+n.priorityWait(), n.clock.now+2*n.config.ElectionTimeoutMax
	n.trace(Trace{Kind: TraceTransferEnded, Server: t.to.id, Reason: "the successor did not take over"})
	if t.leaves {
		n.transferEnded(t, ErrTransferUnknown)
		n.retire(t.reason)
		return
	}
	n.transferEnded(t, why)
}

// transferEnded reports the end; the proposals that waited for it are heard again.
func (n *Node) transferEnded(t *transfer, err error) {
	n.actions().TransferEnded = &TransferEnded{To: t.to.id, Err: err}
}

// handing reports whether nothing may be appended, because this leader is about to go.
func (n *Node) handing() bool { return n.lead.transfer != nil || n.leaving() }

// priorityPatience is how many election timeouts a leader lets pass, at its beginning and after a transfer in vain, before it
// hands over to a server with a higher priority: leadership must not go round. Each time that it comes back within twice as long, which
// is what a preferred server that nobody else can reach brings about, the time doubles, up to priorityVainMax times.
const (
	priorityPatience = 5
	priorityVainMax  = 4
)

// preference is what a server remembers over its leaderships of those that it handed over to a higher priority.
type preference struct {
	handed   bool // since it led last
	handedAt time.Duration
	vain     int // how often in a row it was of no use
}

// priorityWait is how long this leader keeps leadership although a higher priority is there.
func (n *Node) priorityWait() time.Duration {
	return priorityPatience * n.config.ElectionTimeoutMax << n.preference.vain
}

// leadsAgain looks, at the beginning of a leadership, what became of the last one that was handed to a higher priority.
func (n *Node) leadsAgain() {
	p := &n.preference
	switch {
	case !p.handed:
	case n.clock.now-p.handedAt < 2*n.priorityWait():
		p.vain = min(p.vain+1, priorityVainMax)
	default:
		p.vain = 0
	}
	p.handed = false
}

// preferOthers begins a transfer that nobody asked for: to a server with a higher priority that is level, or to
// whoever can, when the own disk hangs. Where nobody else votes, or is heard of, it helps nobody that this leader goes.
func (n *Node) preferOthers() {
	now := n.clock.now
	if n.lead.transfer != nil || n.alone() {
		return
	}
	if n.storageHung() && n.best(nil) != nil {
		n.beginTransfer(transfer{leaves: true, reason: "the leader's disk does not respond"})
		return
	}
	if n.preferRoom(); n.lead.transfer != nil {
		return
	}
	if n.relieve(); n.lead.transfer != nil {
		return
	}
	at := n.memberships[len(n.memberships)-1]
	if now < n.lead.priorityAt || at.Membership.Changing() || at.Index > n.commit || !n.ownTermCommitted() {
		return
	}
	best := (*progress)(nil)
	for _, p := range n.lead.progress {
		if p.priority > n.config.Priority && !p.noRoom && n.maySucceed(p) && n.hears(p.member) && p.state == ProgressStream && p.match >= n.commit &&
			n.ready(p) && (best == nil || p.priority > best.priority) {
			best = p
		}
	}
	if best != nil {
		n.preference.handed, n.preference.handedAt = true, now
		n.beginTransfer(transfer{to: peer{best.member.ID, best.member.Store}, chosen: true, reason: "the successor has a higher priority"})
	}
}

// handleTransferRequest campaigns at once, for the leader that asked for it (dissertation 3.10): without asking first,
// and with requests that voters grant although they hear a leader. It dies with its term and with a log that is shorter
// than the leader's was.
func (n *Node) handleTransferRequest(now time.Duration, m *Message) {
	term, ok := n.trail.termAt(m.LastIndex)
	if m.Term != n.hard.Term || m.sender() != n.leader || !n.electable() || !ok || term != m.LastTerm {
		n.trace(Trace{Kind: TraceDropped, Server: m.From, Reason: "a leadership transfer that has ended, or that this server cannot accept"})
		return
	}
	n.campaign(now, true)
}

// storageHung reports whether saves are under way and none has completed for an election timeout.
func (n *Node) storageHung() bool {
	s := &n.saves
	return s.issued > s.done && n.clock.now-s.movedAt >= n.config.ElectionTimeoutMax
}
