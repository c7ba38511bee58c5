package engine

import (
	"errors"
	"fmt"
	"strings"

	core "github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/transport"
)

// recordEndedVotes records the members that have lost their vote in this turn.
func (r *replica) recordEndedVotes(st *replicaState) {
	if st.membershipIndex == r.seen.membershipIndex {
		return
	}
	for _, m := range r.seen.membership.Members() {
		if r.seen.membership.IsVoter(m.ID, m.Store) && !st.membership.IsVoter(m.ID, m.Store) {
			r.votedUntil[storeRef{m.ID, m.Store}] = st.membershipIndex
		}
	}
}

var checkOffersComparison = &check{154, "each heartbeat offers a comparison of logs, so that no restarted follower omits it", nil}

// mustPostponeStream reports whether an offered stream cannot begin, because its receiver is still restoring after a start.
// The leader offers a newer stream each time that it compacts its log meanwhile.
func (w *world) mustPostponeStream(m *raft.Message) bool {
	h := w.findHost(m.To, m.ToStore)
	return m.Snapshot.IsStream() && h != nil && h.up && h.replicas[m.Group-1].fetches == 0 && h.replicas[m.Group-1].pendingRestores > 0
}

// checkSentMessage checks, at the moment of sending, that the sender has durably saved all the state that a message reports.
func (o *groupOracle) checkSentMessage(r *replica, m *raft.Message) {
	if o.world.volumes != nil {
		o.world.volumes.checkSentMessage(r, m)
		return
	}
	w, hard := o.world, r.log.durable.hard
	o.messages++
	if m.Type == raft.MessagePreVoteRequest {
		r.preVotesSent++
	}
	if w.faultsEnded && m.Type == raft.MessageSnapshotOffer && !w.mustPostponeStream(m) {
		o.offers[snapshotOffer{storeRef{m.To, m.ToStore}, m.Snapshot.Index}] = true
	}
	if hard.Lost {
		o.checkLostLogMessage(r, m)
	}
	if r.host.witness {
		o.checkWitnessMessage(r, m)
	}
	claims := m.Term
	switch m.Type {
	case raft.MessagePreVoteRequest, raft.MessageBootstrapRequest, raft.MessageBootstrapResponse, raft.MessageRefusal:
		claims = 0
	case raft.MessagePreVoteResponse:
		if !m.Reject {
			claims = 0 // A granted pre-vote repeats the term that the candidate proposed.
		}
	}
	if claims > hard.Term {
		w.fail(checkVoteDurable, "server %v group %d sends %s of term %d, but has saved only term %d", r.host, o.group, m.Type, m.Term, hard.Term)
	}
	// A message for a voter may leave after that voter's demotion, even some turns later if its entries must be read first.
	if votes := r.seen.membership.IsVoter(m.To, m.ToStore) || m.Next <= r.votedUntil[storeRef{m.To, m.ToStore}]; !votes &&
		m.Type == raft.MessageAppendRequest && m.Next > max(m.First, m.Commit+1) {
		w.fail(checkLearners, "server %v group %d sends entries up to %d to server %d, a learner, but has committed only %d", r.host, o.group, m.Next-1, m.To, m.Commit)
	}
	me := storeRef{r.host.id, r.host.identity.Store}
	switch {
	case m.Type == raft.MessageTransferRequest:
		o.transferTargets[castVote{voterTerm{term: m.Term}, storeRef{m.To, m.ToStore}}] = true
	case m.Type == raft.MessageHeartbeatRequest && !m.ComparesLogs():
		w.fail(checkOffersComparison, "server %v group %d sends server %d a heartbeat without the offer", r.host, o.group, m.To)
	case m.Type == raft.MessageVoteRequest && m.Forced && !o.transferTargets[castVote{voterTerm{term: m.Term - 1}, me}]:
		w.fail(checkTransfer, "server %v group %d asks for votes in term %d as the successor of a leader, but no leader has chosen it", r.host, o.group, m.Term)
	}
	var vote storeRef
	switch {
	case m.Type == raft.MessageVoteRequest:
		vote = me
	case m.Type == raft.MessageVoteResponse && !m.Reject:
		vote = storeRef{m.To, m.ToStore}
	}
	if vote.id != 0 {
		if has := (storeRef{hard.Vote, hard.VoteStore}); m.Term == hard.Term && has != vote {
			w.fail(checkVoteDurable, "server %v group %d votes for %v in term %d, but has saved a vote for %v", r.host, o.group, vote, m.Term, has)
		}
		b := voterTerm{r.host.identity.Store, m.Term}
		if was, ok := o.votes[b]; ok && was != vote {
			w.fail(checkVoteOnce, "server %v group %d votes for both %v and %v in term %d", r.host, o.group, was, vote, m.Term)
		}
		o.votes[b] = vote
		o.votesCast[castVote{b, vote}] = true
	}
	switch {
	case m.Type == raft.MessageAppendResponse && !m.Reject, m.Type == raft.MessageHeartbeatResponse && m.Match > 0:
		o.checkAcknowledgement(r, m)
		r.hasAcknowledged, r.heldIndex = true, 0
	}
}

