package server

import (
	"github.com/oarlock/oarlock/internal/replica"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// serverNotices has the handlers that run when a notice arrives, even if its group is not open.
var serverNotices = map[replica.NoticeTopic]func(s *Server, m *raft.Message) error{
	replica.TopicSurvey:  (*Server).answerSurvey,
	replica.TopicReport:  (*Server).receiveReport,
	replica.TopicProfile: func(s *Server, m *raft.Message) error { return s.shared.Profiles.Receive(m, m.Notice[1:]) },
	replica.TopicBeat:    (*Server).receiveBeat,
	replica.TopicReceipt: (*Server).receiveBeat,
}

// handleNotice reports whether a message is a notice for the server itself, and handles it if it is.
func (s *Server) handleNotice(m *raft.Message) bool {
	if m.Type != raft.MessageNotice {
		return false
	}
	if len(m.Notice) > 0 {
		s.shared.NoteNotice()
	}
	handle := serverNotices[replica.TopicOf(m)]
	if handle != nil && m.To == s.shared.Identity().Server {
		if err := handle(s, m); err != nil {
			s.hub.publish([]Event{replica.DroppedNotice(m, err)})
		}
	}
	return handle != nil
}

// connectedAddresses returns the addresses of the connected peers. A peer that has moved announces its new address when
// it connects, so the address may be in neither the membership nor the configuration.
func (s *Server) connectedAddresses() map[raft.ServerID]string {
	at := make(map[raft.ServerID]string)
	for _, p := range s.options.Transport.Status().Peers {
		if p.Connected {
			at[p.ID] = p.Address
		}
	}
	return at
}

// RecordedAddress returns a member's address in the first group that has it, or "". Package tcp needs it to tell a
// server from its copy, because SetPeers also lists addresses that may be outdated.
func (s peerHandler) RecordedAddress(peer raft.ServerID, store raft.StoreID) string {
	for _, g := range s.sortedGroups() {
		st := g.status()
		if m, ok := st.Membership.Find(peer, store); ok && !st.Removed && st.Fenced == nil {
			return s.shared.WithUsableAddress(m, g.replica.Options.Founders).Address
		}
	}
	return ""
}

var _ transport.GoneHandler = peerHandler{}

// PeerGone implements transport.GoneHandler.
func (s peerHandler) PeerGone(peer raft.ServerID, store raft.StoreID) {
	for _, g := range s.sortedGroups() {
		g.inbox.AddGone(raft.Member{ID: peer, Store: store})
		g.wake()
	}
}

var _ transport.CongestionHandler = peerHandler{}

// Congested implements transport.CongestionHandler.
func (s peerHandler) Congested(peer raft.ServerID, store raft.StoreID) {
	s.options.Transport.Send([]raft.Message{s.shared.Congested(s.clock.Now(), raft.Member{ID: peer, Store: store})})
}
