package raft

import (
	"fmt"
	"time"
)

// network decides which messages arrive. Held messages keep their order.
type network struct {
	cutLinks     map[[2]ServerID]bool // Messages on these links (from, to) are lost.
	heldLinks    map[[2]ServerID]bool // Messages on these links (from, to) are held until they are released.
	heldMessages []Message
}

func newNetwork() network {
	return network{cutLinks: map[[2]ServerID]bool{}, heldLinks: map[[2]ServerID]bool{}}
}

// transmit sends a message. The save that the message waited for must be durable.
func (c *cluster) transmit(h *host, m Message) {
	c.checkNothingFollowsRemoval(h, m)
	c.history.checkSend(h, m)
	m.FromStore, m.FromRun, m.FromWitness = h.disk.store, h.run, h.config.Witness
	way := [2]ServerID{m.From, m.To}
	lost := ""
	switch {
	case int(m.To) > len(c.hosts) || m.To == 0:
		lost = "nobody"
	case !m.ToStore.IsZero() && c.host(m.To).disk.store != m.ToStore:
		lost = "other store"
	case c.net.cutLinks[way] || c.chance(c.timing.lossRate):
		lost = "lost"
	case c.net.heldLinks[way]:
		lost = "held"
	}
	c.logMessage(m, lost)
	if lost == "held" {
		c.net.heldMessages = append(c.net.heldMessages, m)
	}
	if lost != "" {
		return
	}
	c.deliver(m, c.now+c.randomDuration(c.timing.networkDelay))
	if c.chance(c.timing.duplicateRate) {
		c.deliver(m, c.now+4*c.randomDuration(c.timing.networkDelay)+time.Millisecond)
	}
}

func (c *cluster) deliver(m Message, at time.Duration) {
	c.schedule(at, m.To, 0, func(h *host) { h.step(m) })
}

// release delivers the first count held messages of one link at once. If count is 0, it delivers all of them.
func (c *cluster) release(from, to ServerID, backwards bool, count int) {
	var out, kept []Message
	for _, m := range c.net.heldMessages {
		if m.From == from && m.To == to && (count == 0 || len(out) < count) {
			out = append(out, m)
			continue
		}
		kept = append(kept, m)
	}
	c.net.heldMessages = kept
	for k := range out {
		m := out[k]
		if backwards {
			m = out[len(out)-1-k]
		}
		c.deliver(m, c.now)
	}
}

func (c *cluster) logMessage(m Message, lost string) {
	if c.transcript == nil || c.hiddenTypes[m.Type.String()] {
		return
	}
	if lost != "" {
		lost = "  (" + lost + ")"
	}
	c.logf("  %d->%d %s%s", m.From, m.To, describeMessage(m), lost)
}

// describeMessage formats a message as one line, and omits most zero fields.
func describeMessage(m Message) string {
	s := m.Type.String()
	add := func(format string, args ...any) { s += " " + fmt.Sprintf(format, args...) }
	if m.Term != 0 {
		add("term %d", m.Term)
	}
	switch m.Type {
	case MessagePreVoteRequest, MessageVoteRequest:
		add("log ends %d/%d", m.LastIndex, m.LastTerm)
		if m.Forced {
			add("forced")
		}
	case MessagePreVoteResponse, MessageVoteResponse:
		if m.Reject {
			add("no")
		} else {
			add("yes")
		}
	case MessageAppendRequest:
		add("after %d/%d entries [%d,%d) commit %d", m.PrevIndex, m.PrevTerm, m.First, m.Next, m.Commit)
	case MessageAppendResponse:
		if m.Reject {
			add("no match at %d, try %d/%d", m.PrevIndex, m.HintIndex, m.HintTerm)
		} else {
			add("match %d", m.Match)
		}
	case MessageHeartbeatRequest:
		add("round %d confirmed %d commit %d/%d", m.Round, m.Confirmed, m.Commit, m.PrevTerm)
	case MessageHeartbeatResponse:
		add("round %d", m.Round)
		if m.WantSnapshot {
			add("wants a snapshot")
		}
	case MessageSnapshotOffer:
		add("snapshot %d/%d", m.Snapshot.Index, m.Snapshot.Term)
	case MessageBootstrapRequest, MessageBootstrapResponse:
		switch {
		case m.Birth.IsZero():
			add("(no record yet)")
		case m.Birth.Complete:
			add("complete %s", encodeMembership(m.Birth.Membership))
		default:
			add("%s", encodeMembership(m.Birth.Membership))
		}
	case MessageRefusal:
		add("%s", m.Refusal)
	case MessageTransferRequest:
		add("log ends %d/%d", m.LastIndex, m.LastTerm)
	}
	return s
}
