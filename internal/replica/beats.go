package replica

import (
	"time"

	"github.com/oarlock/oarlock/internal/replica/links"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// beatItemsMax limits the items in one beat, so that a beat takes only a small part of the transport's queue.
const beatItemsMax = 4096

// UseLinks enables beats, so that idle replicas can go quiet. slots limits how many groups may campaign, bootstrap or
// wake at a time. Call it before the first turn. The caller must then call TickLinks and ReceiveBeat, and run a turn for
// each group that DueGroups returns.
func (s *Shared) UseLinks(slots int) {
	o := &s.options
	s.links = links.New(links.Config{
		Self: links.Peer{ID: s.identity.Server, Store: s.identity.Store}, Run: (o.RunID ^ o.Seed) * 0x9e3779b97f4a7c15, Slots: slots,
		// Limit a beat to the size of this server's largest block, because every peer accepts frames of that size.
		ItemsMax: max(1, min(beatItemsMax, (o.BlockBytesMax-wire.BeatOverheadMax)/wire.BeatItemBytesMax)),
	})
}

// TickLinks returns the beats to send, and when to call it again. write identifies the running write to the log, and is
// zero if there is none. Make the first call as soon as LinksActive returns true.
func (s *Shared) TickLinks(now time.Duration, write uint64) (sends []raft.Message, next time.Duration, err error) {
	beats, next := s.links.Tick(now, write)
	for i := range beats {
		// A beat belongs to no group, but a message must name one.
		m, err := NewNotice(raft.DefaultGroup, s.identity.Server, beats[i].To.Member(), TopicBeat, &beats[i].Beat)
		if err != nil {
			return nil, next, err
		}
		sends = append(sends, m)
	}
	return sends, next, nil
}

// ReceiveBeat reports whether m is a beat or a receipt, and handles it if it is. It returns an error if the beat is
// malformed.
func (s *Shared) ReceiveBeat(now time.Duration, m *raft.Message) (bool, error) {
	if TopicOf(m) == TopicReceipt {
		s.links.Congested(now, links.Peer{ID: m.From, Store: m.FromStore})
		return true, nil
	}
	if TopicOf(m) != TopicBeat {
		return false, nil
	}
	if m.To != s.identity.Server || !s.links.Active() {
		return true, nil
	}
	var beat wire.Beat
	if err := wire.DecodeClientValue(m.Notice[1:], &beat); err != nil {
		return true, err
	}
	return true, s.links.Receive(now, links.Peer{ID: m.From, Store: m.FromStore}, beat)
}

// LinksActive reports whether the server has several running replicas, and therefore needs beats.
func (s *Shared) LinksActive() bool { return s.links.Active() }

// DueGroups returns the groups that need a turn. Call it after TickLinks, after ReceiveBeat and after every turn.
func (s *Shared) DueGroups() []raft.GroupID { return s.links.TakeDue() }

// MessagesLost reports that messages to a server were lost. Use it instead of Inputs.Unreachable while LinksActive is true.
func (s *Shared) MessagesLost(to raft.Member) { s.links.Lost(links.Peer{ID: to.ID, Store: to.Store}) }

// AbandonLinks makes the beats stop vouching for a quiet group whose turn is overdue.
func (s *Shared) AbandonLinks(id raft.GroupID) { s.links.Abandon(id) }

// On a narrow link, heartbeats can wait behind entries or a snapshot for longer than any timeout. Only the receiver
// knows that those bytes arrive, so it sends the other server a receipt. Both then postpone the timers of all groups
// that wait for the other (design/consensus.md#congestion).

// Congested records a transport's report that the link from a server is congested, and returns the receipt to send.
// ReceiveBeat handles that receipt on the other server.
func (s *Shared) Congested(now time.Duration, from raft.Member) raft.Message {
	s.links.Congested(now, links.Peer{ID: from.ID, Store: from.Store})
	return raft.Message{ // A receipt belongs to no group, but a message must name one.
		Type: raft.MessageNotice, Group: raft.DefaultGroup, From: s.identity.Server, To: from.ID, ToStore: from.Store,
		Notice: []byte{byte(TopicReceipt)},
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
