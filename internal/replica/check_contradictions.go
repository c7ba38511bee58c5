package replica

import (
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/raft"
)

// contradictions acts on proof that the group has two histories with one bootstrap record (design/members.md#histories).
// That proof does not show which history was abandoned. So a replica first disputes the leader, and stops only if that
// leader commits. A leader reports a follower with another history, and ignores it.
type contradictions struct {
	basePart
	found    bool // this replica stops as soon as its record is written
	disputes []dispute
	ignored  []peerTerm // the process runs whose logs contradict this leader's, and that have not stopped by themselves
}

// peerTerm is one process run of another server, in one term.
type peerTerm struct {
	member raft.Member // only ID and Store are set
	run    raft.RunID
	term   raft.Term
}

// dispute is a leader that lacks an entry of this replica, and is not known to have committed in its own term.
type dispute struct {
	peerTerm
	index   raft.Index    // the entry that the leader lacks
	heardAt time.Duration // when it last acted as the leader, or asked for a vote
	askAt   time.Duration // when it may be asked again
}

// isEvidence reports whether a message is meant for this replica, and comes from its own group. A stray server of another
// cluster must not stop a healthy replica.
func (r *Replica) isEvidence(m *raft.Message) bool {
	isForThisReplica := m.Group == r.group.ID && m.To == r.shared.identity.Server
	_, isMember := r.membership.Find(m.From, m.FromStore)
	// A message without the hash of a bootstrap record matches every group, so its sender must then be a member.
	isFromOwnGroup := isMember || m.History != 0
	return isForThisReplica && isFromOwnGroup
}

// admitMessage reports whether a Raft message may be handled.
func (c *contradictions) admitMessage(now time.Duration, m *raft.Message) bool {
	r := c.r
	if index := r.node.Contradiction(m); index != 0 {
		c.dispute(m, m.Term, index)
	}
	if d := c.findDispute(m); d != nil && d.covers(m) {
		d.heardAt = now
		c.ask(d)
		return false
	}
	if r.role != raft.RoleLeader || m.Term != r.term {
		return !c.found
	}
	from := peerTerm{member: SenderOf(m), run: m.FromRun, term: m.Term}
	if slices.Contains(c.ignored, from) {
		return false
	}
	switch {
	case m.Match >= r.tail.Next && r.isEvidence(m):
		c.ignore(from, fmt.Sprintf("has entry %d, which the leader never had", m.Match))
	case m.Type == raft.MessageHeartbeatRequest && r.isEvidence(m):
		c.ignore(from, fmt.Sprintf("is a second leader of term %d", m.Term))
	default:
		return !c.found
	}
	return false
}

// admitNotice reports whether a notice may be handled. The commits and state hashes of another history mean nothing here.
func (c *contradictions) admitNotice(m *raft.Message) bool {
	if topic := TopicOf(m); topic == topicLogQuestion || topic == topicLogAnswer {
		return true // These decide a dispute or a suspension.
	}
	return !c.r.suspension.isActive() && c.findDispute(m) == nil
}

func (c *contradictions) findDispute(m *raft.Message) *dispute {
	for i := range c.disputes {
		if d := &c.disputes[i]; d.member == SenderOf(m) && d.run == m.FromRun {
			return d
		}
	}
	return nil
}

// covers reports whether a message of the disputed run relies on the disputed log. A later leader may have replaced that
// log, so anything from a later term is judged anew. The run may also follow this replica, and then compares the logs itself.
func (d *dispute) covers(m *raft.Message) bool {
	switch m.Type {
	case raft.MessagePreVoteRequest, raft.MessageVoteRequest:
		return m.LastTerm <= d.term
	case raft.MessageTransferRequest, raft.MessageRefusal:
		return m.Term <= d.term
	}
	return isFromLeader(m) && m.Term <= d.term
}

