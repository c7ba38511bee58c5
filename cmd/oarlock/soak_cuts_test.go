package main

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// soakCuts are the network faults: partitions and delays.
var soakCuts = []soakKind{
	{name: "cut a server off", most: 3 * time.Second, strike: func(s *soak, f soakFault) func() {
		id, _ := s.who(f)
		from, to := soakLinks(id, s.reach(f, id))
		s.note("server %d, clients too: %t", id, f.x < 0.5)
		return s.net.set(soakTrouble{cut: true}, append(from, to...)...)
	}},
	{name: "nobody hears a server", most: 3 * time.Second, strike: func(s *soak, f soakFault) func() {
		id, _ := s.who(f)
		from, _ := soakLinks(id, s.reach(f, id))
		s.note("server %d, clients too: %t", id, f.x < 0.5)
		return s.net.set(soakTrouble{cut: true}, from...)
	}},
	{name: "a server hears nobody", most: 3 * time.Second, strike: func(s *soak, f soakFault) func() {
		id, _ := s.who(f)
		_, to := soakLinks(id, s.reach(f, id))
		s.note("server %d, clients too: %t", id, f.x < 0.5)
		return s.net.set(soakTrouble{cut: true}, to...)
	}},
	{name: "cut between two servers", most: 3 * time.Second, strike: func(s *soak, f soakFault) func() {
		id, other := s.who(f)
		links := []soakLink{{id, other}, {other, id}}
		if f.x < 0.5 {
			links = links[:1]
		}
		s.note("servers %d and %d, one way: %t", id, other, f.x < 0.5)
		return s.net.set(soakTrouble{cut: true}, links...)
	}},
	{name: "cut between all servers", most: 2 * time.Second, strike: func(s *soak, _ soakFault) func() {
		return s.net.set(soakTrouble{cut: true}, s.everywhere()...)
	}},
	{name: "delays as after lost packets", most: 5 * time.Second, strike: func(s *soak, f soakFault) func() {
		s.note("%.0f%%", 20*f.x)
		return s.net.set(soakTrouble{loss: 0.2 * f.x}, s.everywhere()...)
	}},
	{name: "slow network", most: 5 * time.Second, strike: func(s *soak, f soakFault) func() {
		delay := time.Duration(f.x * float64(50*time.Millisecond))
		s.note("%s each way", milliseconds(delay))
		return s.net.set(soakTrouble{delay: delay}, s.everywhere()...)
	}},
}

// cutTargets returns the servers from which a partition separates server id. Half of the time, it also includes the
// clients.
func (s *soak) reach(f soakFault, id raft.ServerID) []raft.ServerID {
	others := s.without(id)
	if f.x < 0.5 {
		others = append(others, 0)
	}
	return others
}

// soakLinks returns the links from a server to the other servers, and the links in the opposite direction.
func soakLinks(id raft.ServerID, others []raft.ServerID) (from, to []soakLink) {
	for _, o := range others {
		from, to = append(from, soakLink{id, o}), append(to, soakLink{o, id})
	}
	return from, to
}

// allLinks returns all links between servers.
func (s *soak) everywhere() (all []soakLink) {
	for _, id := range s.members {
		from, _ := soakLinks(id, s.without(id))
		all = append(all, from...)
	}
	return all
}
