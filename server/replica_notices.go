package server

import (
	"fmt"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A notice is a message between the replicas of a group that is not part of Raft. It consists of a topic and a
// MessagePack value. Notices may be lost, duplicated or delayed. A replica ignores topics and fields that it does not
// know, so both can be added without a new protocol version.
type noticeTopic byte

// The topics. Their numbers are part of the protocol between servers (docs/dev/internal-formats.md).
const (
	topicProgramRequest noticeTopic = 1                // no value; asks for topicProgram
	topicProgram        noticeTopic = 2                // a programReport
	topicStopped        noticeTopic = 3                // a string: why the replica of a new member has stopped
	topicCheck          noticeTopic = 8                // a wire.CheckNotice
	topicProbe          noticeTopic = 16               // no value and no handler; sent only to convey the sender's history and application
	topicLogQuestion    noticeTopic = 17               // a logQuestion
	topicLogAnswer      noticeTopic = 18               // a logAnswer
	topicLastBackup     noticeTopic = 24               // a backupMark
	topicSurvey         noticeTopic = wire.TopicSurvey // a wire.SurveyRequest
	topicReport         noticeTopic = wire.TopicReport // a wire.SurveyResponse
	topicCommitRequest  noticeTopic = 34               // no value; asks the leader for topicCommit
	topicCommit         noticeTopic = 35               // a commitNotice
	topicProfile        noticeTopic = 40               // a profiles.Notice
	topicBeat           noticeTopic = 48               // a wire.Beat
	topicReceipt        noticeTopic = 49               // no value; the receiver's large messages are arriving over a congested link
	topicSuccessor      noticeTopic = 50               // a successorNotice
	topicTrial          noticeTopic = 51               // a trialNotice
	topicLineage        noticeTopic = 52               // a lineageNotice
	topicOldCopy        noticeTopic = 53               // no value; the sender takes the receiver's store for an old copy
)

// replicaNotices has the handlers that run in a turn. They get the encoded value, and return an error if it is malformed.
var replicaNotices = map[noticeTopic]func(r *replica, m *raft.Message, body []byte) error{
	topicProgramRequest: func(r *replica, m *raft.Message, _ []byte) error { r.upgrades.answerReportRequest(m); return nil },
	topicProgram:        func(r *replica, m *raft.Message, b []byte) error { return r.upgrades.receiveReport(r.now, m, b) },
	topicStopped:        func(r *replica, m *raft.Message, b []byte) error { return r.changes.receiveStop(m, b) },
	topicCheck:          func(r *replica, m *raft.Message, b []byte) error { return r.checks.receiveNotice(r.now, m, b) },
	topicLogQuestion:    func(r *replica, m *raft.Message, b []byte) error { return r.comparison.receiveQuestion(m, b) },
	topicLogAnswer:      func(r *replica, m *raft.Message, b []byte) error { return r.comparison.receiveAnswer(m, b) },
	topicLastBackup:     func(r *replica, m *raft.Message, b []byte) error { return r.lastBackup.receive(m, b) },
	topicSuccessor:      func(r *replica, m *raft.Message, b []byte) error { return r.successor.receive(r.now, m, b) },
	topicTrial:          func(r *replica, m *raft.Message, b []byte) error { return r.trials.receive(r.now, m, b) },
	topicLineage:        func(r *replica, m *raft.Message, b []byte) error { return r.lineage.receive(m, b) },
	topicOldCopy:        func(r *replica, m *raft.Message, _ []byte) error { r.node.Suspected(m); return nil },
	topicCommitRequest: func(r *replica, m *raft.Message, _ []byte) error {
		r.commitNotices.receiveRequest(r.now, m)
		return nil
	},
	topicCommit: func(r *replica, m *raft.Message, b []byte) error { return r.commitNotices.receive(m, b) },
}

// serverNotices has the handlers that run when a notice arrives, even if its group is not open.
var serverNotices = map[noticeTopic]func(s *Server, m *raft.Message) error{
	topicSurvey:  (*Server).answerSurvey,
	topicReport:  (*Server).receiveReport,
	topicProfile: func(s *Server, m *raft.Message) error { return s.shared.profiles.Receive(m, m.Notice[1:]) },
	topicBeat:    (*Server).receiveBeat,
	topicReceipt: (*Server).receiveBeat,
}

// sendNotice sends a notice to the server with the id and the store of `to`.
func (r *replica) sendNotice(to raft.Member, topic noticeTopic, value any) {
	m, err := newNotice(r.group.ID, r.shared.identity.Server, to, topic, value)
	if err != nil {
		r.fail(err)
		return
	}
	r.work.Sends = append(r.work.Sends, m)
}

func newNotice(group raft.GroupID, from raft.ServerID, to raft.Member, topic noticeTopic, value any) (raft.Message, error) {
	body, err := wire.EncodeClientValue(value)
	if err != nil {
		return raft.Message{}, fmt.Errorf("cannot encode a notice with topic %d: %w", topic, err)
	}
	return raft.Message{
		Type: raft.MessageNotice, Group: group, From: from, To: to.ID, ToStore: to.Store, Notice: append([]byte{byte(topic)}, body...),
	}, nil
}

// handleNotice passes a notice to the handler of its topic.
func (r *replica) handleNotice(m *raft.Message) {
	// The Node never sees a notice, so the recipient is checked here. Otherwise a misdirected notice could make this replica
	// compare the state hashes of two groups.
	isForThisReplica := m.To == r.shared.identity.Server && m.Group == r.group.ID
	if len(m.Notice) == 0 || !isForThisReplica {
		return
	}
	if !r.contradicted.admitNotice(m) {
		return
	}
	if handle := replicaNotices[topicOf(m)]; handle != nil {
		if err := handle(r, m, m.Notice[1:]); err != nil {
			r.emitEvent(droppedNotice(m, err))
		}
	}
}

// handleNotice reports whether a message is a notice for the server itself, and handles it if it is.
func (s *Server) handleNotice(m *raft.Message) bool {
	if m.Type != raft.MessageNotice {
		return false
	}
	if len(m.Notice) > 0 {
		s.shared.noteNotice()
	}
	handle := serverNotices[topicOf(m)]
	if handle != nil && m.To == s.shared.Identity().Server {
		if err := handle(s, m); err != nil {
			s.hub.publish([]Event{droppedNotice(m, err)})
		}
	}
	return handle != nil
}

// topicOf returns the topic of a notice, or 0 for any other message.
func topicOf(m *raft.Message) noticeTopic {
	if m.Type != raft.MessageNotice || len(m.Notice) == 0 {
		return 0
	}
	return noticeTopic(m.Notice[0])
}

func droppedNotice(m *raft.Message, why error) Event {
	return Event{Kind: EventDropped, Group: m.Group, Server: m.From, Err: fmt.Errorf("notice with topic %d: %w", topicOf(m), why)}
}

// senderOf returns the id and the store of a message's sender.
func senderOf(m *raft.Message) raft.Member { return raft.Member{ID: m.From, Store: m.FromStore} }
