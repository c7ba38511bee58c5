package raft

import "time"

// Snapshotted reports that the server has taken a snapshot itself and that its file is durable. The next save contains
// the pointer to it, unless a newer snapshot was installed meanwhile: the pointer never goes back (hashicorp/raft#248).
// After that save the log may be compacted. With Config.SnapshotsOnDemand, meta may be a sync point.
func (n *Node) Snapshotted(now time.Duration, meta SnapshotMeta) {
	if !n.beginInput(now) {
		return
	}
	if meta.Index <= n.snapshot.Index && !n.replacesPointer(meta) {
		return // The log may already be compacted up to the current pointer, so an older one could leave a gap.
	}
	isExecuted := meta.Index <= n.applied && meta.Index <= n.commit
	isDurable := meta.Index < n.saves.durableEnd
	if !isExecuted || !isDurable || !n.holds(meta) {
		n.failInvariant("a snapshot covers entries that are not applied, not committed or not saved")
		return
	}
	n.snapshot = meta
	n.openSave.Snapshot, n.openSave.Installed = &meta, false
	n.updateOffers()
}

// Compacted reports that the log dropped the entries up to and including the given index.
func (n *Node) Compacted(now time.Duration, through Index) {
	if !n.beginInput(now) {
		return
	}
	if through > n.snapshot.Index {
		n.failInvariant("the log was compacted past its snapshot")
		return
	}
	n.terms.compact(through)
	n.sizes.compact(n.terms.first)
	n.dropOldMemberships()
	for _, p := range n.leadership.progress {
		if p.state == ProgressSnapshot && p.stream.offered.Index < through {
			n.withdrawStream(p)
		}
		// A member can wait long before it begins a download. It would need a second snapshot after this one.
		isOfferOvertaken := p.state == ProgressSnapshot && p.offeredSnapshot.Index < through
		hasBegunDownload := p.need.snapshot.Same(p.offeredSnapshot)
		if isOfferOvertaken && !hasBegunDownload {
			n.offerSnapshot(p, n.snapshot)
		}
	}
}

// dropOldMemberships discards memberships whose entries were compacted, except for the latest of them.
func (n *Node) dropOldMemberships() {
	k := 0
	for k+1 < len(n.memberships) && n.memberships[k+1].Index < n.terms.first {
		k++
	}
	n.memberships = append(n.memberships[:0], n.memberships[k:]...)
}

// SnapshotFirst sets whether a leader offers its snapshot to a member that needs entry 1, although the log still has that
// entry. It has no effect while there is no snapshot. When it is turned off, members that wait for the snapshot get the log.
func (n *Node) SnapshotFirst(on bool) {
	on = on && !n.snapshot.IsZero()
	if n.snapshotFirst && !on && n.terms.first == 1 {
		for _, p := range n.leadership.progress {
			if p.state == ProgressSnapshot && p.match == 0 {
				n.startProbing(p, 1)
			}
		}
	}
	n.snapshotFirst = on
}

// switchToSnapshot offers a snapshot to a member whose next entry is no longer in the log.
func (n *Node) switchToSnapshot(p *progress) {
	if n.snapshot.IsZero() {
		n.failInvariant("the log was compacted, but there is no snapshot")
		return
	}
	n.offerSnapshot(p, n.snapshot)
}

// offerSnapshot tells a member which snapshot to fetch. The leader repeats the same offer until the member has the
// snapshot, even if a newer one exists. Finishing a download is better than starting over.
func (n *Node) offerSnapshot(p *progress, meta SnapshotMeta) {
	if !p.stream.offered.IsZero() {
		meta = p.stream.offered
	}
	if p.state != ProgressSnapshot || !p.offeredSnapshot.Same(meta) {
		// A member that has lost only its state keeps acknowledging entries, so it may be past the stream that it was offered.
		p.enterState(ProgressSnapshot, max(meta.Index, p.match)+1)
		p.offeredSnapshot, p.offeredIndex = meta, meta.Index
		n.trace(Trace{Kind: TraceSnapshotOffered, Server: p.member.ID, Index: meta.Index})
	}
	p.offeredAt = n.clock.now
	n.sendOffer(p, meta)
}

