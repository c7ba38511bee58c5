package clientcore

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
)

func TestRetriesInSeveralSessionsKeepTheirOrder(t *testing.T) {
	s := newCoreDriver(t, Options{})
	for i := range 6 {
		s.start(OpPropose, fmt.Sprint(i))
	}
	id := s.connect("one")
	var sent []wire.ClientRequest
	for session := range uint64(2) {
		open := s.takeRequest(id, wire.MethodSessionOpen)
		s.respond(id, wire.AppendClientSession(nil, open.ID, wire.ClientSession{Session: wire.SessionIDMin + session, Window: 2}))
		sent = append(sent, s.takeRequest(id, wire.MethodPropose), s.takeRequest(id, wire.MethodPropose))
	}
	s.succeed(id, sent[0]) // the first session now takes a command that is newer than those of the second
	s.core.Disconnected(s.now, id, errors.New("reset"))
	s.collectActions()
	s.advanceToDeadline()
	id = s.connect("one")
	var retried []string
	for range 4 {
		retried = append(retried, string(s.takeRequest(id, wire.MethodPropose).Body))
	}
	require.Equal(t, []string{"1", "2", "3", "4"}, retried)
}

// tableOfSessions plays a group that evicts its least recently used session.
type tableOfSessions struct {
	size   int
	open   []uint64 // the least recently used comes first
	lastID uint64
}

func (g *tableOfSessions) answer(r wire.ClientRequest) []byte {
	switch at := slices.Index(g.open, r.Session); {
	case r.Method == wire.MethodPing:
		return wire.AppendClientTrue(nil, r.ID)
	case r.Method == wire.MethodSessionOpen:
		g.lastID++
		g.open = append(g.open[max(0, len(g.open)+1-g.size):], g.lastID)
		return wire.AppendClientSession(nil, r.ID, wire.ClientSession{Session: g.lastID})
	case at < 0:
		return wire.AppendClientError(nil, r.ID, wire.ErrSessionExpired)
	default:
		g.open = append(slices.Delete(g.open, at, at+1), r.Session)
		return wire.AppendClientIndexed(nil, r.ID, 0, nil)
	}
}

// A request for a session must be committed, so it can take longer than a refusal. If the clients take turns, each new
// session is then evicted before its first command arrives.
func TestClientsThatOutnumberTheSessionsAllCompleteTheirCommands(t *testing.T) {
	type delivery struct {
		step   int
		client *coreDriver
	}
	for seed := range uint64(100) {
		random := rand.New(rand.NewPCG(seed, 0))
		group := &tableOfSessions{size: 1 + random.IntN(4)}
		stepTime, commitSteps := time.Duration(1+random.IntN(200))*time.Millisecond, 1+random.IntN(8)
		clientCount, conn := group.size+1+random.IntN(10), ConnID(0)
		var waiting []*coreDriver
		answers := map[delivery][][]byte{}
		for step := 0; step < clientCount || len(waiting) > 0; step++ {
			require.Less(t, step, 10_000, "seed %d: %d clients still evict each other", seed, len(waiting))
			if step < clientCount {
				c := newCoreDriver(t, Options{Seed: random.Uint64(), SilenceMax: time.Hour})
				c.start(OpPropose, "command")
				conn, waiting = c.connect("one"), append(waiting, c)
			}
			for _, c := range waiting {
				if c.now += stepTime; c.core.Deadline() <= c.now {
					c.advanceTime(0)
				}
				for _, raw := range answers[delivery{step, c}] {
					c.respond(conn, raw)
				}
				for _, r := range c.sent[conn] {
					due := delivery{step + 1, c}
					if r.Method == wire.MethodSessionOpen {
						due.step += commitSteps
					}
					answers[due] = append(answers[due], group.answer(r))
				}
				c.sent[conn] = nil
			}
			waiting = slices.DeleteFunc(waiting, func(c *coreDriver) bool {
				done, ok := c.completed["command"]
				require.NoError(t, done.Err)
				return ok
			})
		}
	}
}
