package engine

import (
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// repair simulates a server that replaces its own damaged store. As in a real server, raft.Repair makes the decisions. If
// the server has several groups, each group's leader must allow the replacement.
type repair struct {
	raft.Repair
	world        *world
	old          *host
	replacement  *host  // the host with the new store; nil until the old store has been moved away
	done         []bool // by group: the repair has nothing left to do
	abandoned    []bool // by group: the repair has stopped, and neither the old nor the new store is a member
	requestCount []int  // by group: a counter that identifies the latest request; older answers are ignored
	// firstAnswerDropped is set once the answer to the first change has been dropped. That makes the repair retry while
	// its change is still in progress.
	firstAnswerDropped bool

	addedByOperator []raft.GroupID // the groups in which the operator asked to add the new store before it was a member
}

// addRepairs decides whether servers repair themselves. If they do, it adds faults that damage stores.
func (p *Plan) addRepairs(r *rand.Rand) {
	if p.Spares == 0 || r.IntN(2) == 0 {
		return
	}
	p.Repairs = true
	for range 2 {
		p.addFault(p.randomFault(r, pick(r, FaultRotLog, FaultRotSyncMarker, FaultRotIdentity)))
	}
}

// startRepair starts a repair, if the plan enables repairs. Several groups may find the damage, but a server runs only
// one repair at a time.
func (h *host) startRepair() {
	w := h.world
	running := slices.ContainsFunc(w.repairs, func(p *repair) bool { return p.old == h && slices.Contains(p.done, false) })
	if !w.plan.Repairs || h.replacement != nil || running {
		return
	}
	p := h.newRepair()
	w.repairs = append(w.repairs, p)
	if w.plan.Seed%3 == 0 && !w.faultsEnded && len(w.hosts) < hostsMax && w.isMember(0, h) {
		// Let the operator replace the store first. The repair must then leave the new store alone.
		w.orderReplacement(h, &AdminRequest{At: w.now}, false)
		w.after(5*w.plan.ElectionTimeoutMax, func() { p.requestMembers(0) })
		return
	}
	p.retryLater(0) // Begin after a delay, because the server may still be starting.
}

func (h *host) newRepair() *repair {
	w := h.world
	p := &repair{world: w, old: h, done: make([]bool, w.plan.Groups), abandoned: make([]bool, w.plan.Groups), requestCount: make([]int, w.plan.Groups)}
	p.Server, p.Address, p.Old = h.id, address(h.number), h.identity.Store
	return p
}

// checkLateRepair starts the repair of a store that has already been replaced. The repair must leave its store in place.
// The replacement is cut off meanwhile, because the leader itself refuses to replace a voter that it can reach.
func (w *world) checkLateRepair() {
	if w.failure != nil || !w.plan.Repairs {
		return
	}
	k := slices.IndexFunc(w.hosts, (*host).isReplacedByFollower)
	if k < 0 || !w.allMembersHealthy(0) {
		return
	}
	old, timeout := w.hosts[k], w.plan.ElectionTimeoutMax
	w.traceBoth("server %v starts a repair while its replacement, server %v, is cut off", old, old.replacement)
	end := w.net.addCut(func(from, _ int) bool { return from == old.replacement.number })
	w.runUntil(w.now + timeout + w.plan.HeartbeatInterval)
	p := old.newRepair()
	p.requestMembers(0)
	w.runUntil(w.now + timeout/2)
	p.stop()
	end()
	if w.failure == nil && p.replacement != nil {
		w.fail(checkRepaired, "server %v has begun to replace its store, although server %v has already taken its place", old, old.replacement)
	}
	w.runUntil(w.now + settleTimeouts*timeout)
	w.waitFor(convergenceTimeout, checkConverges, w.convergenceCondition())
}

// isReplacedByFollower reports whether h's replacement has taken its place as a follower in every group, and each group
// has a majority without that follower.
func (h *host) isReplacedByFollower() bool {
	w := h.world
	if h.replacement == nil {
		return false
	}
	otherIntact := func(v raft.Member) bool { return v.ID != h.id && w.hostOf(v).hasIntactStore() }
	for g := range w.oracle.groups {
		r := w.leaderOf(g)
		if r == nil || r.host == h.replacement || w.isMember(g, h) || !w.isMember(g, h.replacement) || !hasQuorum(r.seen.membership, otherIntact) {
			return false
		}
	}
	return true
}

// requestMembers asks the leader of group g for the membership, and continues the repair with the answer.
func (p *repair) requestMembers(g int) {
	w := p.world
	if w.failure != nil || p.done[g] {
		return
	}
	r := w.claimedLeader(g)
	if r == nil || !r.seen.born || p.replacement == nil && len(w.hosts) >= hostsMax {
		p.retryLater(g)
		return
	}
	r.inputs.Barrier(r.core.MembersAfter(p.newCompletion(g, func(result []byte, err error) {
		at, malformed := server.ParseMembership(result)
		switch {
		case err != nil || malformed != nil:
			p.retryLater(g)
		case p.replacement == nil:
			p.requestPlan(g, r, at)
		default:
			p.requestReplacement(g, r, at)
		}
	})))
	r.scheduleTurn()
}

func (p *repair) retryLater(g int) {
	p.world.after(p.world.plan.ElectionTimeoutMin, func() { p.requestMembers(g) })
}

func (p *repair) stop() {
	for g := range p.done {
		p.done[g], p.abandoned[g] = true, true
	}
}

// requestPlan asks whether the leader would allow the replacement. Once all groups allow it, the old store is moved
// away.
func (p *repair) requestPlan(g int, r *replica, at raft.MembershipAt) {
	p.New = storeOf(len(p.world.hosts)+1, 1)
	r.inputs.PlanMembership(p.Change(at), p.newCompletion(g, func(result []byte, err error) {
		plan, malformed := server.ParsePlan(result)
		if err != nil || malformed != nil {
			p.retryLater(g)
			return
		}
		switch p.Next(at, false, plan.Refused) {
		case raft.RepairMove:
			if g+1 < len(p.done) {
				p.requestMembers(g + 1)
			} else {
				p.switchToNewStore()
			}
		case raft.RepairStop:
			p.stop()
		default:
			p.retryLater(g)
		}
	}))
	r.scheduleTurn()
}

// switchToNewStore starts a host with a new store in place of the damaged one.
func (p *repair) switchToNewStore() {
	w := p.world
	if len(w.hosts) >= hostsMax {
		p.retryLater(0)
		return
	}
	p.replacement = w.addHost(p.old.id)
	p.replacement.program = p.old.program // The process, and so its release, stays the same.
	p.New = p.replacement.identity.Store
	p.Address = address(p.replacement.number)
	p.replacement.joinsLater, p.replacement.startScheduled = true, true
	if p.old.replacement == nil { // Keep a replacement that the operator has already begun.
		p.old.replacement = p.replacement
	}
	w.traceBoth("server %v moves its damaged store away, and continues as server %v", p.old, p.replacement)
	p.replacement.start()
	for g := range p.done {
		p.retryLater(g)
	}
}

// requestReplacement asks the leader to make the new store a member in place of the old one.
func (p *repair) requestReplacement(g int, r *replica, at raft.MembershipAt) {
	switch p.Next(at, true, nil) {
	case raft.RepairDone:
		p.done[g] = true
		p.world.countSituation(sawRepaired)
		// Require a completed change: one in progress can still be abandoned, and a finished repair would not retry it.
		if !p.hasJoined(g) {
			p.world.fail(checkRepaired, "group %d: server %v has ended its repair before it was a member", p.world.oracle.groups[g].group, p.replacement)
		}
	case raft.RepairStop:
		p.done[g], p.abandoned[g] = true, true
	default:
		if p.needsSavedMarks(at.Membership) {
			p.done[g], p.abandoned[g] = true, true
			return
		}
		c := p.Change(at)
		after, ok := r.possibleMemberships(c.Changes)
		if !ok {
			p.retryLater(g)
			return
		}
		r.requestedMemberships = append(r.requestedMemberships, after...)
		then := func([]byte, error) { p.retryLater(g) }
		if !p.firstAnswerDropped {
			p.firstAnswerDropped, then = true, func([]byte, error) {}
			p.world.after(p.world.plan.ElectionTimeoutMin/16, func() { p.requestMembers(g) })
		}
		r.inputs.ChangeMembership(c, p.newCompletion(g, then))
		r.scheduleTurn()
	}
}

// needsSavedMarks reports whether a witness would join while another member is damaged. The leader must know that member's
// release. A real one has it from the saved marks, which simulated servers lack.
func (p *repair) needsSavedMarks(m raft.Membership) bool {
	isDamaged := func(other raft.Member) bool { return other.ID != p.Server && !p.world.hostOf(other).hasIntactStore() }
	return p.replacement.witness && slices.ContainsFunc(m.Members(), isDamaged)
}

// hasJoined reports whether a completed change has made the new store a member of group g.
func (p *repair) hasJoined(g int) bool {
	return slices.ContainsFunc(p.world.oracle.groups[g].memberships, func(at raft.MembershipAt) bool {
		return !at.Membership.Changing() && p.replacement.isAmong(at.Membership.Members())
	})
}

// newCompletion returns the Completion for a request to the leader of group g. If no answer arrives in time, for
// example after a crash, the repair asks the next leader.
func (p *repair) newCompletion(g int, then func(result []byte, err error)) repairCompletion {
	p.requestCount[g]++
	n := p.requestCount[g]
	p.world.after(p.world.plan.JoinTimeout+p.world.plan.ElectionTimeoutMax, func() {
		if p.requestCount[g] == n {
			p.requestCount[g]++
			p.requestMembers(g)
		}
	})
	return repairCompletion{p, func(result []byte, err error) {
		if p.requestCount[g] == n {
			p.requestCount[g]++
			then(result, err)
		}
	}}
}

// repairCompletion is the Completion of a request that a repair has sent.
type repairCompletion struct {
	repair *repair
	then   func(result []byte, err error)
}

// Complete implements server.Completion. The repair continues in a separate event, outside the replica's turn.
func (a repairCompletion) Complete(result []byte, err error) {
	result = slices.Clone(result)
	a.repair.world.after(0, func() { a.then(result, err) })
}

var _ server.Completion = repairCompletion{}

// pendingRepair names a server that has not rejoined after its store was found damaged, or returns "".
func (w *world) pendingRepair() string {
	for _, p := range w.repairs {
		if p.replacement == nil && slices.Contains(p.done, false) && len(w.hosts) < hostsMax {
			return sprintf("server %v has a damaged store, and has not replaced it", p.old)
		}
		if p.replacementWasDamaged() {
			continue
		}
		for g, o := range w.oracle.groups {
			if p.replacement != nil && !p.abandoned[g] && !p.hasJoined(g) {
				return sprintf("group %d: server %v has replaced its damaged store, but the new store never became a member", o.group, p.replacement)
			}
		}
	}
	return ""
}

// replacementWasDamaged reports whether the new store was damaged too. Such a store cannot finish joining. A real server
// needs an operator in that case, because it does not repair itself twice.
func (p *repair) replacementWasDamaged() bool {
	return slices.ContainsFunc(p.world.repairs, func(later *repair) bool { return later.old == p.replacement })
}

// recordOperatorChanges records that the operator is adding a repair's new store. The repair is then not responsible
// for how that store joins.
func (w *world) recordOperatorChanges(group raft.GroupID, changes []raft.Change) {
	for _, p := range w.repairs {
		named := func(c raft.Change) bool { return c.Member.Store == p.New }
		if p.replacement != nil && !p.hasJoined(int(group-1)) && slices.ContainsFunc(changes, named) {
			p.addedByOperator = append(p.addedByOperator, group)
		}
	}
}

// checkRepairsReplacedOwnStore checks that each repair has replaced its own damaged store and no other. Only the new
// store's first membership is checked, because the operator may later remove it and add it again.
func (w *world) checkRepairsReplacedOwnStore() {
	for _, p := range w.repairs {
		for g, o := range w.oracle.groups {
			if p.replacement == nil || p.abandoned[g] || slices.Contains(p.addedByOperator, o.group) {
				continue
			}
			first := slices.IndexFunc(o.memberships, func(at raft.MembershipAt) bool { return p.replacement.isAmong(at.Membership.Members()) })
			if first > 0 && !p.old.isAmong(o.memberships[first-1].Membership.Members()) {
				w.fail(checkRepaired, "group %d: server %v has replaced a store other than its damaged one", o.group, p.replacement)
			}
		}
	}
}
