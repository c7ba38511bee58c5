package server

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/links"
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
		case now-seen.since >= g.replica.options.ElectionTimeoutMin:
			s.shared.abandonLinks(g.id)
			delete(b.watched, g)
		}
	}
	if len(b.watched) == 0 {
		b.watched = nil // free the memory, because a map never shrinks
	}
}

func (s *Server) receiveBeat(m *raft.Message) error {
	_, err := s.shared.ReceiveBeat(s.clock.Now(), m)
	s.shared.profiles.Offer(m)
	s.wakeDueGroups()
	return err
}

const (
	// slotsMax limits how many groups at a time may campaign, bootstrap, or wake for background work.
	slotsMax = 256
	// beatItemsMax limits the items in one beat, so that a beat takes only a small part of the transport's queue.
	beatItemsMax = 4096
)

// UseLinks enables beats, so that idle replicas can go quiet. slots limits how many groups may campaign, bootstrap or
// wake at a time. Call it before the first turn. The caller must then call TickLinks and ReceiveBeat, and run a turn for
// each group that DueGroups returns. Only programs that drive a replica directly need these methods.
func (s *shared) UseLinks(slots int) {
	o := &s.options
	s.links = links.New(links.Config{
		Self: links.Peer{ID: s.identity.Server, Store: s.identity.Store}, Run: (o.runID ^ o.Seed) * 0x9e3779b97f4a7c15, Slots: slots,
		// Limit a beat to the size of this server's largest block, because every peer accepts frames of that size.
		ItemsMax: max(1, min(beatItemsMax, (o.BlockBytesMax-wire.BeatOverheadMax)/wire.BeatItemBytesMax)),
	})
}

// TickLinks returns the beats to send, and when to call it again. write identifies the running write to the log, and is
// zero if there is none. Make the first call as soon as LinksActive returns true.
func (s *shared) TickLinks(now time.Duration, write uint64) (sends []raft.Message, next time.Duration, err error) {
	beats, next := s.links.Tick(now, write)
	for i := range beats {
		// A beat belongs to no group, but a message must name one.
		m, err := newNotice(raft.DefaultGroup, s.identity.Server, beats[i].To.Member(), topicBeat, &beats[i].Beat)
		if err != nil {
			return nil, next, err
		}
		sends = append(sends, m)
	}
	return sends, next, nil
}

// ReceiveBeat reports whether m is a beat or a receipt, and handles it if it is. It returns an error if the beat is
// malformed.
func (s *shared) ReceiveBeat(now time.Duration, m *raft.Message) (bool, error) {
	if topicOf(m) == topicReceipt {
		s.links.Congested(now, links.Peer{ID: m.From, Store: m.FromStore})
		return true, nil
	}
	if topicOf(m) != topicBeat {
		return false, nil
	}
	if m.To != s.identity.Server || !s.links.Active() {
		return true, nil
	}
	var beat wire.Beat
	if err := wire.DecodeClientValue(m.Notice[1:], &beat); err != nil {
		return true, err
	}
	return true, s.links.Receive(now, links.Peer{ID: m.From, Store: m.FromStore}, beat)
}

// LinksActive reports whether the server has several running replicas, and therefore needs beats.
func (s *shared) LinksActive() bool { return s.links.Active() }

// DueGroups returns the groups that need a turn. Call it after TickLinks, after ReceiveBeat and after every turn.
func (s *shared) DueGroups() []raft.GroupID { return s.links.TakeDue() }

// MessagesLost reports that messages to a server were lost. Use it instead of Inputs.Unreachable while LinksActive is true.
func (s *shared) MessagesLost(to raft.Member) { s.links.Lost(links.Peer{ID: to.ID, Store: to.Store}) }

// abandonLinks makes the beats stop vouching for a quiet group whose turn is overdue.
func (s *shared) abandonLinks(id raft.GroupID) { s.links.Abandon(id) }
