package monitor

import (
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// historyMax is the number of events that the page shows. eventBufferSize is the buffer of the event subscription.
const (
	historyMax = 100
	waitingMax = 256
)

// eventHistory holds the most recent events of a server.
type history struct {
	mu   sync.Mutex
	last []note
}

// eventRecord is an event in the form that /events returns.
type note struct {
	Time   time.Time
	Kind   string
	Group  raft.GroupID
	Term   raft.Term
	Index  raft.Index
	Role   string
	Server raft.ServerID // the other server that the event concerns
	Text   string        // the event's error message
}

// recordEvents returns a history that receives the server's events until the server stops.
func watch(s *server.Server) *history {
	h := new(history)
	events := s.Events(waitingMax)
	go func() {
		for e := range events.Events() {
			if e.Kind != server.EventTrace {
				h.add(noteOf(e, time.Now()))
			}
		}
	}()
	return h
}

func noteOf(e server.Event, at time.Time) note {
	n := note{Time: at, Kind: e.Kind.String(), Group: e.Group, Term: e.Term, Index: e.Index, Server: e.Server}
	if e.Kind == server.EventRole {
		n.Role = e.Role.String()
	}
	if e.Err != nil {
		n.Text = e.Err.Error()
	}
	return n
}

func (h *history) add(n note) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.last) == historyMax {
		h.last = slices.Delete(h.last, 0, 1)
	}
	h.last = append(h.last, n)
}

// list returns the events, the newest first.
func (h *history) list() []note {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := slices.Clone(h.last)
	slices.Reverse(list)
	return list
}