// checkLostLogMessage checks that a server with lost log entries does not vote, acknowledge entries or lead.
func (o *groupOracle) checkLostLogMessage(r *replica, m *raft.Message) {
	switch m.Type {
	case raft.MessageVoteResponse, raft.MessagePreVoteResponse:
		if m.Reject {
			return
		}
	case raft.MessageAppendResponse:
		if m.Reject && m.Round == 0 { // This rejects a leader of an earlier term, and confirms nothing.
			return
		}
	case raft.MessageVoteRequest, raft.MessagePreVoteRequest, raft.MessageAppendRequest, raft.MessageHeartbeatRequest,
		raft.MessageHeartbeatResponse, raft.MessageSnapshotOffer:
	default:
		return
	}
	o.world.fail(checkLostLogAbstains, "server %v group %d has lost log entries, but sends %s of term %d to server %d", r.host, o.group, m.Type, m.Term, m.To)
}

// checkAcknowledgement checks that an acknowledged entry is on the sender's disk and equals the leader's entry.
func (o *groupOracle) checkAcknowledgement(r *replica, m *raft.Message) {
	disk := &r.log.durable
	if m.Match >= disk.next() {
		o.world.fail(checkAppend, "server %v group %d acknowledges entry %d, but its saved log ends at %d", r.host, o.group, m.Match, disk.next()-1)
		return
	}
	leader := o.world.findHost(m.To, m.ToStore)
	_, chain, ok := disk.entryAt(m.Match)
	if !ok || leader == nil || int(o.group) > len(leader.replicas) {
		return
	}
	l := leader.replicas[o.group-1]
	if l.seen.role != raft.RoleLeader || l.seen.term != m.Term || l.seen.stopped {
		return
	}
	if _, want, held := l.log.requested.entryAt(m.Match); held && want != chain || m.Match >= l.log.requested.next() {
		o.world.fail(checkAppend, "server %v group %d acknowledges entry %d, which differs from that of server %d", r.host, o.group, m.Match, m.To)
	}
}

// observeTurn counts the situations in a turn, and checks and traces the turn's events.
func (o *groupOracle) observeTurn(r *replica, st *replicaState, work *core.Work) {
	w := o.world
	if st.role == raft.RoleLeader && r.seen.role != raft.RoleLeader {
		w.countSituation(sawElection)
		if r.seen.truncated {
			w.countSituation(sawElectionAfterTruncation)
		}
	}
	if st.role != raft.RoleLeader && r.seen.role == raft.RoleLeader && r.log.requested.next() > st.commit+1 {
		w.countSituation(sawDeposed)
	}
	if st.needsSnapshot && !r.seen.needsSnapshot {
		w.countSituation(sawSnapshotLost)
	}
	for i := range work.Events {
		e := &work.Events[i]
		if w.fullTrace != nil {
			w.traceFull("server %v group %d: %s", r.host, o.group, describeEvent(e))
			w.traceUserEvent(r.host, e)
		}
		o.observeEvent(r, e)
	}
}

func (o *groupOracle) observeEvent(r *replica, e *server.Event) {
	w := o.world
	switch e.Kind {
	case server.EventTrace:
		w.countTrace(&e.Trace)
		if e.Trace.Kind == raft.TraceDropped && !strings.HasPrefix(e.Trace.Reason, "a leadership transfer that has ended") {
			o.checkDroppedMessage(r, e.Trace.Server, e.Trace.Reason)
		}
	case server.EventSnapshot:
		w.countSituation(sawSnapshotTaken)
		if w.faultsEnded {
			r.snapshotsTaken++
		}
	case server.EventDifference, server.EventQuarantine:
		o.checkFinding(r, e)
	case server.EventCompacted:
		w.countSituation(sawCompaction)
		o.checkCompaction(r, e.Index)
	case server.EventDropped:
		w.countSituation(sawRefusedMessage)
		o.checkDroppedMessage(r, e.Server, firstLine(e.Err))
	case server.EventProblem:
		if strings.Contains(firstLine(e.Err), "so the older one") {
			w.countSituation(sawSnapshotFallback)
		}
		r.snapshotFailed = r.snapshotFailed || strings.Contains(firstLine(e.Err), "snapshot")
		o.checkReportedProblem(r, e.Err)
		o.checkOldCopyReport(r, e)
		o.checkMissingState(r, e.Err)
		if strings.Contains(firstLine(e.Err), "fetch snapshot") {
			w.countSituation(sawTransferFailed)
		}
	}
}

