package sim

import (
	"math/rand/v2"
	"slices"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// repair is a server that replaces its own damaged store. Package config does the same with files and a client;
// raft.Repair decides for both. A server with several groups needs the consent of each.
type repair struct {
	raft.Repair
	w                  *world
	old                *host
	replacement        *host  // runs on the new store; nil: the old one was not moved
	done               []bool // by group: nothing is left to do
	abandoned          []bool // by group: the old store is no member any more, and the new one is none
	requestCount       []int  // by group: how often something was asked; only the latest answer counts
	firstAnswerDropped bool   // the answer to its first change was lost, so that it asked again while the change was open

	addedByOperator []raft.GroupID // to which an operator has asked to add the new store before it was a member
}

// addRepairs decides whether servers repair themselves, and damages some stores for them.
func (p *Plan) addRepairs(r *rand.Rand) {
	if p.Spares == 0 || r.IntN(2) == 0 {
		return
	}
	p.Repairs = true
	for range 2 {
		p.addFault(p.randomFault(r, pick(r, FaultRotLog, FaultRotSyncMarker, FaultRotIdentity)))
	}
}

// startRepair begins a repair, if the plan has servers do that.
func (h *host) startRepair() {
	w := h.w
	if !w.plan.Repairs || h.replacement != nil {
		return
	}
	p := &repair{w: w, old: h, done: make([]bool, w.plan.Groups), abandoned: make([]bool, w.plan.Groups), requestCount: make([]int, w.plan.Groups)}
	p.Server, p.Address, p.Old = h.id, address(h.number), h.identity.Store
	w.repairs = append(w.repairs, p)
	p.retryLater(0) // it is in the middle of its start
}

// requestMembers asks the leader of a group who the members are.
func (p *repair) requestMembers(g int) {
	w := p.w
	if w.failure != nil || p.done[g] {
		return
	}
	r := w.claimedLeader(g)
	if r == nil || !r.seen.born || p.replacement == nil && len(w.hosts) >= hostsMax {
		p.retryLater(g)
		return
	}
	r.in.Barrier(r.core.MembersAfter(p.newCompletion(g, func(result []byte, err error) {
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
	p.w.after(p.w.plan.ElectionTimeoutMin, func() { p.requestMembers(g) })
}

func (p *repair) stop() {
	for g := range p.done {
		p.done[g], p.abandoned[g] = true, true
	}
}

// requestPlan asks whether the leader would allow the change. When all groups do, the old store is moved away.
func (p *repair) requestPlan(g int, r *replica, at raft.MembershipAt) {
	p.New = storeOf(len(p.w.hosts)+1, 1)
	r.in.PlanMembership(p.Change(at), p.newCompletion(g, func(result []byte, err error) {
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

// switchToNewStore begins with the new store.
func (p *repair) switchToNewStore() {
	w := p.w
	if len(w.hosts) >= hostsMax {
		p.retryLater(0)
		return
	}
	p.replacement = w.addHost(p.old.id)
	p.New = p.replacement.identity.Store
	p.Address = address(p.replacement.number)
	p.replacement.joinsLater, p.replacement.startScheduled = true, true
	if p.old.replacement == nil { // an operator may be about to replace it, too
		p.old.replacement = p.replacement
	}
	w.traceBoth("server %v moves its damaged store away, and continues as server %v", p.old, p.replacement)
	p.replacement.start()
	for g := range p.done {
		p.retryLater(g)
	}
}

// requestReplacement has the new store become a member.
func (p *repair) requestReplacement(g int, r *replica, at raft.MembershipAt) {
	switch p.Next(at, true, nil) {
	case raft.RepairDone:
		p.done[g] = true
		p.w.countSituation(sawRepaired)
		if !p.hasJoined(g) { // a change that is open may be given up, and nobody would ask again
			p.w.fail(checkRepaired, "group %d: server %v has ended its repair before it was a member", p.w.oracle.groups[g].group, p.replacement)
		}
	case raft.RepairStop:
		p.done[g], p.abandoned[g] = true, true
	default:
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
			p.w.after(p.w.plan.ElectionTimeoutMin/16, func() { p.requestMembers(g) })
		}
		r.in.ChangeMembership(c, p.newCompletion(g, then))
		r.scheduleTurn()
	}
}

// hasJoined reports whether a finished change has made the new store a member of a group.
func (p *repair) hasJoined(g int) bool {
	return slices.ContainsFunc(p.w.oracle.groups[g].memberships, func(at raft.MembershipAt) bool {
		return !at.Membership.Changing() && p.replacement.isAmong(at.Membership.Members())
	})
}

// newCompletion returns the Completion of a request to a group's leader. If that one crashes, the next one is asked.
func (p *repair) newCompletion(g int, then func(result []byte, err error)) repairCompletion {
	p.requestCount[g]++
	n := p.requestCount[g]
	p.w.after(p.w.plan.JoinTimeout+p.w.plan.ElectionTimeoutMax, func() {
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

// repairCompletion is the Completion of such a request.
type repairCompletion struct {
	p    *repair
	then func(result []byte, err error)
}

// Complete implements server.Completion. What follows is asked for outside of the turn that answers.
func (a repairCompletion) Complete(result []byte, err error) {
	result = slices.Clone(result)
	a.p.w.after(0, func() { a.then(result, err) })
}

var _ server.Completion = repairCompletion{}

// pendingRepair says which server has not come back after its store was found damaged.
func (w *world) pendingRepair() string {
	for _, p := range w.repairs {
		if p.replacement == nil && slices.Contains(p.done, false) && len(w.hosts) < hostsMax {
			return sprintf("server %v has a damaged store, and has not replaced it", p.old)
		}
		for g, o := range w.oracle.groups {
			if p.replacement != nil && !p.abandoned[g] && !p.hasJoined(g) {
				return sprintf("group %d: server %v has replaced its damaged store, but the new store never became a member", o.group, p.replacement)
			}
		}
	}
	return ""
}

// recordOperatorChanges notes the new stores that an operator adds. Where those end up is not the decision of their repair.
func (w *world) recordOperatorChanges(group raft.GroupID, changes []raft.Change) {
	for _, p := range w.repairs {
		named := func(c raft.Change) bool { return c.Member.Store == p.New }
		if p.replacement != nil && !p.hasJoined(int(group-1)) && slices.ContainsFunc(changes, named) {
			p.addedByOperator = append(p.addedByOperator, group)
		}
	}
}

// checkRepairsReplacedOwnStore holds repairs to the store that they were for. An operator may later remove the new store and add it again.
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
