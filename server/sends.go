package server

import (
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// sendOrHold lets a message leave, or holds it until what it claims is durable.
func (r *replica) sendOrHold(s *raft.Send) {
	if s.Wait > r.saves.done {
		r.holdUntilSaved(s)
		return
	}
	r.send(&s.Message)
}

// send fills an append's range in from the tail. A range that the tail has lost meanwhile is read beside the loop.
func (r *replica) send(m *raft.Message) {
	if m.Type != raft.MessageAppendRequest || m.First == m.Next {
		r.work.Sends = append(r.work.Sends, *m)
		return
	}
	// Followers that keep up are sent the same range in the same turn, and may share the slice.
	if last := len(r.work.Sends) - 1; last >= 0 {
		if l := &r.work.Sends[last]; l.Type == m.Type && l.First == m.First && l.Next == m.Next && len(l.Blocks) > 0 {
			r.work.Sends = append(r.work.Sends, *m)
			r.work.Sends[last+1].Blocks = r.work.Sends[last].Blocks
			return
		}
	}
	blocks, ok := r.tail.slice(nil, m.First, m.Next)
	if ok {
		r.work.Sends = append(r.work.Sends, *m)
		r.work.Sends[len(r.work.Sends)-1].Blocks = blocks
		return
	}
	late := *m
	r.addJob(&fillJob{
		log: r.shared.options.Log, group: r.group.ID, delayedMessage: &late,
		fill: raft.Fill{To: m.To, ToStore: m.ToStore, First: m.First, Next: m.Next, MaxBytes: r.shared.options.InflightBytesMax},
	})
}

// A message that claims what a save makes durable is held until that save is done. A disk that hangs lets none of them go, while
// leaders and candidates ask on: so an answer takes the place of the one before it, where they wait for the same save. What is
// held is then at most one message of a kind for each peer and each save under way of this term, and heldSendsMax of earlier terms.
// Within a term a leader's window bounds the saves.

// heldSendsMax is how many messages may be held when a term ends. If there are more the disk is far behind, and all of that term and of
// earlier ones are dropped: nobody asks any more for what they answer, or will ask again.
const heldSendsMax = 64

// holdUntilSaved keeps a message until its save is durable. Saves are done in their order, so that r.held stands in the order in which it leaves:
// by save, and for each save as it came. A new message waits for the newest save as a rule, and is compared with the few that do, too.
func (r *replica) holdUntilSaved(s *raft.Send) {
	r.heldSends = append(r.heldSends, *s)
	at := len(r.heldSends) - 1
	for ; at > 0 && r.heldSends[at-1].Wait > s.Wait; at-- {
		r.heldSends[at] = r.heldSends[at-1]
	}
	r.heldSends[at] = *s
	for k := at - 1; k >= 0 && r.heldSends[k].Wait == s.Wait; k-- {
		if mergeIfSuperseded(&r.heldSends[at].Message, &r.heldSends[k].Message) {
			r.heldSends = slices.Delete(r.heldSends, k, k+1)
			return
		}
	}
}

// mergeIfSuperseded reports whether m, which waits for the same save as an older message, makes that one superfluous. What the older one says
// beyond it, because m answers a request that came late, is then in m, too.
func mergeIfSuperseded(m, older *raft.Message) bool {
	if m.Type != older.Type || m.To != older.To || m.ToStore != older.ToStore {
		return false
	}
	switch m.Type {
	case raft.MessageAppendResponse:
		// What matches and what does not are two things, and that a snapshot cannot be had is a third. Of rejections only the one that
		// answers a leader's last probe is of use to it.
		if m.Reject != older.Reject || m.WantSnapshot != older.WantSnapshot {
			return false
		}
	case raft.MessageHeartbeatResponse:
		// Each says all there is to say: the newest round, and how the sender is now.
	case raft.MessageVoteResponse:
		if m.Reject != older.Reject {
			return false // the first answer is the one that counts
		}
		return true
	case raft.MessagePreVoteResponse, raft.MessageBirthResponse:
		// A refusal tells the newest term, a birth is saved and then complete. Pre-votes that are granted wait for nothing.
		return m.Reject == older.Reject
	case raft.MessageReadIndexRequest:
		return true // the same question again, or a later one: the answer to the former would be to nobody any more
	default:
		return false // a candidate asks once in a term; all others wait for nothing
	}
	if m.Term == older.Term {
		// One turn answers several appends with one message in the same way (raft.Node): what both claim is durable with the same save,
		// and within a term nothing of what a leader's log is known to share is cut.
		m.Round, m.Match = max(m.Round, older.Round), max(m.Match, older.Match)
	}
	return true
}

// releaseHeldSends lets go what waited for saves that are durable now. An acknowledgement of a term that is over is not sent any more, nor an answer
// to a heartbeat, which acknowledges as well: what they claim may have been cut by another leader's entries in the very call that
// made it durable.
func (r *replica) releaseHeldSends() {
	k := 0
	for ; k < len(r.heldSends) && r.heldSends[k].Wait <= r.saves.done; k++ {
		m := &r.heldSends[k].Message
		if claims := m.Type == raft.MessageAppendResponse || m.Type == raft.MessageHeartbeatResponse; !claims || m.Term >= r.term {
			r.send(m)
		}
	}
	if k > 0 {
		r.heldSends = slices.Delete(r.heldSends, 0, k)
	}
}

// trimHeldSends drops what is held when too much is.
func (r *replica) trimHeldSends() {
	if len(r.heldSends) > heldSendsMax {
		clear(r.heldSends)
		r.heldSends = r.heldSends[:0]
	}
}
