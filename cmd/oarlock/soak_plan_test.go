package main

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// soakKind is a kind of fault or admin operation.
type soakKind struct {
	name string
	// inject causes the fault and returns a function that heals it, or nil if nothing is left to heal.
	inject func(s *soak, f soakFault) (heal func())
	// durationMax is the longest time that the fault lasts, or 0 if the fault ends by itself.
	durationMax time.Duration
	// heavy excludes the kind from the short run.
	heavy bool
	// whyUnavailable returns why this system cannot inject the fault, or "" if it can.
	whyUnavailable func(s *soak) (why string)
}

// soakFault is one step of a plan. Its fields depend only on the seed, not on the course of the run.
type soakFault struct {
	kind       *soakKind
	hitsLeader bool    // if true, the fault hits the current leader
	server     int     // otherwise it hits the member at this position, modulo the number of members
	other      int     // selects a second member in the same way
	random     float64 // a random number from 0 to 1, for the kind's other choices
	duration   time.Duration
}

// String describes a step of the plan.
func (f soakFault) String() string {
	if f.duration == 0 {
		return f.kind.name
	}
	return fmt.Sprintf("%s for %s", f.kind.name, formatMillis(f.duration))
}

// soakPlan draws faults from a seed. Each round has every kind once, so that a long enough run covers all kinds.
type soakPlan struct {
	random *rand.Rand
	kinds  []soakKind
	round  []int
}

func newSoakPlan(seed uint64, kinds []soakKind) *soakPlan {
	return &soakPlan{random: rand.New(rand.NewPCG(seed, 1)), kinds: kinds}
}

func (p *soakPlan) next() soakFault {
	if len(p.round) == 0 {
		p.round = p.random.Perm(len(p.kinds))
	}
	f := soakFault{
		kind: &p.kinds[p.round[0]], hitsLeader: p.random.IntN(2) == 0,
		server: p.random.IntN(60), other: p.random.IntN(60), random: p.random.Float64(),
	}
	if lasts := p.random.Float64(); f.kind.durationMax > 0 {
		f.duration = f.kind.durationMax/10 + time.Duration(lasts*float64(f.kind.durationMax*9/10))
	}
	p.round = p.round[1:]
	return f
}

// chooseServers returns the server that a fault hits, and a second server.
func (s *soak) chooseServers(f soakFault) (id, other raft.ServerID) {
	id = s.members[f.server%len(s.members)]
	if f.hitsLeader {
		id = s.awaitLeader()
	}
	others := s.membersExcept(id)
	return id, others[f.other%len(others)]
}

// membersExcept returns all members except the given ones.
func (s *soak) membersExcept(ids ...raft.ServerID) (others []raft.ServerID) {
next:
	for _, id := range s.members {
		for _, not := range ids {
			if id == not {
				continue next
			}
		}
		others = append(others, id)
	}
	return others
}
