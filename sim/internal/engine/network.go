package engine

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// network carries messages between servers, and between servers and clients. Its faults add up, so overlapping faults
// can end independently.
type network struct {
	world        *world
	lossRate     float64
	delayRate    float64
	repeatRate   float64
	misrouteRate float64
	garbageRate  float64
	cuts         []linkCut // the active partitions; an element is nil after its fault has ended
	scenario     scenario  // the scenario that may intercept messages; nil if none is running
	muted        *replica  // the replica whose Raft messages are lost without a report, or nil
	sick         sickLink
}

// linkCut reports whether messages from one host to another are blocked. The arguments are host numbers.
type linkCut func(from, to int) bool

// isLost decides whether a message that is sent now gets lost.
func (n *network) isLost(from, to int) bool {
	return n.isCut(from, to) || chance(n.world.netRand, n.lossRate)
}

func (n *network) isCut(from, to int) bool {
	for _, c := range n.cuts {
		if c != nil && c(from, to) {
			return true
		}
	}
	return false
}

// delay draws the travel time of a message. During FaultDelay, some messages take several election timeouts.
func (n *network) delay() time.Duration {
	r, p := n.world.netRand, n.world.plan
	d := p.DelayMax/20 + randomDuration(r, p.DelayMax)
	if chance(r, n.delayRate) {
		d += randomDuration(r, 4*p.ElectionTimeoutMax)
	}
	return d
}

// lateRemovalDelayMax is the maximum delay of a duplicate message that notifies a server of its removal.
const lateRemovalDelayMax = 10 * time.Second

// send sends a message to its recipient, subject to the current network faults.
func (n *network) send(from *host, m *raft.Message) {
	w := n.world
	w.addToDigest(uint64(m.Type)<<56 ^ uint64(m.From)<<48 ^ uint64(m.To)<<40 ^ uint64(m.Term)<<20 ^ uint64(m.Next+m.Match))
	to := w.findHost(m.To, m.ToStore)
	// If a notice names no store, look up its recipient in the sender's membership, as a real transport does.
	if m.Type == raft.MessageNotice && m.ToStore.IsZero() {
		if member, ok := from.replicas[m.Group-1].seen.membership.Member(m.To); ok {
			to = w.findHost(member.ID, member.Store)
		}
	}
	lost := to != nil && (n.isLost(from.number, to.number) || n.sick.drops(from, to, m))
	if w.fullTrace != nil {
		w.traceFull("%d to %d: group %d %s", m.From, m.To, m.Group, describeMessage(m, lost))
	}
	m.FromStore, m.FromRun = from.identity.Store, from.run
	if w.onSend != nil {
		w.onSend(*m)
	}
	if to == nil {
		return
	}
	if lost {
		n.reportUnreachable(from, m)
		return
	}
	if r := n.muted; r != nil && r.host == from && r.group == m.Group && m.Type != raft.MessageNotice {
		return
	}
	if n.scenario != nil && n.scenario.intercept(from, m) {
		return
	}
	n.deliver(*m, to, from)
	// Sometimes send a late duplicate of a removal message, which may arrive after the server was added again.
	if m.Type == raft.MessageRefusal && m.Refusal == raft.RefusalRemoved && chance(w.netRand, 0.5) {
		late := *m
		w.after(randomDuration(w.netRand, lateRemovalDelayMax), func() { n.deliver(late, to, from) })
	}
	if chance(w.netRand, n.repeatRate) {
		n.deliver(*m, to, from)
	}
	if chance(w.netRand, n.misrouteRate) {
		w.countSituation(sawMisrouted)
		n.misroute(*m, to)
	}
	if chance(w.netRand, n.garbageRate) {
		w.countSituation(sawGarbage)
		n.deliver(n.malform(*m), to, from)
	}
}

