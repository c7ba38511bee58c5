package raft

import "time"

// A stream is a snapshot that the leader's state machine writes while the member's restores it
// (design/storage.md#streams). It is offered and fetched like a file, but belongs to one member, and no snapshot
// pointer ever names it.

// streamSize marks a stream, whose size is unknown until its end.
const streamSize = 1 << 62

// AsStream returns m as the description of a stream. id takes the place of the checksum, and must distinguish the streams
// of one leader.
func (m SnapshotMeta) AsStream(id uint32) SnapshotMeta {
	m.Size, m.Checksum = streamSize, id
	return m
}

// IsStream reports whether m describes a stream instead of a file. Its Size is then only an upper limit.
func (m SnapshotMeta) IsStream() bool { return m.Size == streamSize }

// memberStream is what a leader knows about streams to one member.
type memberStream struct {
	accepted bool         // accepted is true if the member's latest response had Message.AcceptsStreams.
	offered  SnapshotMeta // offered is the stream on offer, or zero.
	sent     bool         // sent is true once the member has fetched the end of that stream.
}

// AcceptStreams sets whether this server's responses ask the leader for a stream instead of a snapshot file.
func (n *Node) AcceptStreams(accept bool) { n.acceptsStreams = accept }

// StreamDemand describes a member that needs a snapshot, and accepts a stream.
type StreamDemand struct {
	Member  Member
	Index   Index        // Index is the lowest entry that the stream must cover.
	Offered SnapshotMeta // Offered is the stream on offer, or zero. The Node withdraws one that the member cannot use.
}

// StreamDemands appends the members that wait for a stream from this leader. SnapshotDemand leaves them out. alive is a
// timeout: members that have neither answered within it nor fetched recently are ignored.
func (n *Node) StreamDemands(to []StreamDemand, now, alive time.Duration) []StreamDemand {
	for _, p := range n.leadership.progress {
		if !n.needsStream(p) || p.lostLog {
			continue
		}
		if now-p.respondedAt <= alive || n.isStreaming(p) {
			to = append(to, StreamDemand{Member: p.member, Index: max(p.need.index, n.snapshot.Index), Offered: p.stream.offered})
		}
	}
	return to
}

// usesStream reports whether a member gets no files. The running download of a file is never interrupted.
func (n *Node) usesStream(p *progress) bool {
	if !p.stream.accepted {
		return false
	}
	downloadsFile := !p.need.snapshot.IsStream() && n.isDownloading(p)
	return !downloadsFile
}

// needsStream reports whether a member needs a snapshot, and gets it as a stream.
func (n *Node) needsStream(p *progress) bool { return p.needsSnapshot() && n.usesStream(p) }

func (n *Node) isStreaming(p *progress) bool { return p.need.snapshot.IsStream() && n.isDownloading(p) }

// OfferStream makes a leader offer a stream to a member of StreamDemands. A zero meta withdraws the offer. Report the
// member's progress with Fetched, whose offset is meta.Size once the end has been sent.
func (n *Node) OfferStream(now time.Duration, to Member, meta SnapshotMeta) {
	if !n.beginInput(now) {
		return
	}
	if n.role != RoleLeader {
		return
	}
	p := n.leadership.progressOf(to.ID, to.Store)
	if p == nil {
		return
	}
	n.withdrawStream(p)
	switch {
	case meta.IsZero() || !n.needsStream(p):
		return
	case meta.Index < p.need.index:
		return // The member may refuse a stream that is older than the one it needs.
	case meta.Index+1 < n.terms.first:
		return // The entries after the stream are compacted, so the member would need a second snapshot.
	}
	p.stream.offered, p.snapshotBytesFetched = meta, 0
	if p.state == ProgressSnapshot {
		n.offerSnapshot(p, meta)
	} else {
		n.sendOffer(p, meta)
	}
}

// withdrawStream ends the offer of a stream, if there is one.
func (n *Node) withdrawStream(p *progress) {
	if p.stream.offered.IsZero() {
		return
	}
	p.stream, p.need = memberStream{accepted: p.stream.accepted}, snapshotNeed{index: p.need.index}
	p.snapshotBytesFetched = 0
	if p.state == ProgressSnapshot {
		n.offerSnapshot(p, n.snapshot)
	}
}

// recordStreamResponse records whether a member accepts streams. A member that has the whole stream acknowledges it only
// after its state machine has finished, so until then each response counts as progress.
func (n *Node) recordStreamResponse(now time.Duration, p *progress, m *Message) {
	if m.Round >= p.confirmedRound {
		p.stream.accepted = m.AcceptsStreams()
	}
	if !p.stream.accepted {
		n.withdrawStream(p)
	}
	if p.stream.sent {
		p.advancedAt, p.need.advancedAt = now, now
	}
}

// BeginInstall reports whether the state machine may switch to a stream that has arrived completely. If it may, the Node
// accepts no entry and no offer, and starts no election, until one of two calls: Installed with meta as a sync point,
// once the new state is durable, or InstallFailed, if the state is unchanged. It still votes with its old log, which is
// safe because the stream contains only committed entries.
func (n *Node) BeginInstall(now time.Duration, meta SnapshotMeta) bool {
	if !n.beginInput(now) {
		return false
	}
	if !n.bootstrapped || n.role == RoleLeader {
		return false
	}
	isAlreadySwitching := n.switchingTo != 0
	if isAlreadySwitching || !n.canInstall(meta) {
		return false
	}
	n.switchingTo = meta.Index
	if n.role != RoleFollower {
		n.stepDown(now, "it installs a snapshot")
	}
	return true
}
