package engine

import (
	"slices"
	"sync/atomic"
)

// Shrink looks for a smaller plan that breaks the same rule: a shorter one, or one with fewer faults, calls, servers,
// groups or clients. The runs argument limits the number of attempts. Shrink returns the smallest failing plan that it
// found, with its result.
func Shrink(p *Plan, r *Result, runs int) (*Plan, *Result) {
	return shrink(p, r, runs, new(atomic.Bool))
}

// shrink is like Shrink, but starts no further run once stop is set.
func shrink(p *Plan, r *Result, runs int, stop *atomic.Bool) (*Plan, *Result) {
	s := &shrinker{plan: p, result: r, runsLeft: runs, stop: stop}
	for before := -1; before != s.improvements && s.runsLeft > 0; {
		before = s.improvements
		s.shorten()
		s.removeFaults()
		s.removeAdminRequests()
		removeElements(s, func(p *Plan) *[]rollbackPlan { return &p.rollbacks })
		removeElements(s, func(p *Plan) *[]upgradeStep { return &p.upgrade.steps })
		s.removeCalls()
		s.removeServers()
		s.removeGroups()
	}
	return s.plan, s.result
}

type shrinker struct {
	plan         *Plan
	result       *Result
	runsLeft     int
	stop         *atomic.Bool
	improvements int // number of times that a smaller plan was found
}

// try runs a plan, and keeps it if it breaks the same rule.
func (s *shrinker) try(p *Plan) bool {
	if s.stop.Load() {
		s.runsLeft = 0
	}
	if s.runsLeft <= 0 {
		return false
	}
	s.runsLeft--
	r := Run(p, RunOptions{SkipHistories: s.result.Failure.Check != checkLinearizable.number})
	if r.Failure == nil || r.Failure.Check != s.result.Failure.Check {
		return false
	}
	s.plan, s.result = p, r
	s.improvements++
	return true
}

func (p *Plan) clone() *Plan {
	c := *p
	c.Clients, c.Calls, c.Faults, c.Orders = slices.Clone(p.Clients), slices.Clone(p.Calls), slices.Clone(p.Faults), slices.Clone(p.Orders)
	c.rollbacks, c.upgrade.steps = slices.Clone(p.rollbacks), slices.Clone(p.upgrade.steps)
	return &c
}

// shorten ends the fault phase at the time of the failure, and drops all later events.
func (s *shrinker) shorten() {
	at := s.result.Failure.At
	if at >= s.plan.Trouble {
		return
	}
	c := s.plan.clone()
	c.Trouble = at + 1
	c.Calls = slices.DeleteFunc(c.Calls, func(k Call) bool { return k.At > at })
	c.Faults = slices.DeleteFunc(c.Faults, func(f Fault) bool { return f.At > at })
	c.Orders = slices.DeleteFunc(c.Orders, func(o AdminRequest) bool { return o.At > at })
	s.try(c)
}

// removeFaults tries to remove faults, in large chunks first.
func (s *shrinker) removeFaults() {
	removeElements(s, func(p *Plan) *[]Fault { return &p.Faults })
}

// removeAdminRequests tries to remove admin requests, and then the faults attached to the remaining requests (Ambush).
func (s *shrinker) removeAdminRequests() {
	removeElements(s, func(p *Plan) *[]AdminRequest { return &p.Orders })
	for i := range s.plan.Orders {
		if s.plan.Orders[i].Ambush.Stage != stageNone {
			c := s.plan.clone()
			c.Orders[i].Ambush = StageFault{}
			s.try(c)
		}
	}
}

func (s *shrinker) removeCalls() {
	removeElements(s, func(p *Plan) *[]Call { return &p.Calls })
}

func removeElements[T any](s *shrinker, list func(*Plan) *[]T) {
	for size := len(*list(s.plan)); size > 0; size /= 2 {
		for at := 0; at < len(*list(s.plan)) && s.runsLeft > 0; {
			c := s.plan.clone()
			l := list(c)
			*l = slices.Delete(*l, at, min(at+size, len(*l)))
			if !s.try(c) {
				at += size
			}
		}
	}
}

func (s *shrinker) removeServers() {
	for n := 1; n < s.plan.Servers; n++ {
		c := s.plan.clone()
		c.Servers = n
		if s.try(c) {
			return
		}
	}
}

// removeGroups tries to keep only the first group and its calls.
func (s *shrinker) removeGroups() {
	if s.plan.Groups == 1 {
		return
	}
	c := s.plan.clone()
	c.Groups = 1
	c.Calls = slices.DeleteFunc(c.Calls, func(k Call) bool { return c.Clients[k.Client].Group != 1 })
	for i := range c.Clients {
		c.Clients[i].Group = 1
	}
	s.try(c)
}