// deliver delivers a message after a delay, unless the recipient is down or cut off by then.
func (n *network) deliver(m raft.Message, to, from *host) {
	n.carry(from, to, streamOf(&m), blockBytes(m.Blocks), func() {
		// A real transport also drops messages for a store other than the one at the end of its connection.
		if !to.up || !m.ToStore.IsZero() && m.ToStore != to.identity.Store || n.isCut(from.number, to.number) {
			n.reportUnreachable(from, &m)
			return
		}
		to.after(0, func() { to.receive(m) })
	}, func() { n.reportUnreachable(from, &m) })
}

// reportUnreachable sometimes notifies the sender of a lost message, as a broken connection would.
func (n *network) reportUnreachable(from *host, m *raft.Message) {
	if !chance(n.world.netRand, 0.2) {
		return
	}
	if to := n.world.findHost(m.To, m.ToStore); to != nil && n.isCut(from.number, to.number) && n.isCut(to.number, from.number) {
		from.reportGone(to) // The report is false, as after the end of a proxy.
	}
	peer, group := raft.Member{ID: m.To, Store: m.ToStore}, m.Group
	from.after(n.delay(), func() {
		if group < 1 || int(group) > len(from.replicas) {
			return
		}
		if from.linksActive() {
			from.shared.MessagesLost(peer)
			return
		}
		r := from.replicas[group-1]
		r.inputs.Unreachable = append(r.inputs.Unreachable, peer)
		r.scheduleTurn()
	})
}

// reportGone usually reports to this host that another's process has ended. It does nothing in half of the seeds, as with
// a transport that has no such reports.
func (h *host) reportGone(gone *host) {
	w, peer := h.world, raft.Member{ID: gone.identity.Server, Store: gone.identity.Store}
	if w.plan.Seed/4%2 == 0 || h == gone || !h.up || !chance(w.goneRand, 0.9) {
		return
	}
	h.after(randomDuration(w.goneRand, 2*w.plan.DelayMax), func() {
		for _, r := range h.replicas {
			r.inputs.Gone = append(r.inputs.Gone, peer)
			r.scheduleTurn()
		}
	})
}

// receive queues a message for its group, like a transport and Server.Receive. It drops a message addressed to a
// different store, which happens if the host was reformatted after the message was sent.
func (h *host) receive(m raft.Message) {
	if m.Group < 1 || int(m.Group) > len(h.replicas) || !m.ToStore.IsZero() && m.ToStore != h.identity.Store {
		return
	}
	h.replicas[m.Group-1].enqueue(m)
}

func (r *replica) enqueue(m raft.Message) {
	if !r.host.receiveBeat(&m) {
		r.inputs.Messages = append(r.inputs.Messages, m)
		r.scheduleTurn()
	}
}

// invalidMessagePack is the only byte that begins no MessagePack value.
const invalidMessagePack = 0xc1

// misroute delivers a message to the wrong server or group. A correct transport drops a message for another server,
// because it compares the message with its connection, but the replica must drop the message too.
func (n *network) misroute(m raft.Message, meant *host) {
	w := n.world
	to := w.hosts[w.netRand.IntN(len(w.hosts))]
	if chance(w.netRand, 0.5) {
		to = meant // Deliver to the right server, but to the wrong group.
	}
	group := raft.GroupID(1 + w.netRand.IntN(w.plan.Groups))
	if to.id == m.To && group == m.Group {
		group = raft.GroupID(1 + int(m.Group)%w.plan.Groups)
	}
	// Corrupt a misdelivered notice, so that a replica that reads it reports an error. Wrongly reading a valid notice would
	// usually go undetected.
	if m.Type == raft.MessageNotice && len(m.Notice) > 0 && (to.id != m.To || group != m.Group) && w.plan.Seed%2 == 0 {
		m.Notice = []byte{m.Notice[0], invalidMessagePack}
	}
	w.after(n.delay(), func() {
		to.after(0, func() {
			if int(group) <= len(to.replicas) && (to != meant || group != m.Group) {
				to.replicas[group-1].enqueue(m)
			}
		})
	})
}

