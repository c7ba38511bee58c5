package raft

import "time"

// These are a host's background jobs: applying entries, reading old entries, taking and fetching snapshots, and
// compacting.

// step delivers a message to the Node. Like a real server, it decodes the membership entries first.
func (h *host) step(m Message) {
	m.Memberships = nil
	for _, b := range m.Blocks {
		if b.Kind() == KindMembership {
			m.Memberships = append(m.Memberships, MembershipAt{Index: b.First(), Membership: decodeMembership(entriesOf(b)[0].body)})
		}
	}
	switch m.Type {
	case MessageAppendRequest:
		h.verifiedCommitMax = max(h.verifiedCommitMax, m.Next-1)
	case MessageHeartbeatRequest:
		h.verifiedCommitMax = max(h.verifiedCommitMax, m.PrevIndex)
	case MessageSnapshotOffer:
		h.verifiedCommitMax = max(h.verifiedCommitMax, m.Snapshot.Index)
	}
	h.node.Step(h.c.now, &m)
}

// scheduleApply applies the entries up to commit after a delay.
func (h *host) scheduleApply(commit Index) {
	if commit <= h.appliedTo || h.pendingRestore != nil || h.needSnapshot {
		return
	}
	h.appliedTo = commit
	h.c.schedule(h.c.now+h.c.timing.applyDelay, h.id, h.run, func(h *host) { h.applyThrough(commit) })
}

func (h *host) applyThrough(commit Index) {
	m := &h.machine
	for m.index < commit {
		e, ok := h.log.at(m.index + 1)
		if !ok {
			return // A snapshot was installed meanwhile, and its restore replaces these entries.
		}
		if e.chain != ChainNext(m.chain, e.term, e.kind, e.time, e.body) {
			h.c.fail("server %d applies %d out of order", h.id, m.index+1)
		}
		m.index, m.term, m.time, m.chain = m.index+1, e.term, e.time, e.chain
		if e.kind == KindMembership {
			m.membership, m.membershipIndex = decodeMembership(e.body), m.index
		}
		h.c.history.checkApply(h, m.index, m.chain)
	}
	if m.membershipIndex == 0 && len(m.membership.Voters) == 0 {
		m.membership = h.node.bootstrap.record.Membership
	}
	h.reportApplied()
}

// restoreMachine restores the state machine from the installed snapshot.
func (h *host) restoreMachine() {
	s := *h.pendingRestore
	h.pendingRestore = nil
	if s.Index > h.machine.index || h.needSnapshot {
		h.machine = machine{s.Index, s.Term, s.Time, s.Chain, s.Membership, s.MembershipIndex}
		h.c.history.checkApply(h, s.Index, s.Chain)
	}
	if h.needSnapshot {
		h.needSnapshot = false
		h.node.NeedSnapshot(h.c.now, false)
	}
	h.appliedTo = h.machine.index
	h.reportApplied()
}

// runFill reads a few old entries from disk for a follower.
func (h *host) runFill(f Fill) {
	c, d := h.c, &h.disk.log
	result, next, bytes := FillRead, f.First, 0
	var blocks []Block
	switch {
	case c.chance(c.timing.fillFailureRate) || f.First >= d.next():
		result = FillDropped
	case f.First < d.first:
		result = FillCompacted
	default:
		next = min(f.Next, d.next(), f.First+Index(1+c.rng.IntN(20)))
		blocks = d.blocks(f.First, next)
		for _, b := range blocks {
			bytes += b.Size()
		}
	}
	m, send := h.node.Filled(c.now, f.To, f.ToStore, f.Seq, result, next, bytes)
	if c.transcript != nil {
		c.logf("%d: fill for %d [%d,%d) %s, send %v", h.id, f.To, f.First, next, [...]string{"", "read", "dropped", "compacted"}[result], send)
	}
	if !send {
		return
	}
	if own, ok := h.log.chainAfter(next - 1); ok && own != blocks[len(blocks)-1].ChainAfter() {
		c.fail("server %d: what it reads back is not its log", h.id)
	}
	m.Blocks = blocks
	c.transmit(h, m)
}

// takeSnapshot returns a snapshot of the state machine if all applied entries are saved. The snapshot is durable
// immediately.
func (h *host) takeSnapshot() (SnapshotMeta, bool) {
	m := h.machine
	if h.node == nil || h.pendingRestore != nil || m.index == 0 || m.index <= h.node.snapshot.Index || m.index >= h.node.saves.durableEnd {
		return SnapshotMeta{}, false
	}
	return SnapshotMeta{
		Group: DefaultGroup, Index: m.index, Term: m.term, Time: m.time, Chain: m.chain, Membership: m.membership,
		MembershipIndex: m.membershipIndex, Size: int64(m.index), Checksum: uint32(m.chain),
	}, true
}

// reportSnapshot tells the Node that a snapshot was taken.
func (h *host) reportSnapshot(meta SnapshotMeta) { h.node.Snapshotted(h.c.now, meta) }

// fetchSnapshot downloads a snapshot from the server that offered it. A failed download is not retried.
func (h *host) fetchSnapshot(i Install) {
	c := h.c
	c.schedule(c.now+4*c.randomDuration(c.timing.networkDelay)+time.Millisecond, h.id, h.run, func(h *host) {
		from := c.host(i.From)
		cut := c.net.cutLinks[[2]ServerID{i.From, h.id}] || c.net.cutLinks[[2]ServerID{h.id, i.From}]
		if from.node == nil || cut || c.chance(c.timing.lossRate) || !from.disk.snapshot.Same(i.Snapshot) && !from.disk.previousSnapshot.Same(i.Snapshot) {
			c.logf("%d: fetch of snapshot %d failed", h.id, i.Snapshot.Index)
			h.node.InstallFailed(c.now, i.Snapshot, false)
			return
		}
		h.verifiedCommitMax = max(h.verifiedCommitMax, i.Snapshot.Index)
		wanted := h.node.Installed(c.now, i.Snapshot)
		c.logf("%d: fetched snapshot %d, wanted %v", h.id, i.Snapshot.Index, wanted)
	})
}

// compact removes the entries that the older of the two retained snapshots covers.
func (h *host) compact() { h.compactTo(h.disk.previousSnapshot.Index) }

func (h *host) compactTo(through Index) {
	if through <= h.compactedTo {
		return
	}
	h.compactedTo = through
	h.log.compact(through)
	if !h.c.chance(h.c.timing.compactionLossRate) {
		h.disk.log.compact(through)
	}
	h.node.Compacted(h.c.now, through)
}
