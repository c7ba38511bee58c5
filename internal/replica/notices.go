package replica

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// NoticeTopic says what a notice is about.
//
// A notice is a message between the replicas of a group that is not part of Raft. It consists of a topic and a
// MessagePack value. Notices may be lost, duplicated or delayed. A replica ignores topics and fields that it does not
// know, so both can be added without a new protocol version.
type NoticeTopic byte

// The topics. Their numbers are part of the protocol between servers (docs/dev/internal-formats.md).
const (
	topicProgramRequest NoticeTopic = 1  // no value; asks for topicProgram
	topicProgram        NoticeTopic = 2  // a programReport
	TopicStopped        NoticeTopic = 3  // a string: why the replica of a new member has stopped
	topicCheck          NoticeTopic = 8  // a wire.CheckNotice
	topicProbe          NoticeTopic = 16 // no value and no handler; sent only to convey the sender's history and application
	topicLogQuestion    NoticeTopic = 17 // a logQuestion
	topicLogAnswer      NoticeTopic = 18 // a logAnswer
	topicLastBackup     NoticeTopic = 24 // a backupMark
	TopicSurvey         NoticeTopic = 32 // a wire.SurveyRequest
	TopicReport         NoticeTopic = 33 // a wire.SurveyResponse
	topicCommitRequest  NoticeTopic = 34 // no value; asks the leader for topicCommit
	topicCommit         NoticeTopic = 35 // a commitNotice
	TopicProfile        NoticeTopic = 40 // a profiles.Notice
	TopicBeat           NoticeTopic = 48 // a wire.Beat
	TopicReceipt        NoticeTopic = 49 // no value; the receiver's large messages are arriving over a congested link
	topicSuccessor      NoticeTopic = 50 // a successorNotice
	topicTrial          NoticeTopic = 51 // a trialNotice
	topicLineage        NoticeTopic = 52 // a lineageNotice
	topicOldCopy        NoticeTopic = 53 // no value; the sender takes the receiver's store for an old copy
	topicOutcomeRequest NoticeTopic = 54 // an outcomeRequest
	topicOutcomes       NoticeTopic = 55 // an apply.Outcomes
)

// replicaNotices has the handlers that run in a turn. They get the encoded value, and return an error if it is malformed.
var replicaNotices = map[NoticeTopic]func(r *Replica, m *raft.Message, body []byte) error{
	topicProgramRequest: func(r *Replica, m *raft.Message, _ []byte) error { r.upgrades.answerReportRequest(m); return nil },
	topicProgram:        func(r *Replica, m *raft.Message, b []byte) error { return r.upgrades.receiveReport(r.now, m, b) },
	TopicStopped:        func(r *Replica, m *raft.Message, b []byte) error { return r.changes.receiveStop(m, b) },
	topicCheck:          func(r *Replica, m *raft.Message, b []byte) error { return r.checks.receiveNotice(r.now, m, b) },
	topicLogQuestion:    func(r *Replica, m *raft.Message, b []byte) error { return r.comparison.receiveQuestion(m, b) },
	topicLogAnswer:      func(r *Replica, m *raft.Message, b []byte) error { return r.comparison.receiveAnswer(m, b) },
	topicLastBackup:     func(r *Replica, m *raft.Message, b []byte) error { return r.lastBackup.receive(m, b) },
	topicSuccessor:      func(r *Replica, m *raft.Message, b []byte) error { return r.successor.receive(r.now, m, b) },
	topicTrial:          func(r *Replica, m *raft.Message, b []byte) error { return r.trials.receive(r.now, m, b) },
	topicLineage:        func(r *Replica, m *raft.Message, b []byte) error { return r.lineage.receive(m, b) },
	topicOutcomeRequest: func(r *Replica, m *raft.Message, b []byte) error { return r.outcomes.receive(m, b) },
	topicOutcomes:       func(r *Replica, m *raft.Message, b []byte) error { return r.answers.receive(m, b) },
	topicOldCopy:        func(r *Replica, m *raft.Message, _ []byte) error { r.node.Suspected(m); return nil },
	topicCommitRequest: func(r *Replica, m *raft.Message, _ []byte) error {
		r.commitNotices.receiveRequest(r.now, m)
		return nil
	},
	topicCommit: func(r *Replica, m *raft.Message, b []byte) error { return r.commitNotices.receive(m, b) },
}

// sendNotice sends a notice to the server with the id and the store of `to`.
func (r *Replica) sendNotice(to raft.Member, topic NoticeTopic, value any) {
	m, err := NewNotice(r.group.ID, r.shared.identity.Server, to, topic, value)
	if err != nil {
		r.fail(err)
		return
	}
	r.work.Sends = append(r.work.Sends, m)
}

// NewNotice returns the message that carries a notice.
func NewNotice(group raft.GroupID, from raft.ServerID, to raft.Member, topic NoticeTopic, value any) (raft.Message, error) {
	body, err := wire.EncodeClientValue(value)
	if err != nil {
		return raft.Message{}, fmt.Errorf("cannot encode a notice with topic %d: %w", topic, err)
	}
	return raft.Message{
		Type: raft.MessageNotice, Group: group, From: from, To: to.ID, ToStore: to.Store, Notice: append([]byte{byte(topic)}, body...),
	}, nil
}

// handleNotice passes a notice to the handler of its topic.
func (r *Replica) handleNotice(m *raft.Message) {
	// The Node never sees a notice, so the recipient is checked here. Otherwise a misdirected notice could make this replica
	// compare the state hashes of two groups.
	isForThisReplica := m.To == r.shared.identity.Server && m.Group == r.group.ID
	if len(m.Notice) == 0 || !isForThisReplica {
		return
	}
	if !r.contradicted.admitNotice(m) {
		return
	}
	if handle := replicaNotices[TopicOf(m)]; handle != nil {
		if err := handle(r, m, m.Notice[1:]); err != nil {
			r.emitEvent(DroppedNotice(m, err))
		}
	}
}

// TopicOf returns the topic of a notice, or 0 for any other message.
func TopicOf(m *raft.Message) NoticeTopic {
	if m.Type != raft.MessageNotice || len(m.Notice) == 0 {
		return 0
	}
	return NoticeTopic(m.Notice[0])
}

// DroppedNotice returns the event for a notice that could not be handled.
func DroppedNotice(m *raft.Message, why error) Event {
	return Event{Kind: EventDropped, Group: m.Group, Server: m.From, Err: fmt.Errorf("notice with topic %d: %w", TopicOf(m), why)}
}

// SenderOf returns the id and the store of a message's sender.
func SenderOf(m *raft.Message) raft.Member { return raft.Member{ID: m.From, Store: m.FromStore} }
