package replica

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// suspension holds back a replica that starts with the record of a contradiction (design/members.md#histories). Its log
// may be the only copy of some writes, so the replica neither votes nor serves, and writes nothing. It only asks leaders
// for their chain hashes. Its Node gets no input, and no other part gets a turn.
type suspension struct {
	basePart
	record    contradiction.Record
	refusal   error                     // why requests fail; nil unless the replica is suspended
	jobs      []Job                     // the jobs of the start, which wait until the record is deleted
	space     *persistentlog.SpaceState // the latest report on the disk, which waits too
	overdueAt time.Duration             // from when the status shows a refusal, so that WaitReady fails and names the cause
	deleting  bool

	// leader is the latest leader that has sent a message. A quiet leader sends no more, so the replica asks it again at askAt.
	leader peerTerm
	askAt  time.Duration
}

func (s *suspension) isActive() bool { return s.refusal != nil }

func (s *suspension) load(stored *raft.State) error {
	r := s.r
	record, err := contradiction.Read(r.shared.records(), r.group.ID, r.shared.identity.Store)
	if !errors.Is(err, contradiction.ErrFound) {
		return err
	}
	s.record = record
	if record.Index == 0 { // The record is damaged, so a leader must have the whole log.
		s.record.Index = stored.Next - 1
	}
	s.refusal = fmt.Errorf("%w: server %d has recorded that its log contradicted a leader's in group %d, and waits for a leader "+
		"that has the same log; start the other servers; if a majority has such records, see `oarlock repair --help`",
		wire.ErrNoLeader, r.shared.identity.Server, r.group.ID)
	s.overdueAt = r.now + r.memberTimeout()
	r.applier.Refuse(s.refusal)
	r.setProblem(s.problemName(), s.refusal)
	r.emitEvent(Event{Kind: EventProblem, Err: s.refusal})
	return nil
}

func (s *suspension) problemName() string { return fmt.Sprintf("group %d suspension", s.r.group.ID) }

// holdJobs takes the jobs that the replica has queued while it was loaded.
func (s *suspension) holdJobs() {
	if s.isActive() {
		s.jobs, s.r.work.Jobs = s.r.work.Jobs, nil
	}
}

// receiveMessage asks a leader for its chain hash. It drops the message.
func (s *suspension) receiveMessage(now time.Duration, m *raft.Message) {
	if isFromLeader(m) && s.r.isEvidence(m) {
		s.r.comparison.ask(now, m, s.r.comparison.last)
		s.leader, s.askAt = peerTerm{member: SenderOf(m), term: m.Term}, now+s.r.timeoutMax()
	}
}

// receiveAnswer deletes the record if a leader that has committed has this log up to the record's entry. After any other
// answer of such a leader, the replica stops. Equal terms do not suffice, because restored volumes can repeat a term.
func (s *suspension) receiveAnswer(m *raft.Message, a *logAnswer) {
	r := s.r
	if !a.Committed || a.Question.Last != r.comparison.last || !r.isEvidence(m) {
		return
	}
	switch own, theirs := r.node.LastPossibleMatch(a.Match), a.Chain; {
	case own.Index < s.record.Index:
		s.stopReplica()
	case own != a.Match:
		r.comparison.askFrom(m, a.Question, own)
	default:
		r.comparison.withChain(own, func(chain uint64) {
			if chain != 0 && chain == theirs {
				s.deleteRecord()
			} else {
				s.stopReplica()
			}
		})
	}
}

func (s *suspension) stopReplica() {
	if !s.deleting {
		s.r.fail(s.record.Err(s.r.group.ID))
	}
}

func (s *suspension) deleteRecord() {
	if s.deleting {
		return
	}
	s.deleting = true
	r := s.r
	records, group := r.shared.records(), r.group.ID
	r.addJob(&funcJob{
		what: "delete a record", lane: LaneFill,
		run: func() error { return records.DeleteRecord(group, contradiction.RecordName) },
		then: func(now time.Duration, j *funcJob) {
			if j.failure != nil {
				//nolint:errorlint // Matching ErrDamaged would start a repair.
				r.fail(fmt.Errorf("group %d: delete the record %q; check the disk, and restart the server: %v", group, contradiction.RecordName, j.failure))
				return
			}
			s.resume(now)
		},
	})
}

// resume starts the replica as if it had been loaded without a record. It still compares the rest of its log.
func (s *suspension) resume(now time.Duration) {
	r := s.r
	r.work.Jobs = append(r.work.Jobs, s.jobs...)
	r.space.update(now, s.space)
	r.setProblem(s.problemName(), nil)
	s.refusal, s.jobs = nil, nil
	r.quarantine.updateRefusal()
}

// finishTurn takes the place of all further steps of a turn.
func (s *suspension) finishTurn(in *Inputs) *Work {
	r := s.r
	if in.space != nil {
		s.space = in.space
	}
	if last := r.comparison.last; s.leader.term != 0 && r.now >= s.askAt {
		s.askAt = r.now + r.timeoutMax()
		r.sendNotice(s.leader.member, topicLogQuestion, logQuestion{Term: s.leader.term, Last: last, From: last})
	}
	r.refuseInputs(in, s.refusal)
	r.identity.stampSends()
	r.work.Deadline = s.deadline()
	return &r.work
}

func (s *suspension) deadline() time.Duration {
	at := raft.Never
	if s.isActive() && s.r.now < s.overdueAt {
		at = s.overdueAt
	}
	if s.isActive() && s.leader.term != 0 {
		at = min(at, s.askAt)
	}
	return at
}

func (s *suspension) addStatus(st *GroupStatus) {
	if !s.isActive() || s.r.stopErr != nil {
		return
	}
	st.Candidacy = raft.CandidacySuspended
	if s.r.now >= s.overdueAt {
		st.Refusal = s.refusal.Error()
	}
}

func (s *suspension) stop(why error) {
	for _, j := range s.jobs {
		j.Drop(why)
	}
	s.jobs = nil
	if s.isActive() {
		s.r.shared.Problems.withdraw(s.problemName())
	}
}
