package raft

import "time"

// Servers that store the same data tend to run out of disk space together. Each server therefore keeps a reserve, and
// reports in its heartbeat responses when only the reserve is left (Message.Full). If no majority has free space, the
// leader accepts no new commands. It still replicates the entries that are in its log, and followers still store them,
// because elections, membership changes and the first read after an election all need to commit an entry.

// SetFull tells the Node whether this server's disk is full, apart from reserved space. It takes effect next turn.
func (n *Node) SetFull(now time.Duration, full bool) {
	if n.beginInput(now) {
		n.diskFull = full
	}
}

// ReadOnly reports whether this server is leader and fewer than a majority of the voters have disk space (see SetFull).
// The server then proposes no new commands. Everything else continues: keeping sessions open, clock entries, elections,
// membership changes and reads.
func (n *Node) ReadOnly() bool {
	return n.role == RoleLeader && n.anyDiskFull() && !n.quorum().isReached(n.hasFreeSpace)
}

func (n *Node) anyDiskFull() bool {
	if n.diskFull {
		return true
	}
	for _, p := range n.leadership.progress {
		if p.diskFull {
			return true
		}
	}
	return false
}

// hasFreeSpace reports whether a voter counts toward a majority with free space. An unreachable or lagging voter does not
// count, because it stores no new entries. Just after an election, voters are assumed to have space unless they report
// otherwise, because they have had no time to respond.
func (n *Node) hasFreeSpace(m Member) bool {
	if n.isSelf(m) {
		return !n.diskFull
	}
	if n.canStoreEntries(m) {
		return true
	}
	p := n.leadership.progressOf(m.ID, m.Store)
	if p == nil || p.diskFull || p.lostLog {
		return false
	}
	return n.wasJustElected()
}

// canStoreEntries reports whether a voter has free space and keeps up, so that it can help to commit new entries. The
// voter must have everything that was committed an election timeout ago, and no append may have waited that long for
// its disk.
func (n *Node) canStoreEntries(m Member) bool {
	if n.isSelf(m) {
		return !n.diskFull && !n.isStorageHung()
	}
	p := n.leadership.progressOf(m.ID, m.Store)
	if p == nil || p.diskFull || !n.isReachable(m) {
		return false
	}
	if p.match < n.leadership.commitSamples.older {
		return false
	}
	isAppendOverdue := len(p.inflight) > 0 && n.clock.now-p.progressedAt >= n.memberTimeoutMax(p)
	isCongested := n.clock.now < p.congestedUntil // The link explains the delay then, not the disk.
	return !isAppendOverdue || isCongested
}

// withholdsEntries reports whether the leader sends no new entries to a follower with a full disk. While the other voters
// can commit without that follower, the entries would only use up its reserved disk space. Replication resumes as soon as
// the follower is needed for a quorum.
func (n *Node) withholdsEntries(p *progress) bool {
	return p.diskFull && n.quorum().isReached(n.canStoreEntries)
}

// successorWithFreeSpace returns the voter with the highest priority among those that report free space and have caught
// up, or nil. Servers that use protocol 1 are excluded: they do not report their disk state, so their disks may be full
// too.
func (n *Node) successorWithFreeSpace() *progress {
	var best *progress
	for _, p := range n.leadership.progress {
		reportsSpace := p.applied > 0 && !p.diskFull // Protocol 1 reports neither field.
		hasCaughtUp := p.state == ProgressStream && p.match >= n.commit
		if !reportsSpace || !hasCaughtUp {
			continue
		}
		mayLead := n.isReadyToLead(p) && n.isEligibleSuccessor(p) && n.isConnected(p)
		isBetter := best == nil || p.priority > best.priority
		if mayLead && isBetter {
			best = p
		}
	}
	return best
}

// transferIfDiskFull transfers leadership to a server with free space if this server's disk is full. It does not wait
// until commands are refused, because the leader is the first to write every entry.
func (n *Node) transferIfDiskFull() {
	now := n.clock.now
	isDue := n.diskFull && now >= n.leadership.nextDiskFullTransferAt
	if !isDue {
		return
	}
	// A transfer stops all appends, so it would hold up a membership change.
	if n.membership().Changing() || !n.ownTermCommitted() {
		return
	}
	if p := n.successorWithFreeSpace(); p != nil {
		// Delay the next attempt, in case this transfer fails.
		n.leadership.nextDiskFullTransferAt = now + transferDelayTimeouts*n.timeoutMax()
		n.beginTransfer(transfer{target: peer{p.member.ID, p.member.Store}, targetFixed: true, reason: "its disk is full"})
	}
}
