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
	w     *world
	old   *host
	heir  *host  // runs on the new store; nil: the old one was not moved
	done  []bool // by group: nothing is left to do
	over  []bool // by group: the old store is no member any more, and the new one is none
	asked []int  // by group: how often something was asked; only the latest answer counts
	lost  bool   // the answer to its first change was lost, so that it asked again while the change was open

	added []raft.GroupID // to which an operator has asked to add the new store before it was a member
}

// plantRepairs decides whether servers repair themselves, and damages some stores for them.
func (p *Plan) plantRepairs(r *rand.Rand) {
	if p.Spares == 0 || r.IntN(2) == 0 {
		return
	}
	p.Repairs = true
	for range 2 {
		p.plant(p.fault(r, pick(r, FaultRotLog, FaultRotWitness, FaultRotIdentity)))
	}
}

// repairItself begins a repair, if the plan has servers do that.
func (h *host) repairItself() {
	w := h.w
	if !w.plan.Repairs || h.heir != nil {
		return
	}
	p := &repair{w: w, old: h, done: make([]bool, w.plan.Groups), over: make([]bool, w.plan.Groups), asked: make([]int, w.plan.Groups)}
	p.Server, p.Address, p.Old = h.id, address(h.number), h.identity.Store
	w.repairs = append(w.repairs, p)
	p.later(0) // it is in the middle of its start
}

// ask asks the leader of a group who the members are.
func (p *repair) ask(g int) {
	w := p.w
	if w.failure != nil || p.done[g] {
		return
	}
	r := w.leading(g)
	if r == nil || !r.seen.born || p.heir == nil && len(w.hosts) >= hostsMax {
		p.later(g)
		return
	}
	r.in.Barrier(r.r.MembersAfter(p.answer(g, func(result []byte, err error) {
		at, malformed := server.ParseMembership(result)
		switch {
		case err != nil || malformed != nil:
			p.later(g)
		case p.heir == nil:
			p.plan(g, r, at)
		default:
			p.replace(g, r, at)
		}
	})))
	r.poke()
}

func (p *repair) later(g int) { p.w.after(p.w.plan.ElectionTimeoutMin, func() { p.ask(g) }) }

func (p *repair) stop() {
	for g := range p.done {
		p.done[g], p.over[g] = true, true
	}
}

// plan asks whether the leader would allow the change. When all groups do, the old store is moved away.
func (p *repair) plan(g int, r *replica, at raft.MembershipAt) {
	p.New = storeOf(len(p.w.hosts)+1, 1)
	r.in.PlanMembership(p.Change(at), p.answer(g, func(result []byte, err error) {
		plan, malformed := server.ParsePlan(result)
		if err != nil || malformed != nil {
			p.later(g)
			return
		}
		switch p.Next(at, false, plan.Refused) {
		case raft.RepairMove:
			if g+1 < len(p.done) {
				p.ask(g + 1)
			} else {
				p.move()
			}
		case raft.RepairStop:
			p.stop()
		default:
			p.later(g)
		}
	}))
	r.poke()
}

// move begins with the new store.
func (p *repair) move() {
	w := p.w
	if len(w.hosts) >= hostsMax {
		p.later(0)
		return
	}
	p.heir = w.addHost(p.old.id)
	p.New = p.heir.identity.Store
	p.Address = address(p.heir.number)
	p.heir.joins, p.heir.began = true, true
	if p.old.heir == nil { // an operator may be about to replace it, too
		p.old.heir = p.heir
	}
	w.note("server %v moves its damaged store away, and continues as server %v", p.old, p.heir)
	p.heir.start()
	for g := range p.done {
		p.later(g)
	}
}

// replace has the new store become a member.
func (p *repair) replace(g int, r *replica, at raft.MembershipAt) {
	switch p.Next(at, true, nil) {
	case raft.RepairDone:
		p.done[g] = true
		p.w.saw(sawRepaired)
		if !p.joined(g) { // a change that is open may be given up, and nobody would ask again
			p.w.fail(checkRepaired, "group %d: server %v has ended its repair before it was a member", p.w.oracle.groups[g].group, p.heir)
		}
	case raft.RepairStop:
		p.done[g], p.over[g] = true, true
	default:
		c := p.Change(at)
		after, ok := r.outcomes(c.Changes)
		if !ok {
			p.later(g)
			return
		}
		r.wants = append(r.wants, after...)
		then := func([]byte, error) { p.later(g) }
		if !p.lost {
			p.lost, then = true, func([]byte, error) {}
			p.w.after(p.w.plan.ElectionTimeoutMin/16, func() { p.ask(g) })
		}
		r.in.ChangeMembership(c, p.answer(g, then))
		r.poke()
	}
}

// joined reports whether a finished change has made the new store a member of a group.
func (p *repair) joined(g int) bool {
	return slices.ContainsFunc(p.w.oracle.groups[g].memberships, func(at raft.MembershipAt) bool {
		return !at.Membership.Changing() && p.heir.in(at.Membership.Members())
	})
}

// answer returns the Completion of a request to a group's leader. If that one crashes, the next one is asked.
func (p *repair) answer(g int, then func(result []byte, err error)) repairAnswer {
	p.asked[g]++
	n := p.asked[g]
	p.w.after(p.w.plan.JoinTimeout+p.w.plan.ElectionTimeoutMax, func() {
		if p.asked[g] == n {
			p.asked[g]++
			p.ask(g)
		}
	})
	return repairAnswer{p, func(result []byte, err error) {
		if p.asked[g] == n {
			p.asked[g]++
			then(result, err)
		}
	}}
}

// repairAnswer is the Completion of such a request.
type repairAnswer struct {
	p    *repair
	then func(result []byte, err error)
}

// Complete implements server.Completion. What follows is asked for outside of the turn that answers.
func (a repairAnswer) Complete(result []byte, err error) {
	result = slices.Clone(result)
	a.p.w.after(0, func() { a.then(result, err) })
}

var _ server.Completion = repairAnswer{}

// repaired says which server has not come back after its store was found damaged.
func (w *world) repaired() string {
	for _, p := range w.repairs {
		if p.heir == nil && slices.Contains(p.done, false) && len(w.hosts) < hostsMax {
			return sprintf("server %v has a damaged store, and has not replaced it", p.old)
		}
		for g, o := range w.oracle.groups {
			if p.heir != nil && !p.over[g] && !p.joined(g) {
				return sprintf("group %d: server %v has replaced its damaged store, but the new store never became a member", o.group, p.heir)
			}
		}
	}
	return ""
}

// operatorChanges notes the new stores that an operator adds. Where those end up is not the decision of their repair.
func (w *world) operatorChanges(group raft.GroupID, changes []raft.Change) {
	for _, p := range w.repairs {
		named := func(c raft.Change) bool { return c.Member.Store == p.New }
		if p.heir != nil && !p.joined(int(group-1)) && slices.ContainsFunc(changes, named) {
			p.added = append(p.added, group)
		}
	}
}

// tookItsOwnPlace holds repairs to the store that they were for. An operator may later remove the new store and add it again.
func (w *world) tookItsOwnPlace() {
	for _, p := range w.repairs {
		for g, o := range w.oracle.groups {
			if p.heir == nil || p.over[g] || slices.Contains(p.added, o.group) {
				continue
			}
			first := slices.IndexFunc(o.memberships, func(at raft.MembershipAt) bool { return p.heir.in(at.Membership.Members()) })
			if first > 0 && !p.old.in(o.memberships[first-1].Membership.Members()) {
				w.fail(checkRepaired, "group %d: server %v has replaced a store other than its damaged one", o.group, p.heir)
			}
		}
	}
}
