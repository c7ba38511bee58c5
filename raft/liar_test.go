package raft

import (
	"fmt"
	"math"
	"reflect"
	"time"
)

// liar calls hints between any two inputs of a turn. It also does the server's part in making a group quiet.
type liar struct {
	c        *cluster
	lies     []string // lies has the names of the hints and partialHints of this run.
	getters  []string
	rate     float64 // rate is the chance of a lie between two inputs.
	wild     bool    // wild allows the extreme values of each type.
	onDemand bool
	turnAt   map[ServerID]time.Duration
	counts   *lieCounters
}

// lieCounters shows that the runs reach the situations in which a lie could do harm.
type lieCounters struct {
	byName                            map[string]int
	toQuietNodes, getters, leasesSeen int
}

// partialHints are inputs that must be true, but in which the named part may be false.
var partialHints = map[string]func(l *liar, h *host){
	"KeepQuiet/contacts": func(l *liar, h *host) {
		h.node.KeepQuiet(l.now(), 0, l.value(h, reflect.TypeFor[[]Contact]()).Interface().([]Contact))
	},
	"Fetched/offset": func(l *liar, h *host) {
		m := l.member()
		h.node.Fetched(l.now(), m.ID, m.Store, pick(l, h.disk.snapshot, h.disk.previousSnapshot), l.number(int64(h.node.commit)))
	},
	"Applied/due": func(l *liar, h *host) {
		if !h.config.Witness {
			h.node.Applied(l.now(), h.machine.index, l.number(h.machine.time), l.c.chance(0.5))
		}
	},
	"Config/timing": func(l *liar, h *host) { // The change takes effect at the next start.
		g, ms := &h.config, time.Millisecond
		g.ElectionTimeoutMin = 300 * ms
		g.ElectionTimeoutMax = pick(l, 301*ms, 600*ms, 3000*ms)
		g.HeartbeatInterval = pick(l, 10*ms, 60*ms, 100*ms)
		g.JoinTimeout = pick(l, 1, 300*ms, time.Minute)
		g.Priority = pick[uint8](l, 0, 1, 255)
		g.Seed = pick[uint64](l, 0, 1)
		g.MessageBytesMax, g.InflightBytesMax = pick(l, 1, 300), pick(l, 300, 9000)
		g.InflightMessagesMax, g.UncommittedBytesMax = pick(l, 1, 256), pick(l, 9000, 1<<30)
	},
	"OfferStream/withdraw": func(l *liar, h *host) { h.node.OfferStream(l.now(), l.member(), SnapshotMeta{}) },
	"Quarantine/healthy":   func(l *liar, h *host) { h.node.Quarantine(l.c.chance(0.3)) },
}

func pick[T any](l *liar, from ...T) T { return from[l.c.rng.IntN(len(from))] }

func (l *liar) maybeLie(h *host) {
	for l != nil && l.c.chance(l.rate) {
		l.lie(h)
	}
}

func (l *liar) lie(h *host) {
	name := pick(l, l.lies...)
	l.counts.byName[name]++
	if h.node.quiet.on {
		l.counts.toQuietNodes++
	}
	before := coreOf(h.node)
	if call := partialHints[name]; call != nil {
		l.c.logf("%d: LIE %s", h.id, name)
		call(l, h)
	} else {
		l.call(h, name)
	}
	// This finds a faulty hint at once, even if no run would turn the fault into a loss.
	after := coreOf(h.node)
	mayChangeCore := name == "Tick" // A Tick may start an election, or append a clock entry.
	if !mayChangeCore && (after.fixed != before.fixed || after.leaseEnd > before.leaseEnd) {
		l.c.fail("the hint %s has changed what safety depends on", name)
	}
	if l.c.chance(0.02) {
		l.checkGetter(h, pick(l, l.getters...))
	}
}

func (l *liar) checkGetter(h *host, name string) {
	l.counts.getters++
	before := fingerprint(h.node)
	l.call(h, name)
	if fingerprint(h.node) != before {
		l.c.fail("the getter %s has changed the Node", name)
	}
}

