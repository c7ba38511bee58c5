package server

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/raft"
)

// beatLoop is the goroutine that sends a server's beats. It never waits for a replica's turn or for the disk.
type beatLoop struct {
	started atomic.Bool

	mu      sync.Mutex
	watched map[*group]watchedTurn // the quiet groups with a scheduled or running turn
}

// watchedTurn holds a group's count of finished turns, and the time at which the beat loop first saw that count.
type watchedTurn struct {
	turns uint64
	since time.Duration // zero until the beat loop has checked the group
}

// afterTurn records a finished turn, starts the beat loop once the server has several groups, and wakes the groups that
// the link table reports as due.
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

// runBeats sends the server's beats until the log writer has stopped.
func (s *Server) runBeats() {
	for {
		now := s.clock.Now()
		s.tendGate(now)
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

// watchIfQuiet makes the beat loop check that the scheduled turn of a quiet group ends. Such a group sends no
// heartbeats, so no peer would notice a turn that hangs, for example in a Completion.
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

// abandonStalledGroups finds the quiet groups whose turn has not ended within an election timeout. It ends their bonds,
// so that their peers stop relying on this server's beats.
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
		case now-seen.since >= g.replica.Options.ElectionTimeoutMin:
			s.shared.AbandonLinks(g.id)
			delete(b.watched, g)
		}
	}
	if len(b.watched) == 0 {
		b.watched = nil // free the memory, because a map never shrinks
	}
}

func (s *Server) receiveBeat(m *raft.Message) error {
	_, err := s.shared.ReceiveBeat(s.clock.Now(), m)
	s.shared.Profiles.Offer(m)
	s.wakeDueGroups()
	return err
}

// slotsMax limits how many groups at a time may campaign, bootstrap, or wake for background work.
const slotsMax = 256