// handleFailedFetch offers a newer snapshot to a member that could not fetch the offered one. If only the connection has
// failed and the log still follows the offered snapshot, the offer stays, so that the member resumes its download.
func (n *Node) handleFailedFetch(p *progress, m *Message) {
	offered := p.offeredSnapshot.Index
	isAboutOffer := m.PrevIndex == offered
	hasNewerSnapshot := n.snapshot.Index > offered
	isFileUnusable := m.WantSnapshot
	isLogCompactedPastOffer := offered+1 < n.terms.first
	isOfferUseless := isFileUnusable || isLogCompactedPastOffer
	if isAboutOffer && hasNewerSnapshot && isOfferUseless {
		n.offerSnapshot(p, n.snapshot)
	}
}

// sendOffer sends the offer of a snapshot, unless the member cannot fetch it or must not get it.
func (n *Node) sendOffer(p *progress, meta SnapshotMeta) {
	switch {
	case n.election.quarantined:
		return // This server's state differs from the majority's, and must not spread.
	case meta.IsSyncPoint():
		return // There is no file to fetch.
	case n.usesStream(p) && !meta.IsStream():
		return // The member waits for a stream instead of a file.
	case p.isRemovedBefore(meta.Index):
		return // A removed member gets nothing from after its removal.
	}
	n.queueMessage(Message{
		Type: MessageSnapshotOffer, To: p.member.ID, ToStore: p.member.Store, Term: n.hardState.Term, Snapshot: meta, Time: n.clock.takeTimestamp(),
		Round: n.leadership.round, Confirmed: n.leadership.confirmedRound, Commit: n.commit,
	}, 0)
}

// Fetched tells a leader that a member has downloaded the offered snapshot up to offset. The leader counts a growing
// offset as progress, so a long download does not abort the change that adds the member.
//
// The offset is a hint, but meta must be a snapshot or a stream of this server. The leader may offer it again, and a
// follower treats every entry that an offer covers as committed.
func (n *Node) Fetched(now time.Duration, peer ServerID, store StoreID, meta SnapshotMeta, offset int64) {
	if !n.beginInput(now) {
		return
	}
	if n.role != RoleLeader {
		return
	}
	p := n.leadership.progressOf(peer, store)
	n.recordDownload(p, meta, offset)
	isOnOffer := p != nil && p.state == ProgressSnapshot && p.offeredSnapshot.Same(meta)
	if isOnOffer && offset > p.snapshotBytesFetched {
		p.snapshotBytesFetched, p.advancedAt = offset, n.clock.now
	}
}

// handleSnapshotOffer asks the server to fetch the offered snapshot. If the log already covers the snapshot, it
// acknowledges the entries immediately instead (RATIS-2084).
func (n *Node) handleSnapshotOffer(now time.Duration, m *Message) {
	if !n.acceptLeaderMessage(now, m) {
		return
	}
	if n.switchingTo != 0 {
		return // A stream is being installed (BeginInstall).
	}
	meta := m.Snapshot
	isInLog := n.holds(meta)
	// The pointer never goes back, and a second restore of an installed snapshot would roll the state machine back.
	isNew := meta.Index >= n.snapshot.Index && meta.Index > n.election.installedIndex
	// Installing a snapshot that is not in the log drops the whole log, so that snapshot must cover all committed entries.
	keepsCommitted := isInLog || meta.Index > n.commit
	restoresState := n.election.needSnapshot && isNew && keepsCommitted
	switch {
	case restoresState, n.wantsSnapshot(meta):
		// A server that cannot restore its state machine needs the snapshot even if its log covers it. So does a witness
		// that wants to compact its log.
	case meta.Index <= n.commit:
		n.queueAck(m, n.commit)
		return
	case isInLog:
		n.commitTo(meta.Index) // A snapshot covers only committed entries.
		n.queueAck(m, meta.Index)
		return
	}
	if n.install.From == m.From && n.install.Snapshot.Same(meta) {
		return // The leader repeats its offer during the download.
	}
	fetchesFromSender := n.install.From == m.From && n.install.FromStore == m.FromStore
	if fetchesFromSender && meta.Index < n.install.Snapshot.Index {
		return // A delayed offer must not cancel the download of the sender's newer snapshot.
	}
	if fetchesFromSender && n.wantsSnapshot(n.install.Snapshot) {
		// The leader offers a newer snapshot once it has sent the last chunk. A witness that accepted it would never finish
		// a download under load, and never compact.
		return
	}
	n.install = Install{From: m.From, FromStore: m.FromStore, Snapshot: meta}
	n.pendingActions().Install = n.install
}