// malform corrupts a message in a way that internal/wire and the transports cannot detect, because they do not know the
// group or its history. Examples are an impossible term or index, a negative time, a sender equal to the recipient, a
// wrong store, a range that does not match the blocks, and an unknown type.
func (n *network) malform(m raft.Message) raft.Message {
	switch n.world.netRand.IntN(9) {
	case 0:
		m.Term = 1<<63 + 5
	case 1:
		m.PrevIndex = 1 << 62
	case 2:
		m.Time = -1
	case 3:
		m.From = m.To
	case 4:
		// Do not forge the store in a bootstrap message. Any store is valid there, so the forged one would become a
		// voter.
		if m.Type != raft.MessageBootstrapRequest && m.Type != raft.MessageBootstrapResponse {
			m.FromStore = raft.StoreID{0xee}
		}
	case 5:
		m.ToStore = raft.StoreID{0xdd}
		m.Term = 0
	case 6:
		m.Next = m.First + 7
		m.Type = raft.MessageAppendRequest
	case 7:
		m.Type = 99
	case 8:
		m.Term = 0
	}
	return m
}

// startNetworkFault starts a network fault, and returns the function that ends it. It returns nil if f is not a network
// fault.
func (w *world) startNetworkFault(f *Fault, who int) (end func()) {
	n := w.net
	add := func(field *float64) func() {
		*field += f.X
		return func() { *field = max(0, *field-f.X) }
	}
	side := func(number int) bool { return f.N>>(number-1)&1 == 1 }
	apart := func(a, b, most int) bool { return max(a, b)-min(a, b) > most }
	last := len(w.hosts)
	switch f.Kind {
	case FaultLoss:
		return add(&n.lossRate)
	case FaultDelay:
		return add(&n.delayRate)
	case FaultRepeat:
		return add(&n.repeatRate)
	case FaultMisroute:
		return add(&n.misrouteRate)
	case FaultGarbage:
		return add(&n.garbageRate)
	case FaultPartition:
		return n.addCut(func(from, to int) bool { return side(from) != side(to) })
	case FaultOneWay:
		other := f.N%w.plan.Servers + 1
		return n.addCut(func(from, to int) bool { return from == other && to == who })
	case FaultBridge:
		return n.addCut(func(from, to int) bool { return side(from) != side(to) && from != who && to != who })
	case FaultChain:
		return n.addCut(func(from, to int) bool { return apart(from, to, 1) })
	case FaultRing:
		return n.addCut(func(from, to int) bool { return apart(from, to, 1) && !apart(from, to, last-2) })
	case FaultIsolate:
		if h := w.faultTarget(&Fault{Server: leaderServer, N: f.N}); f.N%3 == 0 && h != nil {
			return n.startLateVoteScenario(h)
		}
		return n.addCut(func(from, to int) bool { return from == who || to == who })
	case FaultRejoin:
		end := n.addCut(func(from, to int) bool { return from == who || to == who })
		return func() {
			end()
			w.hosts[who-1].truncationHang = 3 * f.For
		}
	case FaultDiverge:
		other := f.N%w.plan.Servers + 1
		if h := w.hosts[other-1]; h.up && other != who {
			h.diskHungUntil = max(h.diskHungUntil, min(w.now+f.For+2*w.plan.ElectionTimeoutMax, startTime+w.plan.Trouble))
		}
		few := func(number int) bool { return number == who || number == other }
		return n.addCut(func(from, to int) bool { return few(from) != few(to) })
	case FaultMute:
		return n.addCut(func(from, _ int) bool { return from == who })
	}
	return nil
}

func (n *network) addCut(c linkCut) func() {
	n.cuts = append(n.cuts, c)
	at := len(n.cuts) - 1
	return func() { n.cuts[at] = nil }
}

// endFaults ends all network faults.
func (n *network) endFaults() { *n = network{world: n.world} }