// dispute records that the sender of m, as the leader of term, lacks this replica's entry at index.
func (c *contradictions) dispute(m *raft.Message, term raft.Term, index raft.Index) {
	r, d := c.r, c.findDispute(m)
	isRecorded := d != nil && d.term >= term
	if !r.isEvidence(m) || isRecorded {
		return
	}
	if d == nil {
		c.disputes = append(c.disputes, dispute{})
		d = &c.disputes[len(c.disputes)-1]
	}
	*d = dispute{peerTerm: peerTerm{member: SenderOf(m), run: m.FromRun, term: term}, index: index, heardAt: r.now}
	r.comparison.dropHeld()
	c.ask(d)
	problem := fmt.Errorf("server %d does not follow or elect server %d in group %d, because their logs differ at entry %d or "+
		"earlier; they were probably restored from copies of different moments: start all other servers, and keep both data "+
		"directories; the majority then continues", r.shared.identity.Server, m.From, r.group.ID, index)
	if r.setProblem(c.disputeName(d), problem) {
		r.emitEvent(Event{Kind: EventProblem, Server: m.From, Err: problem})
	}
}

// ask sends a question that names no entry, because only the answer's field Committed matters.
func (c *contradictions) ask(d *dispute) {
	if r := c.r; r.now >= d.askAt {
		d.askAt = r.now + r.group.HeartbeatInterval/2
		r.sendNotice(d.member, topicLogQuestion, logQuestion{Term: d.term})
	}
}

// receiveAnswer reports whether an answer comes from a disputed leader. It stops the replica if that leader has committed.
func (c *contradictions) receiveAnswer(m *raft.Message, a *logAnswer) bool {
	d := c.findDispute(m)
	if d == nil || d.term != a.Question.Term {
		return false
	}
	if a.Committed && !c.found {
		c.stopReplica(d)
	}
	return true
}

// stopReplica records the contradiction, and then stops the replica.
func (c *contradictions) stopReplica(d *dispute) {
	r := c.r
	c.found = true
	record := contradiction.Record{Store: r.shared.identity.Store, Leader: d.member.ID, Index: d.index}
	r.addRecordJob(LaneFill, contradiction.RecordName, record, func(_ time.Duration, err error) {
		why := record.Err(r.group.ID)
		if err != nil {
			//nolint:errorlint // Matching ErrDamaged would start a repair.
			why = fmt.Errorf("%w; do not start the server on this directory again, because it could not record that: %v", why, err)
		}
		r.fail(why)
	})
}

func (c *contradictions) disputeName(d *dispute) string {
	return fmt.Sprintf("group %d dispute %s %d", c.r.group.ID, d.member.Store, d.run)
}

func (c *contradictions) ignore(p peerTerm, evidence string) {
	c.ignored = append(c.ignored, p)
	problem := fmt.Errorf("the log of server %d contradicts the leader's in group %d: it %s; it may have the only copy of some writes: "+
		"stop it, move its data directory aside, and replace its disk as if it were lost", p.member.ID, c.r.group.ID, evidence)
	c.r.setProblem(c.problemName(p), problem)
	c.r.emitEvent(Event{Kind: EventProblem, Server: p.member.ID, Err: problem})
}

func (c *contradictions) problemName(p peerTerm) string {
	return fmt.Sprintf("group %d contradiction %s", c.r.group.ID, p.member.Store)
}

// turn ends the disputes with silent runs, and the reports about stores that have left the group. It also asks
// disputed leaders again, because one may commit after its answer, and then go quiet.
func (c *contradictions) turn(now time.Duration) {
	c.endDisputes(now)
	for i := range c.disputes {
		if d := &c.disputes[i]; now >= d.askAt+c.r.timeoutMax() {
			c.ask(d)
		}
	}
	c.ignored = slices.DeleteFunc(c.ignored, func(p peerTerm) bool {
		_, member := c.r.membership.Find(p.member.ID, p.member.Store)
		if !member {
			c.r.setProblem(c.problemName(p), nil)
		}
		return !member
	})
}

// endDisputes ends the disputes that are over at the given time.
func (c *contradictions) endDisputes(at time.Duration) {
	c.disputes = slices.DeleteFunc(c.disputes, func(d dispute) bool {
		over := at >= d.heardAt+c.r.identity.conflictLifetime()
		if over {
			c.r.setProblem(c.disputeName(&d), nil)
		}
		return over
	})
}

func (c *contradictions) deadline() time.Duration {
	at := raft.Never
	for i := range c.disputes {
		d := &c.disputes[i]
		at = min(at, d.heardAt+c.r.identity.conflictLifetime(), d.askAt+c.r.timeoutMax())
	}
	return at
}

func (c *contradictions) stop(error) { c.endDisputes(raft.Never) }
