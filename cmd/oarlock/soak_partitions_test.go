package main

import (
	"time"

	"github.com/oarlock/oarlock/raft"
)

// soakCuts are the network faults: partitions and delays.
var soakCuts = []soakKind{
	{name: "cut a server off", durationMax: 3 * time.Second, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		from, to := soakLinks(id, s.cutTargets(f, id))
		s.addNote("server %d, clients too: %t", id, f.random < 0.5)
		return s.net.injectFault(linkFault{cut: true}, append(from, to...)...)
	}},
	{name: "nobody hears a server", durationMax: 3 * time.Second, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		from, _ := soakLinks(id, s.cutTargets(f, id))
		s.addNote("server %d, clients too: %t", id, f.random < 0.5)
		return s.net.injectFault(linkFault{cut: true}, from...)
	}},
	{name: "a server hears nobody", durationMax: 3 * time.Second, inject: func(s *soak, f soakFault) func() {
		id, _ := s.chooseServers(f)
		_, to := soakLinks(id, s.cutTargets(f, id))
		s.addNote("server %d, clients too: %t", id, f.random < 0.5)
		return s.net.injectFault(linkFault{cut: true}, to...)
	}},
	{name: "cut between two servers", durationMax: 3 * time.Second, inject: func(s *soak, f soakFault) func() {
		id, other := s.chooseServers(f)
		links := []soakLink{{id, other}, {other, id}}
		if f.random < 0.5 {
			links = links[:1]
		}
		s.addNote("servers %d and %d, one way: %t", id, other, f.random < 0.5)
		return s.net.injectFault(linkFault{cut: true}, links...)
	}},
	{name: "cut between all servers", durationMax: 2 * time.Second, inject: func(s *soak, _ soakFault) func() {
		return s.net.injectFault(linkFault{cut: true}, s.allLinks()...)
	}},
	{name: "delays as after lost packets", durationMax: 5 * time.Second, inject: func(s *soak, f soakFault) func() {
		s.addNote("%.0f%%", 20*f.random)
		return s.net.injectFault(linkFault{loss: 0.2 * f.random}, s.allLinks()...)
	}},
	{name: "slow network", durationMax: 5 * time.Second, inject: func(s *soak, f soakFault) func() {
		delay := time.Duration(f.random * float64(50*time.Millisecond))
		s.addNote("%s each way", formatMillis(delay))
		return s.net.injectFault(linkFault{delay: delay}, s.allLinks()...)
	}},
}

// cutTargets returns the servers from which a partition separates server id. Half of the time, it also includes the
// clients.
func (s *soak) cutTargets(f soakFault, id raft.ServerID) []raft.ServerID {
	others := s.membersExcept(id)
	if f.random < 0.5 {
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
func (s *soak) allLinks() (all []soakLink) {
	for _, id := range s.members {
		from, _ := soakLinks(id, s.membersExcept(id))
		all = append(all, from...)
	}
	return all
}
