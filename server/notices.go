package server

import (
	"fmt"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// A notice is a message between the replicas of a group that is not part of Raft. It consists of a topic and a
// MessagePack value. Notices may be lost, duplicated or delayed, and servers of release 0.2.0 never receive them. A
// replica ignores topics and fields that it does not know, so both can be added without a new protocol version.
type noticeTopic byte

// The topics. Their numbers are part of the protocol between servers (docs/dev/internal-formats.md).
const (
	topicProgramRequest noticeTopic = 1  // no value; asks for topicProgram
	topicProgram        noticeTopic = 2  // a programReport
	topicCheck          noticeTopic = 8  // a wire.CheckNotice
	topicProbe          noticeTopic = 16 // no value and no handler; only the sender's history and application matter
	topicLastBackup     noticeTopic = 24 // a backupMark
	topicSurvey         noticeTopic = 32 // a wire.SurveyRequest; the server handles it, not the replica
	topicReport         noticeTopic = 33 // a wire.SurveyResponse; likewise
	topicCommitRequest  noticeTopic = 34 // no value; asks the leader for topicCommit
	topicCommit         noticeTopic = 35 // a commitNotice
	topicProfile        noticeTopic = 40 // a profiles.Notice; likewise
	topicBeat           noticeTopic = 48 // a wire.Beat; the server handles it
)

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
func (r *replica) handleNotice(now time.Duration, m *raft.Message) {
	if len(m.Notice) == 0 || m.To != r.shared.identity.Server || m.Group != r.group.ID {
		return
	}
	var err error
	switch topic, body := noticeTopic(m.Notice[0]), m.Notice[1:]; topic {
	case topicProgramRequest:
		r.sendProgramReport(senderOf(m))
	case topicProgram:
		err = r.receiveProgramReport(now, m, body)
	case topicLastBackup:
		err = r.receiveLastBackup(m, body)
	case topicCommitRequest:
		r.receiveCommitRequest(now, m)
	case topicCommit:
		err = r.receiveCommitNotice(m, body)
	case topicCheck:
		err = r.receiveCheckNotice(now, m, body)
	}
	if err != nil {
		r.emitEvent(Event{Kind: EventDropped, Server: m.From, Err: fmt.Errorf("notice with topic %d: %w", m.Notice[0], err)})
	}
}

// senderOf returns the id and the store of a message's sender.
func senderOf(m *raft.Message) raft.Member { return raft.Member{ID: m.From, Store: m.FromStore} }
