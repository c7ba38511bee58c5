package replica

import (
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/raft"
)

// Turn runs one iteration of the replica's event loop: it processes the inputs and returns the work to perform.
func (r *Replica) Turn(now time.Duration, in *Inputs) *Work {
	if r.started {
		r.work.reset()
	}
	r.short.noteGap(now - r.now)
	r.started, r.now, r.anchors.wall = true, now, in.wall
	r.quiet.beginTurn(now, in)
	r.gate.beginTurn(now)
	r.execution.reportProgress(now)
	for i := range in.Messages {
		r.stepMessage(now, &in.Messages[i])
	}
	r.finishJobs(now, in.Finished)
	if in.stopErr != nil {
		r.fail(in.stopErr)
	}
	if r.stopErr != nil {
		r.refuseInputs(in, apply.StoppedError(r.stopErr))
		return r.finishStoppedTurn()
	}
	if r.suspension.isActive() {
		return r.suspension.finishTurn(in)
	}
	if r.mayShorten(now, in) {
		r.short.count++
		r.feedReads(now, in)
	} else {
		r.short.count, r.short.fullAt = 0, now+fullTurnGapMax
		r.feedNode(now, in)
	}
	r.node.SnapshotFirst(r.inspection.sendsSnapshotFirst())
	r.node.CacheFrom(r.oversized.cacheStart())
	actions := r.node.Actions()
	commitMoved := actions.Commit != r.commit
	r.changes.recordAbortDetail(actions.GaveUp)
	r.performActions(actions)
	if r.stopErr != nil {
		return r.finishStoppedTurn()
	}
	parts := r.partsOfTurn(commitMoved)
	for _, p := range parts {
		p.turn(now)
	}
	if r.stopErr != nil {
		return r.finishStoppedTurn()
	}
	return r.finishTurn(now, in, parts)
}

// feedNode passes the timers and requests of a full turn to the Node, so that one set of actions covers all of them.
func (r *Replica) feedNode(now time.Duration, in *Inputs) {
	r.gate.stepDownIfBarred(now) // An election from before a pause may have ended in this turn.
	r.commitNotices.passLatest(now)
	r.identity.runTimers(now)
	r.fetcher.retryPostponed(now)
	r.rollbacks.reportFinished()
	r.space.update(now, in.space)
	r.snapshots.offerWritten(now)
	r.reportPeerUpdates(now, in)
	r.quiet.pace(now, in)
	r.upgrades.activateBeforeTimers(now)
	if now >= r.node.Deadline() {
		r.node.Tick(now)
	}
	r.transfers.runStepDowns(now)
	r.transfers.retryDeferred(now)
	r.trials.moveLeadership(now)
	r.upgrades.plan(now)
	r.admission.takeProposals(now, in)
	r.upgrades.appendDueRules(now)
	r.checkLeader.appendEntries(now)
	r.retention.reclaim(now)
	r.quarantine.appendAfterReplacement(now)
	r.gate.recordCommit(now)
	r.feedReads(now, in)
	r.changes.startDeferred(now)
	r.startAdminRequests(now, in)
	r.snapshots.queueCalls(in)
}

func (r *Replica) feedReads(now time.Duration, in *Inputs) {
	in.queriesHandled = true
	r.reads.handle(now, in.queries)
}

// finishTurn completes the work of a turn that has called the given parts.
func (r *Replica) finishTurn(now time.Duration, in *Inputs, parts []part) *Work {
	if len(parts) == len(r.parts) {
		r.tidyUp(now, in)
	}
	r.identity.stampSends()
	due := earliestDeadline(parts)
	r.short.fullAt = min(r.short.fullAt, due) // This keeps the deadlines of the parts that later turns leave out.
	r.work.Deadline = min(r.node.Deadline(), due, r.short.deadline())
	if r.quiet.bonded {
		r.releaseIdleMemory()
	}
	return &r.work
}

// tidyUp publishes the election timeout, trims the tail, and lets the replica go quiet or wake.
func (r *Replica) tidyUp(now time.Duration, in *Inputs) {
	timeout := r.timeoutMax()
	if r.raisedTimeout.Load() != int64(timeout) {
		r.raisedTimeout.Store(int64(timeout))
	}
	r.tail.Evict()
	r.tail.DropUnneeded(min(r.nextToApply, r.node.KeepFrom(now, timeout)))
	r.quiet.endTurn(now, in)
}

// reportPeerUpdates passes unreachable and ended peers, and the progress of snapshot fetches, to the Node.
func (r *Replica) reportPeerUpdates(now time.Duration, in *Inputs) {
	for _, peer := range in.Unreachable {
		r.node.Unreachable(now, peer.ID, peer.Store)
	}
	for _, peer := range in.Gone {
		if r.group.electsEarly() {
			r.node.PeerGone(now, peer.ID, peer.Store)
		}
		r.answers.noteGone(peer)
	}
	for i := range in.Fetched {
		f := &in.Fetched[i]
		r.node.Fetched(now, f.By.ID, f.By.Store, f.Snapshot, f.Offset)
		r.anchors.wanted = true
	}
}

// stepMessage handles a message from a peer, unless that peer has another history or application.
func (r *Replica) stepMessage(now time.Duration, m *raft.Message) {
	if r.stopErr != nil {
		return
	}
	if !r.identity.admitMessage(now, m) {
		return
	}
	// A transfer request starts an election at once. But until this server has read the catalog, it must not lead a shard,
	// which a recovery may have replaced (design/shards.md#absences).
	if r.gate.barred && m.Type == raft.MessageTransferRequest {
		return
	}
	switch {
	case m.Type == raft.MessageNotice:
		r.handleNotice(m)
	case r.suspension.isActive():
		r.suspension.receiveMessage(now, m)
	default:
		r.stepRaftMessage(now, m)
	}
}

// stepRaftMessage passes a message to the Node, if all checks admit it.
func (r *Replica) stepRaftMessage(now time.Duration, m *raft.Message) {
	if !r.contradicted.admitMessage(now, m) || !r.comparison.admitMessage(now, m) {
		return
	}
	r.witness.noteMessage(now, m)
	if !r.upgrades.exchangeReports(now, m) || !r.incoming.admitMessage(now, m) {
		return
	}
	r.outgoing.noteMessage(now, m)
	r.quarantine.noteMessage(now, m)
	r.inspection.noteMessage(m)
	r.snapshots.noteMessage(m)
	r.hang.noteMessage(now, m)
	if r.replacement.noteMessage(now, m) {
		return
	}
	if m.Type == raft.MessageAppendRequest && len(m.Blocks) > 0 && !r.admitAppend(m) {
		return
	}
	if m.WantSnapshot && r.needsNewSnapshot(m) {
		r.snapshots.requestForFollower(now)
	}
	if m.Type == raft.MessageHeartbeatRequest {
		r.waiting.noteHeartbeat(now, m)
	}
	r.node.Step(now, m)
}

// needsNewSnapshot reports whether the existing snapshot may be useless to the follower that has set m.WantSnapshot.
func (r *Replica) needsNewSnapshot(m *raft.Message) bool {
	// A follower that cannot restore its own snapshot asks in its heartbeat responses, and ours may be older than the one
	// that it has lost. With snapshots on demand, raft.Node.SnapshotDemand reports that need instead.
	asksInHeartbeat := m.Type != raft.MessageAppendResponse
	if asksInHeartbeat && !r.snapshots.onDemand() {
		return true
	}
	// A rejection names the snapshot that the follower could not fetch. If a newer one exists, the Node offers that.
	return m.PrevIndex >= r.snapshots.newestIndex
}