// core is the part of a Node on which safety depends. A hint may shorten the lease, and must leave the rest alone.
type core struct {
	fixed    [16]byte
	leaseEnd time.Duration
}

func coreOf(n *Node) core {
	e, l := &n.election, &n.leadership
	fixed := []any{
		n.hardState, n.role, n.terms, n.commit, n.memberships, n.snapshot, n.switchingTo, n.saves.durableEnd, n.saves.lastCompleted,
		e.promised, e.promisedAt, e.votes, l.noopIndex, l.round, l.confirmedRound, l.reads,
	}
	for _, p := range l.progress {
		fixed = append(fixed, p.match, p.confirmedRound, p.promise, p.lostLog)
	}
	if l.leaseDisabled {
		return core{fixed: fingerprint(fixed)}
	}
	return core{fingerprint(fixed), l.leaseEnd}
}

// call invokes a method with false arguments. It makes them by reflection, so a new hint needs only its name in doc.go.
func (l *liar) call(h *host, name string) {
	method := reflect.ValueOf(h.node).MethodByName(name)
	args := make([]reflect.Value, method.Type().NumIn())
	for k := range args {
		t := method.Type().In(k)
		isNow := k == 0 && t == reflect.TypeFor[time.Duration]() && name != "SetStorageProgress"
		switch {
		case isNow:
			args[k] = reflect.ValueOf(l.now())
		case t == reflect.TypeFor[StoreID]() && l.c.chance(0.9):
			args[k] = reflect.ValueOf(storeOf(args[k-1].Interface().(ServerID), 1))
		default:
			args[k] = l.value(h, t)
		}
	}
	if l.c.transcript != nil {
		l.c.logf("%d: LIE %s%+v", h.id, name, args)
	}
	method.Call(args)
}

// now returns the current time, or sometimes a stale one.
func (l *liar) now() time.Duration {
	if l.c.chance(0.1) {
		return max(0, l.c.now-l.c.randomDuration([2]time.Duration{0, time.Second}))
	}
	return l.c.now
}

func (l *liar) member() Member {
	id := ServerID(l.c.rng.IntN(len(l.c.hosts) + 2))
	return Member{ID: id, Store: storeOf(id, 1)}
}

// number returns a value that is most often near a plausible one.
func (l *liar) number(near int64) int64 {
	if l.wild && l.c.chance(0.2) {
		return pick(l, -1, math.MinInt64, math.MaxInt64, math.MaxInt64/2, int64(l.c.rng.Uint64()))
	}
	return pick(l, near, near, near+1, max(0, near-1), near+l.c.rng.Int64N(5), 0, 1, l.c.rng.Int64N(2*min(max(near, 0), 1<<60)+9))
}

// value returns a false value of the given type.
func (l *liar) value(h *host, t reflect.Type) reflect.Value {
	c, n := l.c, h.node
	var v any
	switch reflect.Zero(t).Interface().(type) {
	case bool:
		v = c.chance(0.4)
	case string:
		v = pick(l, "", "a lie")
	case ServerID:
		v = pick(l, l.member().ID, l.member().ID, n.leader.id)
	case StoreID:
		v = pick(l, StoreID{}, l.member().Store)
	case Member:
		v = pick(l, l.member(), Member{ID: n.leader.id, Store: n.leader.store})
	case time.Duration:
		v = time.Duration(l.number(int64(pick(l, c.now, c.now-time.Second, c.now+time.Second, time.Millisecond, time.Second, time.Minute))))
	case int64:
		v = l.number(pick(l, int64(n.commit), int64(c.now), int64(c.now+time.Hour)))
	case Index:
		v = Index(l.number(int64(pick(l, n.commit, n.terms.last(), n.snapshot.Index))))
	case Term:
		v = Term(l.number(int64(n.hardState.Term)))
	case Round:
		v = Round(l.number(int64(max(n.leadership.round, n.election.confirmedRound))))
	case []Send:
		v = make([]Send, 0, c.rng.IntN(4))
	case *Message:
		v = &Message{Type: MessageType(c.rng.IntN(16)), Term: n.hardState.Term, PrevIndex: n.commit, Commit: n.commit}
	case func(Member) LinkState:
		v = func(Member) LinkState { return pick(l, LinkUp, LinkUp, LinkUp, LinkDown, LinkNone) }
	case Sleep:
		if c.chance(0.7) { // A lie that is believed tests more than one that is not.
			v = Sleep{
				Peer: Member{ID: n.leader.id, Store: n.leader.store}, Term: n.hardState.Term, Index: n.terms.last(), Full: n.diskFull,
				Priority: n.config.Priority, Round: l.value(h, reflect.TypeFor[Round]()).Interface().(Round),
			}
		}
	case SnapshotMeta: // It names the last entry, which may not be committed.
		at := n.memberships[len(n.memberships)-1]
		v = pick(l, n.snapshot, n.install.Snapshot, SnapshotMeta{
			Group: DefaultGroup, Index: n.terms.last(), Term: n.terms.lastTerm(), Membership: at.Membership, MembershipIndex: at.Index, Size: 1000,
		})
	}
	if v != nil {
		return reflect.ValueOf(v)
	}
	return l.valueByKind(h, t)
}

