package replica

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// sendOrHold sends a message, or holds it until the state that it reports is durable.
func (q *saveQueue) sendOrHold(s *raft.Send) {
	if s.Wait > q.done {
		q.holdUntilSaved(s)
		return
	}
	q.r.send(&s.Message)
}

// send adds a message to the turn's work. An append request gets its entries from the in-memory tail of the log. If they
// have been evicted, a FillJob reads them from the log and sends the message later.
func (r *Replica) send(m *raft.Message) {
	if m.Type != raft.MessageAppendRequest || m.First == m.Next {
		r.work.Sends = append(r.work.Sends, *m)
		return
	}
	// Followers that are up to date receive the same range in the same turn, so their messages share the slice.
	if last := len(r.work.Sends) - 1; last >= 0 {
		previous := &r.work.Sends[last]
		isSameRange := previous.Type == m.Type && previous.First == m.First && previous.Next == m.Next
		if isSameRange && len(previous.Blocks) > 0 {
			r.work.Sends = append(r.work.Sends, *m)
			r.work.Sends[last+1].Blocks = r.work.Sends[last].Blocks
			return
		}
	}
	blocks, ok := r.tail.Slice(nil, m.First, m.Next)
	if ok {
		r.work.Sends = append(r.work.Sends, *m)
		r.work.Sends[len(r.work.Sends)-1].Blocks = blocks
		return
	}
	late := *m
	r.addJob(&FillJob{
		log: r.shared.options.Log, group: r.group.ID, delayedMessage: &late,
		fill: raft.Fill{To: m.To, ToStore: m.ToStore, First: m.First, Next: m.Next, MaxBytes: r.shared.options.InflightBytesMax},
	})
}

// A message that reports saved state is held until that save is durable. If the disk hangs, leaders and candidates keep
// sending requests, and the held responses would grow without limit. So a response replaces the previous one that waits
// for the same save. The replica then holds at most one message per kind, peer and pending save of the current term,
// plus heldSendsMax from earlier terms. The leader's flow control limits the number of saves within a term.

// heldSendsMax is the number of held messages that may survive the end of a term. With more, the disk is far behind and
// all of them are dropped. Their requests are either obsolete or will be repeated.
const heldSendsMax = 64

// holdUntilSaved holds a message until its save is durable. Saves finish in order, so heldSends is sorted by save, and
// then by arrival. A new message usually waits for the newest save, so it is compared with only a few others.
func (q *saveQueue) holdUntilSaved(s *raft.Send) {
	q.heldSends = append(q.heldSends, *s)
	at := len(q.heldSends) - 1
	for ; at > 0 && q.heldSends[at-1].Wait > s.Wait; at-- {
		q.heldSends[at] = q.heldSends[at-1]
	}
	q.heldSends[at] = *s
	for k := at - 1; k >= 0 && q.heldSends[k].Wait == s.Wait; k-- {
		if mergeIfSuperseded(&q.heldSends[at].Message, &q.heldSends[k].Message) {
			q.heldSends = slices.Delete(q.heldSends, k, k+1)
			return
		}
	}
}

// mergeIfSuperseded reports whether m makes an older message that waits for the same save unnecessary. If m responds to
// a delayed request, the older message may report more progress, which is then copied into m.
func mergeIfSuperseded(m, older *raft.Message) bool {
	if m.Type != older.Type || m.To != older.To || m.ToStore != older.ToStore {
		return false
	}
	switch m.Type {
	case raft.MessageAppendResponse:
		// An acknowledgement, a rejection and a request for a snapshot do not replace each other. Among rejections, the
		// leader needs only the response to its latest probe.
		if m.Reject != older.Reject || m.WantSnapshot != older.WantSnapshot {
			return false
		}
	case raft.MessageHeartbeatResponse:
		// The newer heartbeat response replaces the older one, because it has the newest round and the sender's current state.
	case raft.MessageVoteResponse:
		if m.Reject != older.Reject {
			return false // keep both, because the candidate counts the first response
		}
		return true
	case raft.MessagePreVoteResponse, raft.MessageBootstrapResponse:
		// The newer response replaces the older one: a pre-vote refusal has the newer term, and a bootstrap response has the
		// later state. Granted pre-votes are never held.
		return m.Reject == older.Reject
	case raft.MessageReadIndexRequest:
		return true // keep only the newer request: nothing waits for a response to the older one
	default:
		return false // never merge: a vote is requested once per term, and other messages are not held
	}
	if m.Term == older.Term {
		// Keep the higher Round and Match, as raft.Node does for the responses of one turn. This is safe because the same
		// save makes both responses true, and entries that match the leader's log are never truncated within a term.
		m.Round, m.Match = max(m.Round, older.Round), max(m.Match, older.Match)
	}
	return true
}

// releaseHeldSends sends the messages whose saves are now durable. It drops append and heartbeat responses from earlier
// terms. Both acknowledge entries, and the same call to Save may have replaced those entries with a newer leader's.
func (q *saveQueue) releaseHeldSends() {
	k := 0
	for ; k < len(q.heldSends) && q.heldSends[k].Wait <= q.done; k++ {
		m := &q.heldSends[k].Message
		if claims := m.Type == raft.MessageAppendResponse || m.Type == raft.MessageHeartbeatResponse; !claims || m.Term >= q.r.term {
			q.r.send(m)
		}
	}
	if k > 0 {
		q.heldSends = slices.Delete(q.heldSends, 0, k)
	}
}

// trimHeldSends runs at the end of a term. It drops all held messages if there are more than heldSendsMax.
func (q *saveQueue) trimHeldSends() {
	if len(q.heldSends) > heldSendsMax {
		clear(q.heldSends)
		q.heldSends = q.heldSends[:0]
	}
}