// Installed reports that a fetched snapshot is durable as a file. It returns false if the snapshot is no longer needed,
// because the log caught up meanwhile. Otherwise the next save contains the pointer to it, and Actions.Restore is set,
// except on a witness. The answer to the leader waits for that save.
func (n *Node) Installed(now time.Duration, meta SnapshotMeta) bool {
	if !n.beginInput(now) {
		return false
	}
	isSwitching := n.switchingTo != 0
	endsSwitch := isSwitching && n.switchingTo == meta.Index && meta.IsSyncPoint()
	endsFetch := n.install.Snapshot.Same(meta) && !n.hardState.Lost
	if endsSwitch || endsFetch {
		n.install = Install{}
	}
	switch {
	case endsSwitch:
		// BeginInstall has checked this stream, and the state machine has already switched to it.
	case isSwitching:
		return false // No other snapshot may be installed while the state machine switches to a stream.
	case !n.canInstall(meta):
		return false
	}
	n.switchingTo = 0
	holds := n.holds(meta)
	n.snapshot = meta
	n.openSave.Snapshot, n.openSave.Installed = &meta, !holds
	// A log that has the snapshot's last entry stays: its later entries may be acknowledged (dissertation 5.1).
	if !holds {
		n.openSave.Blocks = n.openSave.Blocks[:0]
		n.saves.recordInstall(meta.Index + 1)
		n.terms.reset(meta.Index, meta.Term)
		n.sizes = sizeIndex{next: n.terms.next}
		n.cacheFirst = n.terms.next
		n.clock.observeLastEntry(meta.Term, meta.Time)
		n.memberships = append(n.memberships[:0], MembershipAt{Index: meta.MembershipIndex, Membership: meta.Membership})
		n.reportMembershipChange()
	}
	if n.election.needSnapshot {
		n.election.installedIndex = meta.Index
	}
	n.commit, n.applied = max(n.commit, meta.Index), max(n.applied, meta.Index)
	if !n.config.Witness {
		n.pendingActions().Restore, n.election.restoring = meta, true
	} else if n.wantsSnapshot(meta) {
		n.wantedSnapshot = 0
	}
	n.trace(Trace{Kind: TraceInstalled, Index: meta.Index})
	if n.role == RoleFollower && n.leader != (peer{}) && !n.hardState.Lost {
		n.queueAck(&Message{From: n.leader.id, FromStore: n.leader.store}, meta.Index)
	}
	return true
}

// holds reports whether the log has the last entry of a snapshot.
func (n *Node) holds(meta SnapshotMeta) bool { return n.terms.has(meta.Index, meta.Term) }

