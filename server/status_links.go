package server

import (
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/transport"
)

// Followers send each other nothing until an election, so only the transport shows whether they could hold one
// (design/operations.md#links-between-followers).

// linkWatch remembers since when each link to a peer has been seen broken.
type linkWatch struct {
	mu    sync.Mutex
	since map[raft.ServerID]time.Time
}

// brokenLinks returns the peers with which this server lacks a connection in one direction or in both.
func (s *Server) brokenLinks() (broken []wire.BrokenLink) {
	inbound, knowsInbound := s.options.Transport.(transport.InboundTracker)
	// A transport that cannot tell is assumed to have the connection.
	hasInbound := func(id raft.ServerID, store raft.StoreID) bool { return !knowsInbound || inbound.VisitedBy(id, store) }
	var ids, linked []raft.ServerID // An id has two peers while its store is being replaced.
	for _, p := range s.options.Transport.Status().Peers {
		if p.Connected && hasInbound(p.ID, p.Store) {
			linked = append(linked, p.ID)
		} else if !p.Visitor {
			ids = append(ids, p.ID)
		}
	}
	w, now := &s.linkWatch, time.Now()
	w.mu.Lock()
	defer w.mu.Unlock()
	before := w.since
	w.since = make(map[raft.ServerID]time.Time)
	for _, id := range slices.Compact(ids) {
		if slices.Contains(linked, id) {
			continue
		}
		since, known := before[id]
		if !known {
			since = now
		}
		w.since[id] = since
		broken = append(broken, wire.BrokenLink{Server: uint64(id), Age: now.Sub(since)})
	}
	return broken
}

// report returns a replica's part of a survey.
func (g *group) report() wire.ReplicaReport {
	report := g.reportWithoutLinks()
	report.BrokenLinks = wire.LastingLinks(g.s.brokenLinks(), g.replica.ElectionTimeout())
	return report
}

func (g *group) reportWithoutLinks() wire.ReplicaReport {
	report := g.replica.Report()
	report.Rejecting = report.Rejecting || raft.ServerID(report.Leader) == report.Server && g.s.holdsGroup(g.id)
	return report
}
