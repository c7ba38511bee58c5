package server

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// beatLoop is the goroutine that sends a server's beats. It waits neither for a turn nor for the disk.
type beatLoop struct {
	started atomic.Bool

	mu      sync.Mutex
	watched map[*group]watchedTurn // the quiet groups that have been scheduled
}

// watchedTurn records when the loop first saw that a group had finished this many turns.
type watchedTurn struct {
	turns uint64
	since time.Duration // zero until then
}

// afterTurn starts the loop once the server has several groups, and schedules the turns that the links ask for.
func (s *Server) afterTurn(g *group, quiet bool) {
	g.quiet.Store(quiet)
	g.turns.Add(1)
	if b := &s.beats; s.shared.LinksActive() && !b.started.Load() && !b.started.Swap(true) {
		s.pool.run(s.runBeats)
	}
	s.wakeDueGroups()
}

func (s *Server) wakeDueGroups() {
	for _, id := range s.shared.DueGroups() {
		if g := s.group(id); g != nil {
			g.requestTurn()
		}
	}
}

// runBeats runs until the log writer has stopped.
func (s *Server) runBeats() {
	for {
		now := s.clock.Now()
		s.abandonStalledGroups(now)
		sends, next, err := s.shared.TickLinks(now, s.writer.running.Load())
		if err != nil {
			s.hub.publish([]Event{{Kind: EventProblem, Err: err}})
		}
		if len(sends) > 0 {
			s.options.Transport.Send(sends)
		}
		s.sends.flush(s.options.Transport, true)
		s.wakeDueGroups()
		timer, stop := s.clock.NewTimer(max(0, next-s.clock.Now()))
		select {
		case <-timer:
		case <-s.writer.done:
			stop()
			return
		}
	}
}

// watchIfQuiet runs whenever a group is scheduled. No peer notices if the turn of a quiet group never ends, for example
// because a Completion blocks.
func (g *group) watchIfQuiet() {
	if !g.quiet.Load() {
		return
	}
	b := &g.s.beats
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.watched == nil {
		b.watched = make(map[*group]watchedTurn)
	}
	if _, ok := b.watched[g]; !ok {
		b.watched[g] = watchedTurn{}
	}
}

// abandonStalledGroups ends the bonds of the quiet groups whose turn has not ended within an election timeout.
func (s *Server) abandonStalledGroups(now time.Duration) {
	b := &s.beats
	b.mu.Lock()
	defer b.mu.Unlock()
	for g, seen := range b.watched {
		switch turns := g.turns.Load(); {
		case g.state.Load() == groupIdle || !g.quiet.Load():
			delete(b.watched, g)
		case seen.since == 0 || turns != seen.turns:
			b.watched[g] = watchedTurn{turns: turns, since: now}
		case now-seen.since >= g.replica.options.ElectionTimeoutMin:
			s.shared.links.Abandon(g.id)
			delete(b.watched, g)
		}
	}
	if len(b.watched) == 0 {
		b.watched = nil // a map keeps its largest size
	}
}

func (s *Server) receiveBeat(m *raft.Message) error {
	_, err := s.shared.ReceiveBeat(s.clock.Now(), m)
	s.profiles.Offer(m)
	s.wakeDueGroups()
	return err
}
