package monitor

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/oarlock/oarlock/internal/internals"
	"github.com/oarlock/oarlock/internal/node/health"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// historyMax is the number of events that the page shows. eventBufferSize is the buffer size of the event subscription.
const (
	historyMax      = 100
	eventBufferSize = 256
)

// eventHistory holds the most recent events of a server.
type eventHistory struct {
	mu      sync.Mutex
	records []eventRecord
}

// eventRecord is an event in the form that /events returns.
type eventRecord struct {
	Time   time.Time
	Kind   string
	Group  raft.GroupID
	Term   raft.Term
	Index  raft.Index
	Role   string
	Server raft.ServerID // the other server that the event concerns
	Text   string        // the event's error message
	// Sentence is a human-readable description of the event.
	Sentence string
}

// recordEvents returns a history that receives the server's events until the server stops.
func recordEvents(s *server.Server) *eventHistory {
	h := new(eventHistory)
	events, self := internals.Of(s).Events(eventBufferSize), s.StatusFrom(0, 0).Identity.Server
	go func() {
		for e := range events.Events() {
			if e.Kind != server.EventTrace {
				h.add(newEventRecord(e, self, time.Now()))
			}
		}
	}()
	return h
}

func newEventRecord(e server.Event, self raft.ServerID, at time.Time) eventRecord {
	n := eventRecord{Time: at, Kind: e.Kind.String(), Group: e.Group, Term: e.Term, Index: e.Index, Server: e.Server}
	if e.Err != nil && !errors.Is(e.Err, server.ErrClosed) {
		e.Err = errors.New(newCensor(nil, e.Err).message(e.Err.Error()))
	}
	n.Sentence = describeEvent(e, self)
	if e.Kind == server.EventRole {
		n.Role = e.Role.String()
	}
	if e.Err != nil {
		n.Text = e.Err.Error()
	}
	return n
}

// newMemberRecord returns a "server up" or "server down" event for another member.
func newMemberRecord(m health.Member, at time.Time) eventRecord {
	if m.Up {
		return eventRecord{Time: at, Kind: "server up", Server: m.ID, Sentence: fmt.Sprintf("Server %d is up again.", m.ID)}
	}
	return eventRecord{Time: at, Kind: "server down", Server: m.ID, Sentence: sentence(m.Note())}
}

func (h *eventHistory) add(n eventRecord) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.records) == historyMax {
		h.records = slices.Delete(h.records, 0, 1)
	}
	h.records = append(h.records, n)
}

// list returns the events, the newest first.
func (h *eventHistory) list() []eventRecord {
	h.mu.Lock()
	defer h.mu.Unlock()
	list := slices.Clone(h.records)
	slices.Reverse(list)
	return list
}
