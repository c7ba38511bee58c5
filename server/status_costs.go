package server

import "github.com/oarlock/oarlock/internal/costs"

// costHandle gives the embedded field of Server an unexported name.
type costHandle = costs.Handle

func (s *Server) countCosts() costs.Counts {
	counts := costs.Counts{Messages: s.options.Transport.Status().SentMessages, HandOffs: s.pool.handOffs()}
	for _, g := range s.sortedGroups() {
		counts.Turns += g.turns.Load()
	}
	return counts
}
