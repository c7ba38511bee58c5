package raft

import "time"

// Full disks. Servers that keep the same data fill up together. So each keeps a reserve, and says in its answers to
// heartbeats when it has nothing beyond that (Message.Full). A leader then takes no new commands once no majority has
// room; what is in its log already is sent to everybody and taken by everybody, because an election, a change of the
// membership and a read after an election all need an entry that commits.

// SetFull tells the Node whether this server's disk is full, apart from reserved space. It takes effect next turn.
func (n *Node) SetFull(now time.Duration, full bool) {
	if n.input(now) {
		n.full = full
	}
}

// ReadOnly reports whether this server is leader and fewer than a majority of the voters have disk space (see SetFull).
// The server then proposes no new commands. Everything else continues: keeping sessions open, clock entries, elections,
// membership changes and reads.
func (n *Node) ReadOnly() bool {
	return n.role == RoleLeader && n.someFull() && !n.quorum().reached(n.hasRoom)
}

func (n *Node) someFull() bool {
	if n.full {
		return true
	}
	for _, p := range n.lead.progress {
		if p.noRoom {
			return true
		}
	}
	return false
}

// hasRoom reports whether a voter can take more. One that does not answer, or is far behind, takes nothing that is new,
// so it makes no majority with room; but at the beginning of a leadership nobody had the time to answer.
func (n *Node) hasRoom(m Member) bool {
	if n.isMe(m) {
		return !n.full
	}
	if n.takes(m) {
		return true
	}
	p := n.lead.of(m.ID, m.Store)
	return p != nil && !p.noRoom && !p.lost && n.clock.now-n.lead.electedAt < n.config.ElectionTimeoutMax
}

// takes reports whether a voter has room and makes durable what it is sent, so that entries are committed with it: it
// holds what was committed an election timeout ago, and no append has waited that long for its disk.
func (n *Node) takes(m Member) bool {
	if n.isMe(m) {
		return !n.full && !n.storageHung()
	}
	p := n.lead.of(m.ID, m.Store)
	return p != nil && !p.noRoom && n.hears(m) && p.match >= n.lead.marks.old &&
		(len(p.inflight) == 0 || n.clock.now-p.movedAt < n.config.ElectionTimeoutMax)
}

// spares reports whether a follower without room gets no new entries for now: those that have room commit without it,
// and its reserve would only be used up. As soon as they do not suffice any more it gets everything.
func (n *Node) spares(p *progress) bool {
	return p.noRoom && n.quorum().reached(n.takes)
}

// roomiest returns the voter that a leader without room hands over to: one that says of itself that it has room, is
// level, and has the highest priority of those. A server of protocol 1 says nothing, and its disk may be as full.
func (n *Node) roomiest() *progress {
	var best *progress
	for _, p := range n.lead.progress {
		says := p.applied > 0
		if says && !p.noRoom && n.ready(p) && n.maySucceed(p) && n.reaches(p) && p.state == ProgressStream && p.match >= n.commit && n.ready(p) &&
			(best == nil || p.priority > best.priority) {
			best = p
		}
	}
	return best
}

// preferRoom hands over to a server with room where this one has none. It does so before anything is refused: a
// leader writes everything first.
func (n *Node) preferRoom() {
	now := n.clock.now
	if !n.full || now < n.lead.roomAt || n.membership().Changing() || !n.ownTermCommitted() {
		return
	}
	if p := n.roomiest(); p != nil {
		n.lead.roomAt = now + priorityPatience*n.config.ElectionTimeoutMax // if it is in vain
		n.beginTransfer(transfer{to: peer{p.member.ID, p.member.Store}, chosen: true, reason: "its disk is full"})
	}
}