func (l *liar) valueByKind(h *host, t reflect.Type) reflect.Value {
	out := reflect.New(t).Elem()
	switch t.Kind() {
	case reflect.Struct:
		for k := range t.NumField() {
			out.Field(k).Set(l.value(h, t.Field(k).Type))
		}
	case reflect.Slice:
		for range l.c.rng.IntN(4) {
			out = reflect.Append(out, l.value(h, t.Elem()))
		}
	default:
		out.Set(reflect.ValueOf(l.number(pick[int64](l, 0, 2, 300))).Convert(t))
	}
	return out
}

// afterTurn checks every lease and the cluster time, and lets an idle leader go quiet.
func (l *liar) afterTurn(h *host) {
	if l == nil {
		return
	}
	c := l.c
	l.turnAt[h.id] = c.now
	if err := l.checkLeasesAndTime(h); err != nil {
		c.fail("%v", err)
	}
	if c.now < h.node.IdleAt() || !c.chance(0.5) {
		return
	}
	sleeps, quiet := h.node.Sleep(c.now, func(Member) LinkState { return pick(l, LinkUp, LinkUp, LinkUp, LinkDown) })
	if !quiet {
		return
	}
	c.logf("%d: quiet", h.id)
	wake := func(h *host) { h.node.Wake(c.now) }
	c.schedule(c.now+c.randomDuration([2]time.Duration{0, 3 * time.Second}), h.id, h.run, wake)
	for _, s := range sleeps {
		to := s.Peer.ID
		s.Peer = Member{ID: h.id, Store: h.disk.store}
		c.schedule(c.now+c.randomDuration(c.timing.networkDelay), to, c.host(to).run, func(h *host) { h.node.FollowSleep(c.now, s) })
		c.schedule(c.now+c.randomDuration([2]time.Duration{0, 3 * time.Second}), to, c.host(to).run, wake)
	}
}

func (l *liar) checkLeasesAndTime(h *host) error {
	c := l.c
	// Cluster time ends sessions and locks, so it must not run ahead of real time.
	if at := time.Duration(h.node.clock.clusterTime); at > c.now {
		return fmt.Errorf("the cluster time of server %d is %v, which is ahead of real time", h.id, at)
	}
	for _, other := range c.hosts {
		if other.node == nil || other.node.role != RoleLeader || other.node.leadership.leaseEnd <= c.now {
			continue
		}
		n := *other.node // Use a copy, so that the check does not move the Node's clock.
		n.clock.now = c.now
		if index, ok := n.currentLease(); ok {
			l.counts.leasesSeen++
			if index < c.history.commitMax {
				return fmt.Errorf("server %d has a lease at %d, when %d was committed", other.id, index, c.history.commitMax)
			}
		}
	}
	return nil
}
