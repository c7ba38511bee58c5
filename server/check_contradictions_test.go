package server_test

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/contradiction"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/server/replicacore"
	"github.com/oarlock/oarlock/transport"
)

// editingTransport changes each message that it sends.
type editingTransport struct {
	transport.Transport
	edit func(*raft.Message)
}

// Send implements transport.Transport.
func (e editingTransport) Send(messages []raft.Message) {
	messages = slices.Clone(messages)
	for i := range messages {
		e.edit(&messages[i])
	}
	e.Transport.Send(messages)
}

func editingSends(edit func(*raft.Message)) func(*cluster) {
	return func(c *cluster) {
		c.options = func(o *server.Options) { o.Transport = editingTransport{o.Transport, edit} }
	}
}

// withoutComparison makes a leader look like one of release 0.5.0.
func withoutComparison(m *raft.Message) { m.Forced = m.Forced && m.Type == raft.MessageVoteRequest }

func (c *cluster) crashAll() {
	for _, m := range c.members {
		m.crash(0)
	}
}

// abandonThirdLog lets servers 1 and 2 continue from old logs. Server 3 is down, and has entries of that many later terms.
func (c *cluster) abandonThirdLog(terms int) *member {
	c.start().propose("shared")
	c.awaitSameState()
	one, two := c.members[0].log.CrashCopy(0), c.members[1].log.CrashCopy(0)
	for range terms {
		c.crashAll()
		c.start().leader()
	}
	for k := range 5 {
		c.propose(fmt.Sprint("abandoned ", k))
	}
	c.awaitSameState()
	c.crashAll()
	c.members[0].log, c.members[1].log = one, two
	c.members[0].start()
	c.members[1].start()
	c.propose("new")
	return c.members[2]
}

func TestReplicaWithAnAbandonedHistoryStopsForGood(t *testing.T) {
	unchanged := func(*raft.Message) {}
	for name, test := range map[string]struct {
		terms, writes int
		edit          func(*raft.Message)
	}{
		"an older term":                   {0, 0, unchanged},
		"an older term and an old leader": {0, 0, withoutComparison},
		"the same term and a longer log":  {1, 0, unchanged},
		"the same term and a shorter log": {1, 9, unchanged},
		"a later term":                    {3, 0, unchanged},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, editingSends(test.edit))
				late := c.abandonThirdLog(test.terms)
				for range test.writes {
					c.propose("more")
				}
				term := c.leader().status().Term
				late.start()
				require.Error(t, late.server.Barrier(t.Context(), group))
				<-late.server.Done()
				require.ErrorIs(t, late.status().Fenced, contradiction.ErrFound)
				require.NotErrorIs(t, late.status().Fenced, persistentlog.ErrDamaged)
				require.False(t, late.status().LostData)
				require.Equal(t, term, c.leader().status().Term)

				c.crashAll()
				late.start()
				<-late.server.Done()
				require.ErrorContains(t, late.status().Fenced, "move the directory aside")
				shared, err := replicacore.NewShared(server.Options{Log: late.log, Snapshots: late.files, Transport: editingTransport{}})
				require.NoError(t, err)
				require.ErrorIs(t, shared.EraseStored(group, true, nil), contradiction.ErrFound)
			})
		})
	}
}

func TestLeaderReportsAndIgnoresAFollowerWithEntriesThatItNeverHad(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3, editingSends(withoutComparison))
		late := c.abandonThirdLog(1)
		late.start()
		require.Error(t, late.server.Barrier(t.Context(), group))
		require.Contains(t, strings.Join(c.leader().server.Status().Troubles, "\n"), "the log of server 3 contradicts the leader's")
	})
}

func TestRestartedFollowerServesAndNotesAComparisonByTerms(t *testing.T) {
	for name, edit := range map[string]func(*raft.Message){
		"an old leader":               withoutComparison,
		"an old transport":            func(m *raft.Message) { m.Notice, m.History, m.Application = nil, 0, "" },
		"a transport without notices": func(m *raft.Message) { m.Notice = nil },
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3, editingSends(edit)).start()
				c.propose("one")
				c.awaitSameState()
				follower := c.others(c.leader())[0]
				follower.crash(0)
				var log strings.Builder
				c.options = func(o *server.Options) {
					o.Transport, o.Logger = editingTransport{o.Transport, edit}, slog.New(slog.NewTextHandler(&log, nil))
				}
				follower.start()
				require.NoError(t, follower.server.Barrier(t.Context(), group))
				require.Contains(t, strings.Join(follower.server.Status().Notes, "\n"), "only by terms")
				c.propose("two")
				c.awaitSameState()
				require.Empty(t, follower.server.Status().Notes)
				follower.stop()
				require.Equal(t, 1, strings.Count(log.String(), "only by terms"))
			})
		})
	}
}

func TestRestartedFollowerAsksUntilItsLogIsCompared(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		from := time.Now().Add(5 * time.Second)
		until := from.Add(10 * time.Second)
		c := newCluster(t, 3, editingSends(func(m *raft.Message) {
			if now := time.Now(); now.After(from) && now.Before(until) && m.Type == raft.MessageNotice {
				m.Notice = []byte{255} // No server knows this topic.
			}
		})).start()
		c.propose("one")
		follower := c.others(c.leader())[0]
		time.Sleep(time.Until(from) + time.Millisecond)
		follower.crash(0)
		follower.start()
		require.Error(t, follower.server.Barrier(t.Context(), group))
		require.NotZero(t, follower.status().Leader)
		time.Sleep(time.Until(until))
		require.NoError(t, follower.server.Barrier(t.Context(), group))
		require.Empty(t, follower.server.Status().Notes)
	})
}
