package raft

import (
	"math"
	"time"
)

// A server whose state machine has its own storage need not keep snapshots (design/storage.md#on-demand). Its snapshot
// pointer is then a sync point: it shows that the state machine has made an index durable, and refers to no snapshot
// file. As leader, such a server takes a snapshot only when a member needs one.

// syncPointChecksum marks a sync point, together with a size of zero. The checksum of an empty stream is zero, so no
// snapshot has this combination.
const syncPointChecksum = math.MaxUint32

// AsSyncPoint returns m as a sync point, which is a snapshot pointer without a file (see IsSyncPoint).
func (m SnapshotMeta) AsSyncPoint() SnapshotMeta {
	m.Size, m.Checksum = 0, syncPointChecksum
	return m
}

// IsSyncPoint reports whether m describes a state that exists only in the state machine's own storage. The log may be
// compacted up to a sync point, but there is no file to read or to offer.
func (m SnapshotMeta) IsSyncPoint() bool { return m.Size == 0 && m.Checksum == syncPointChecksum }

// snapshotNeed is what a leader knows about a member's need for a snapshot.
type snapshotNeed struct {
	// index is the lowest snapshot index that the member is sure to accept, or zero if it has not asked for a snapshot.
	// It is set only with Config.SnapshotsOnDemand.
	index Index
	// snapshot is the snapshot that the member last read from, and offset is the highest offset that it has reached
	// there, or the snapshot's size if the download cannot succeed.
	snapshot   SnapshotMeta
	offset     int64
	advancedAt time.Duration
}

// A member that fetches a snapshot, or the entries after it, counts as stalled after downloadStallTimeouts election timeouts
// without progress, but not before downloadStallMin. A chunk or an append of 1 MiB takes over 8 s at 1 Mbit/s.
const (
	downloadStallTimeouts = 10
	downloadStallMin      = 30 * time.Second
)

func (n *Node) isRecentProgress(at time.Duration) bool {
	return n.clock.now-at <= max(downloadStallMin, downloadStallTimeouts*n.timeoutMax())
}

func (n *Node) isDownloading(p *progress) bool {
	return !p.need.snapshot.IsZero() && n.isRecentProgress(p.need.advancedAt)
}

// SnapshotDemand describes the members for which a leader must take or keep a snapshot.
type SnapshotDemand struct {
	// Behind is true if a member needs entries that are no longer in the log. That member can use any snapshot.
	Behind bool
	// Index is the snapshot index needed by a member that has lost its state, or zero if there is no such member. The
	// member may be unable to use an older snapshot.
	Index Index
	// Downloading is the index of the oldest snapshot whose download is making progress, or zero.
	Downloading Index
}

// SnapshotDemand returns which snapshots the members need from a leader. Index is set only with Config.SnapshotsOnDemand.
// alive is a timeout: members that have not answered within it are ignored, so no snapshot is taken for a server that is down.
func (n *Node) SnapshotDemand(now, alive time.Duration) (d SnapshotDemand) {
	for _, p := range n.leadership.progress {
		needsFile := p.needsSnapshot() && !n.usesStream(p)
		if !needsFile || !p.isAlive(now, alive) {
			continue
		}
		d.Behind, d.Index = d.Behind || p.state == ProgressSnapshot, max(d.Index, p.need.index)
		isOldest := d.Downloading == 0 || p.need.snapshot.Index < d.Downloading
		if n.isDownloading(p) && isOldest {
			d.Downloading = p.need.snapshot.Index
		}
	}
	return d
}

func (p *progress) needsSnapshot() bool { return p.state == ProgressSnapshot || p.need.index != 0 }

// TakingSnapshot tells a leader that its server is writing a snapshot. The leader counts that as progress for members
// that are waiting for the snapshot, so that it does not abort the membership change that adds them.
func (n *Node) TakingSnapshot() {
	for _, p := range n.leadership.progress {
		if p.state == ProgressSnapshot && p.offeredSnapshot.IsSyncPoint() {
			p.advancedAt = n.clock.now
		}
	}
}

// recordSnapshotRequest records whether a heartbeat response asks for a snapshot.
func (n *Node) recordSnapshotRequest(p *progress, m *Message) {
	switch {
	case !n.config.SnapshotsOnDemand:
	case m.Round < p.confirmedRound: // A delayed response must not replace what a later one has reported.
	case m.WitnessNeeds() != 0:
		if m.WitnessNeeds() != p.need.index {
			p.need = snapshotNeed{index: m.WitnessNeeds()}
		}
	case !m.WantSnapshot:
		p.need.index = 0
	case p.need.index == 0:
		// Ask for a snapshot with everything that is committed, in this term or an earlier one, because the member
		// refuses one that is older than its own snapshot pointer.
		p.need = snapshotNeed{index: max(n.commit, n.leadership.noopIndex)}
	}
	if !p.needsSnapshot() || p.stream.offered.Index < p.need.index {
		n.withdrawStream(p)
	}
}