// canInstall reports whether a fetched snapshot is still needed, and safe to install.
func (n *Node) canInstall(meta SnapshotMeta) bool {
	isInLog := n.holds(meta)
	switch {
	case n.hardState.Lost:
		return false // A store that has lost entries takes nothing from a leader.
	case meta.Index < n.snapshot.Index:
		return false // The pointer never goes back, because the log may be compacted up to it.
	case meta.Index <= n.commit && !isInLog:
		return false // Installing this snapshot would discard committed entries.
	case n.election.needSnapshot:
		// Restoring the same snapshot twice would roll the state machine back.
		return meta.Index > n.election.installedIndex
	}
	// A state machine that works gets the entries in the log by executing them.
	return !isInLog || n.keepsAsWitness(meta)
}

// InstallFailed reports that a fetch was abandoned. The Node informs the leader, which may then offer a newer snapshot.
// Set spoilt if another attempt is useless, for example because the leader's file is damaged. The leader should then take
// another snapshot.
func (n *Node) InstallFailed(now time.Duration, meta SnapshotMeta, spoilt bool) {
	if !n.beginInput(now) {
		return
	}
	if n.switchingTo == meta.Index {
		n.switchingTo = 0
	}
	if !n.install.Snapshot.Same(meta) {
		return
	}
	from := n.install.From
	n.install = Install{}
	if n.leader.id == from && n.role == RoleFollower {
		n.sendAfterHardState(Message{
			Type: MessageAppendResponse, To: from, ToStore: n.leader.store, Term: n.hardState.Term, Reject: true, PrevIndex: meta.Index,
			LastIndex: n.terms.last(), WantSnapshot: spoilt,
		}, 0)
	}
}

// Offered returns the indexes of the snapshots that members still have to fetch, at most one for each member. alive is a
// timeout: members that have not answered within it are ignored, unless their download is making progress. Keep the files of
// these snapshots, however old they are.
func (n *Node) Offered(now, alive time.Duration) (indexes []Index) {
	for _, p := range n.leadership.progress {
		if p.state == ProgressSnapshot && p.isAlive(now, alive) {
			indexes = append(indexes, p.offeredSnapshot.Index)
			continue
		}
		// A member can also download a snapshot while it receives entries, or while it sends no responses.
		hasOnDemandRequest := p.need.index != 0 // Only a group with SnapshotsOnDemand sets this index.
		hasBytesLeft := p.need.offset < p.need.snapshot.Size
		needsFile := hasOnDemandRequest || hasBytesLeft
		if n.isDownloading(p) && needsFile {
			indexes = append(indexes, p.need.snapshot.Index)
		}
	}
	return indexes
}

// KeepFrom returns the first index of this leader's log that a member still needs. alive is a timeout: members that have
// not answered within it are ignored. A member that receives a snapshot needs the entries after that snapshot. If no
// member needs any, or this server is not the leader, the result is the end of the log.
func (n *Node) KeepFrom(now, alive time.Duration) Index {
	keep := n.terms.next
	for _, p := range n.leadership.progress {
		if !p.responded || p.lostLog {
			continue
		}
		isSilent := now-p.respondedAt > alive
		if isSilent && !n.isStreaming(p) { // A member that fetches a stream is alive too.
			continue
		}
		if p.state == ProgressSnapshot {
			keep = min(keep, p.offeredSnapshot.Index+1)
			continue
		}
		keep = min(keep, p.match+1)
	}
	return keep
}

// CatchingUp reports whether a member is making progress with a snapshot from this leader, or with the committed entries
// after it. Keep the log for such a member (see KeepFrom), or it will need another snapshot.
func (n *Node) CatchingUp() bool {
	for _, p := range n.leadership.progress {
		if p.offeredIndex == 0 {
			continue // This leader has offered the member no snapshot.
		}
		wasSentAllCommitted := p.state == ProgressStream && p.next > n.commit
		// The first entries after the snapshot count until they have arrived, because their connection may not be up yet.
		awaitsFirst := p.match <= p.offeredIndex && p.match < n.commit
		if wasSentAllCommitted && !awaitsFirst {
			continue
		}
		if n.isDownloading(p) || n.isRecentProgress(p.advancedAt) {
			return true
		}
	}
	return false
}
