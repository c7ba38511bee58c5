package server

import (
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/links"
	"github.com/oarlock/oarlock/transport"
)

// On a narrow link, heartbeats can wait behind entries or a snapshot for longer than any timeout. Only the receiver
// knows that those bytes arrive, so it sends the other server a receipt. Both then postpone the timers of all groups
// that wait for the other (design/consensus.md#congestion).

var _ transport.CongestionHandler = peerHandler{}

// Congested implements transport.CongestionHandler.
func (s peerHandler) Congested(peer raft.ServerID, store raft.StoreID) {
	s.options.Transport.Send([]raft.Message{s.shared.Congested(s.clock.Now(), raft.Member{ID: peer, Store: store})})
}

// Congested records a transport's report that the link from a server is congested, and returns the receipt to send.
// ReceiveBeat handles that receipt on the other server.
func (s *shared) Congested(now time.Duration, from raft.Member) raft.Message {
	s.links.Congested(now, links.Peer{ID: from.ID, Store: from.Store})
	return raft.Message{ // A receipt belongs to no group, but a message must name one.
		Type: raft.MessageNotice, Group: raft.DefaultGroup, From: s.identity.Server, To: from.ID, ToStore: from.Store,
		Notice: []byte{byte(topicReceipt)},
	}
}

// reportCongestion passes the congestion since the last turn, and the links' round trips, to the Node.
func (q *quietMode) reportCongestion(now time.Duration) {
	r := q.r
	if r.role == raft.RoleLeader {
		q.seat.RoundTrips(now, r.node.RaiseRoundTrip)
	}
	for _, c := range q.seat.TakeCongestion() {
		r.node.Congested(now, c.At, c.Peer.ID, c.Peer.Store)
		if r.node.AwaitsLeader(now) {
			r.waiting.noteCongestion(c.At)
		}
	}
}

// inflightFloor is how many bytes a group may have in flight to a peer, however many the other groups have.
const inflightFloor = 64 << 10

// shareWindows limits a leader's bytes in flight to what the other groups leave. Together they stay near twice the limit
// of one group, which by default is half of the transport's queue. So that queue need not drop entries.
func (q *quietMode) shareWindows() {
	r := q.r
	for peer, others := range q.seat.OthersInflight {
		r.node.LimitInflight(peer.ID, peer.Store, max(inflightFloor, 2*r.shared.options.InflightBytesMax-others))
	}
}

// othersInflight returns the bytes that the other groups have in flight to this group's members.
func (q *quietMode) othersInflight() (bytes int) {
	if q.hasLinks() {
		for _, others := range q.seat.OthersInflight {
			bytes += others
		}
	}
	return bytes
}

// inflight returns the bytes that the group has in flight to a peer. They are rounded down, so that small commands do not
// touch the counter that all groups share.
func (q *quietMode) inflight(peer links.Peer) int {
	bytes := q.r.node.Inflight(peer.ID, peer.Store)
	return bytes - bytes%inflightFloor
}