// recordDownload records that a member has read a snapshot up to offset. A download that restarts and fails at the same
// offset makes no progress.
func (n *Node) recordDownload(p *progress, meta SnapshotMeta, offset int64) {
	switch {
	case p == nil:
		return
	case p.stream.offered.Same(meta):
		p.stream.sent = p.stream.sent || offset == meta.Size
	case meta.IsStream(), !p.stream.offered.IsZero(), n.snapshot.IsSyncPoint(): // The offer has been withdrawn.
		return
	}
	if !p.need.snapshot.Same(meta) || offset > p.need.offset {
		p.need.snapshot, p.need.offset, p.need.advancedAt = meta, offset, n.clock.now
	}
}

// recordFailedDownload ends the download of an older snapshot if a rejection reports that its file is gone or damaged,
// so that the latest is offered. It moves the offset to the end, where a late chunk cannot revive the download.
func (n *Node) recordFailedDownload(p *progress, m *Message) {
	isFileUnusable := m.WantSnapshot && m.PrevIndex == p.need.snapshot.Index
	hasNewerSnapshot := n.snapshot.Index > m.PrevIndex
	if isFileUnusable && hasNewerSnapshot {
		p.need.offset = p.need.snapshot.Size
	}
}

// requestedSnapshot returns the snapshot to offer to a member that has lost its state: the one that it is downloading,
// or else the latest. A newer snapshot, perhaps taken for a backup, thus does not restart a download.
func (n *Node) requestedSnapshot(p *progress) SnapshotMeta {
	if !p.stream.offered.IsZero() {
		return p.stream.offered
	}
	if n.isDownloading(p) && p.need.offset < p.need.snapshot.Size {
		return p.need.snapshot
	}
	return n.snapshot
}

// replacesPointer reports whether meta replaces the current snapshot pointer, although both have the same index. In an
// idle group, the pointer can alternate between a snapshot and a sync point (which has no file) without any new entry.
func (n *Node) replacesPointer(meta SnapshotMeta) bool {
	if !n.config.SnapshotsOnDemand || n.election.restoring {
		return false
	}
	return meta.Index == n.snapshot.Index && !meta.Same(n.snapshot)
}

// updateOffers offers the new snapshot to waiting members after the snapshot pointer has changed. If the pointer is now a
// sync point, which has no file, it withdraws all offers, because the server is about to remove its snapshot files.
func (n *Node) updateOffers() {
	for _, p := range n.leadership.progress {
		if !p.stream.offered.IsZero() {
			continue // A stream needs no file.
		}
		if n.snapshot.IsSyncPoint() {
			p.need = snapshotNeed{index: p.need.index}
		}
		if p.state != ProgressSnapshot {
			continue
		}
		// The offer of an older file stays, so that its download can finish. Only these three cases change an offer.
		isWithdrawn := n.snapshot.IsSyncPoint()
		awaitsFile := p.offeredSnapshot.IsSyncPoint()
		isReplaced := p.offeredSnapshot.Index == n.snapshot.Index
		if isWithdrawn || awaitsFile || isReplaced {
			p.snapshotBytesFetched = 0
			n.offerSnapshot(p, n.snapshot)
		}
	}
}

// asksForSnapshot reports whether heartbeat responses must ask for a snapshot. With SnapshotsOnDemand, they stop asking
// once one is installed. Otherwise the leader would keep or even take a snapshot throughout a long restore.
func (n *Node) asksForSnapshot() bool {
	if n.config.SnapshotsOnDemand && n.election.installedIndex != 0 {
		return false
	}
	return n.election.needSnapshot
}

// A server that has lost its state may have the only complete log. It would then refuse its vote to every server that
// could give it a snapshot. So it campaigns as a last resort, replicates its log, and transfers leadership.
const (
	// statelessCampaignTimeouts is the number of election timeouts without a leader after which a server that has lost its
	// state starts an election.
	statelessCampaignTimeouts = 4
	// statelessLeadTimeouts is the number of election timeouts for which a leader that has lost its state waits for its first
	// commit. It then steps down: followers may need a snapshot, which a server that has meanwhile received the log can provide.
	statelessLeadTimeouts = 10
)

// isStateless reports whether the state machine has had no state since the start, and no snapshot is being restored.
func (n *Node) isStateless() bool {
	if !n.config.SnapshotsOnDemand {
		return false
	}
	awaitsState := n.election.restoring && n.asksForSnapshot()
	return awaitsState && !n.Erased() // An erased replica has no state either, but must start no election (erased.go).
}

// mayCampaignStateless reports whether a server without a state has waited long enough for others to be elected.
func (n *Node) mayCampaignStateless() bool {
	if !n.isStateless() || n.election.leaderlessTimeouts < statelessCampaignTimeouts {
		return false
	}
	if n.switchingTo != 0 {
		return false // A stream is about to replace the state and the log.
	}
	// The missing state must be the only obstacle. CandidacyRestoring would hide a hung disk.
	return n.candidacy() == CandidacyRestoring && !n.isStorageHung()
}

// isStatelessLeaderStuck reports whether a leader without a state must step down.
func (n *Node) isStatelessLeaderStuck(now time.Duration) bool {
	return n.isStateless() && !n.ownTermCommitted() && now-n.leadership.electedAt >= statelessLeadTimeouts*n.timeoutMax()
}