// checkDroppedMessage handles a message that was dropped as malformed. Unless a fault has corrupted or misrouted
// messages, the sender is at fault and the run fails. A malformed notice always fails the run: the simulator corrupts
// only misrouted notices, which a replica must not decode.
func (o *groupOracle) checkDroppedMessage(r *replica, from raft.ServerID, why string) {
	if strings.HasPrefix(why, "notice with topic") {
		o.world.fail(checkWellFormed, "server %v group %d reads a notice that is invalid or meant for another replica: %s", r.host, o.group, why)
	}
	if w := o.world; w.counts.faults[FaultGarbage] == 0 && w.counts.faults[FaultMisroute] == 0 {
		w.fail(checkWellFormed, "server %v group %d drops a message of server %d: %s", r.host, o.group, from, why)
	}
}

// checkReportedProblem fails the run if a replica cannot read a snapshot that no fault has damaged.
func (o *groupOracle) checkReportedProblem(r *replica, err error) {
	text := firstLine(err)
	missed := strings.Contains(text, "so the older one") || strings.Contains(text, "cannot be read")
	if missed && !r.host.snapshotCorrupted && r.host.expectedDiskError == nil && !errors.Is(err, errPower) {
		o.world.fail(checkDurable, "server %v group %d cannot read a snapshot, although no fault has damaged it: %s", r.host, o.group, text)
	}
}

func (w *world) countTrace(t *raft.Trace) {
	switch t.Kind {
	case raft.TraceTimeJump:
		w.countSituation(sawTimeJump)
	case raft.TraceDropped:
		w.countSituation(sawRefusedMessage)
	case raft.TraceRefusedByPeer:
		switch t.Refusal {
		case raft.RefusalUnrecognizedStore:
			w.countSituation(sawUnrecognizedServer)
		case raft.RefusalLostLog:
			w.countSituation(sawLostLog)
		}
	}
}

// observeChunkRequest counts a resumed transfer, which is one whose first request has an offset.
func (o *groupOracle) observeChunkRequest(r *replica, request transport.ChunkRequest) {
	if r.seen.observedFetch != r.fetch {
		r.seen.observedFetch = r.fetch
		if request.Offset > 0 {
			o.world.countSituation(sawTransferResumed)
		}
	}
}

// observeFinishedJob counts and traces a finished job.
func (o *groupOracle) observeFinishedJob(r *replica, j core.Job) {
	w := o.world
	if _, ok := j.(*core.FillJob); ok {
		w.countSituation(sawOldEntriesRead)
		if r.seen.role != raft.RoleLeader {
			w.countSituation(sawLateFillDropped)
		}
	}
	if w.fullTrace != nil {
		w.traceFull("server %v group %d: %T done", r.host, o.group, j)
	}
}

// describeMessage formats a message for the trace.
func describeMessage(m *raft.Message, lost bool) string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s term %d", m.Type, m.Term)
	for _, f := range [...]struct {
		name  string
		value uint64
	}{
		{"first", uint64(m.First)},
		{"next", uint64(m.Next)},
		{"prev", uint64(m.PrevIndex)},
		{"prev term", uint64(m.PrevTerm)},
		{"commit", uint64(m.Commit)},
		{"match", uint64(m.Match)},
		{"hint", uint64(m.HintIndex)},
		{"last", uint64(m.LastIndex)},
		{"last term", uint64(m.LastTerm)},
		{"round", uint64(m.Round)},
		{"snapshot", uint64(m.Snapshot.Index)},
		{"refusal", uint64(m.Refusal)},
	} {
		if f.value != 0 {
			fmt.Fprintf(&b, ", %s %d", f.name, f.value)
		}
	}
	if m.Reject {
		b.WriteString(", reject")
	}
	if m.WantSnapshot {
		b.WriteString(", wants a snapshot")
	}
	if lost {
		b.WriteString(" (lost)")
	}
	return b.String()
}

func describeEvent(e *server.Event) string {
	text := e.Kind.String()
	if e.Kind == server.EventTrace {
		text = e.Trace.Kind.String()
		if e.Trace.Reason != "" {
			text += ": " + e.Trace.Reason
		}
		if e.Trace.Index != 0 {
			text += fmt.Sprintf(", index %d", e.Trace.Index)
		}
	}
	if e.Index != 0 {
		text += fmt.Sprintf(", index %d", e.Index)
	}
	if e.Server != 0 {
		text += fmt.Sprintf(", server %d", e.Server)
	}
	if e.Kind == server.EventRole {
		text += fmt.Sprintf(", %s of term %d", e.Role, e.Term)
	}
	if e.Err != nil {
		text += ": " + firstLine(e.Err)
	}
	return text
}
