package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Turn runs one iteration of the replica's event loop: it processes the inputs and returns the work to perform.
func (r *replica) Turn(now time.Duration, in *inputs) *work {
	if r.started {
		r.work.reset()
	}
	r.started, r.now, r.anchors.wall = true, now, in.wall
	r.beginQuietTurn(now, in)
	r.reportApplyProgress(now)
	for i := range in.Messages {
		r.stepMessage(now, &in.Messages[i])
	}
	r.finishJobs(now, in.Finished)
	if in.stopErr != nil {
		r.fail(in.stopErr)
	}
	if r.stopErr != nil {
		r.refuseInputs(in)
		return r.finishStoppedTurn()
	}
	r.applyCommitNotice(now)
	r.updateIdentity(now)
	r.updateRollback(now)
	r.updateSpace(now, in.space)
	r.offerWrittenSnapshot(now)
	r.reportPeerUpdates(now, in)
	r.pace(now, in)
	if now >= r.node.Deadline() {
		r.node.Tick(now)
	}
	r.runStepDowns(now)
	r.retryDeferredTransfers(now)
	r.planUpgrade(now)
	r.takeProposals(now, in)
	r.appendDueRules(now)
	r.reclaimLog(now)
	in.queriesHandled = true
	r.handleReads(now, in.queries)
	r.startAdminRequests(now, in)
	r.queueSnapshotCalls(in)
	r.node.CacheFrom(r.cacheStart())
	actions := r.node.Actions()
	r.recordAbortDetail(actions.GaveUp)
	r.performActions(actions)
	r.takeActionBuffer()
	if r.stopErr != nil {
		return r.finishStoppedTurn()
	}
	return r.finishTurn(now, in)
}

// finishTurn does the work that follows the Node's actions.
func (r *replica) finishTurn(now time.Duration, in *inputs) *work {
	r.reportHang(now)
	r.finishShutdownTransfers()
	r.updateChecks(now)
	r.dispatchCommitted()
	r.reportApplyProgress(now)
	r.expireReads(now)
	r.updateWaiters(now)
	r.exchangeCommitNotices(now)
	r.reportReadOnly()
	r.sendLastBackup(now)
	r.clearOversized()
	r.startSnapshot(now)
	r.reportLogSize()
	r.tail.Evict()
	r.tail.DropUnneeded(min(r.nextToApply, r.node.KeepFrom(now, r.group.ElectionTimeoutMax)))
	if r.stopErr != nil {
		return r.finishStoppedTurn()
	}
	r.updateRecords(now)
	r.reportFeedProblem()
	r.endQuietTurn(now, in)
	r.stampSends()
	r.work.Deadline = r.Deadline()
	if r.needsImmediateTurn() {
		r.work.Deadline = now
	}
	if r.quiet.bonded {
		r.releaseIdleMemory()
	}
	return &r.work
}

// reportPeerUpdates passes unreachable peers and the progress of their snapshot fetches to the Node.
func (r *replica) reportPeerUpdates(now time.Duration, in *inputs) {
	for _, peer := range in.Unreachable {
		r.node.Unreachable(now, peer.ID, peer.Store)
	}
	for i := range in.Fetched {
		f := &in.Fetched[i]
		r.node.Fetched(now, f.By.ID, f.By.Store, f.Snapshot, f.Offset)
		r.anchors.wanted = true
	}
}

// needsImmediateTurn reports whether parked proposals or step-downs are waiting only for the next turn.
func (r *replica) needsImmediateTurn() bool {
	return r.resumeParked && len(r.parked) > 0 || len(r.admin.stepDowns) > 0
}

// stepMessage passes a message to the Node. The Node never sees the contents of entries, so stepMessage first decodes
// membership entries and checks the chain hashes of the received blocks against the tail.
func (r *replica) stepMessage(now time.Duration, m *raft.Message) {
	if r.stopErr != nil || !r.admitMessage(now, m) {
		return
	}
	if m.Type == raft.MessageNotice {
		r.handleNotice(m)
		return
	}
	if !r.exchangeReports(now, m) || r.noteMessageForChecks(now, m) {
		return
	}
	if m.Type == raft.MessageAppendRequest && len(m.Blocks) > 0 {
		if err := r.checkAppend(m); err != nil {
			r.emitEvent(Event{Kind: EventDropped, Server: m.From, Err: err})
			return
		}
	}
	if m.WantSnapshot && (m.Type != raft.MessageAppendResponse && !r.snapshotsOnDemand() || m.PrevIndex >= r.snapshot.newestIndex) {
		r.requestSnapshotForFollower(now)
	}
	if m.Type == raft.MessageHeartbeatRequest {
		r.noteHeartbeat(now, m)
	}
	r.node.Step(now, m)
}

func (r *replica) checkAppend(m *raft.Message) error {
	first := m.Blocks[0]
	chain, term, ok := r.tail.ChainBefore(first.First())
	// If the terms differ, the logs diverge before these blocks, and the Node rejects the request by itself.
	if ok && term == m.PrevTerm && chain != first.Chain() {
		return fmt.Errorf("entries starting at index %d do not follow entry %d of this log, although index and term match: chain hash %016x, want %016x",
			first.First(), m.PrevIndex, first.Chain(), chain)
	}
	m.Memberships = nil
	for i, b := range m.Blocks {
		if i+1 < len(m.Blocks) && b.ChainAfter() != m.Blocks[i+1].Chain() {
			return fmt.Errorf("inconsistent append message: entries starting at index %d do not follow the preceding entries (chain hash mismatch)", m.Blocks[i+1].First())
		}
		if b.Kind() != raft.KindMembership {
			continue
		}
		for body := range b.Entries() {
			decoded, err := wire.DecodeMembership(body)
			if err != nil {
				return err
			}
			m.Memberships = append(m.Memberships, raft.MembershipAt{Index: b.First(), Membership: decoded})
		}
	}
	return nil
}
