package client

import (
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// modelLog records when each entry was executed and how far each server has applied the log. That is enough to check
// reads.
type modelLog struct {
	index   int
	times   []time.Duration // times[i] is when entry i+1 was executed
	applied [4]int          // by server
}

func (l *modelLog) add(now time.Duration) raft.Index {
	l.index++
	l.times = append(l.times, now)
	return raft.Index(l.index)
}

// indexAt returns the last entry that had been executed before t.
func (l *modelLog) indexAt(t time.Duration) int {
	n := l.index
	for n > 0 && l.times[n-1] >= t {
		n--
	}
	return n
}

// advanceServers lets each server apply a random part of its backlog.
func (l *modelLog) advanceServers(random *rand.Rand) {
	for k := range l.applied {
		if behind := l.index - l.applied[k]; behind > 0 && random.IntN(4) == 0 {
			l.applied[k] += random.IntN(behind + 1)
		}
	}
}

func (f modelFaults) readFrom() ReadFrom {
	if f.readAny {
		return ReadAny
	}
	return ReadLeader
}

func (m *model) drawConsistency() Consistency {
	c := Consistency{Level: raft.Level(m.random.IntN(4))}
	if c.Level == Bounded {
		if m.chance(0.5) {
			c.MaxAge = time.Duration(1 + m.random.Int64N(int64(30*time.Millisecond)))
		}
		if c.MaxAge == 0 || m.chance(0.3) {
			// the highest possible value is an entry that does not exist yet
			c.MinIndex = 1 + raft.Index(m.random.IntN(m.log.index+1))
		}
	}
	return c
}

// read answers a query from one server's applied state. A server that is too far behind catches up or refuses.
func (m *model) read(server int, r wire.ClientRequest) []byte {
	least, c := 0, r.Consistency
	switch c.Level {
	case Linearizable, Lease:
		if m.leader == 0 {
			return wire.AppendClientError(nil, r.ID, wire.ErrNoLeader)
		}
		least = m.log.index
	case Bounded:
		least = int(c.MinIndex)
		if c.MaxAge > 0 {
			least = max(least, m.log.indexAt(m.now-c.MaxAge))
		}
	}
	applied := &m.log.applied[server]
	if *applied < least {
		if least > m.log.index || m.chance(m.faults.staysBehind) {
			return wire.AppendClientError(nil, r.ID, wire.ErrBehind)
		}
		*applied = least
	}
	return m.reply(r, raft.Index(*applied), fmt.Sprintf("answer to %s at %d", r.Body, *applied))
}

// reply encodes a result, with its index if the request asked for one.
func (m *model) reply(r wire.ClientRequest, index raft.Index, result string) []byte {
	if r.Indexed {
		return wire.AppendClientIndexed(nil, r.ID, index, []byte(result))
	}
	return wire.AppendClientBytes(nil, r.ID, []byte(result))
}

// recordQueryIndex parses the log index that a query's result reflects.
func (m *model) recordQueryIndex(k *modelCall) {
	var body string
	if _, err := fmt.Sscanf(k.result, "answer to %s at %d", &body, &k.resultIndex); err != nil {
		panic(fmt.Sprintf("%q: %v", k.result, err))
	}
}

// checkRead checks that a query's result is as recent as its consistency level requires.
func (m *model) checkRead(t require.TestingT, k *modelCall) {
	least := 0
	switch c := k.consistency; c.Level {
	case Linearizable, Lease:
		least = m.log.indexAt(k.began)
	case Bounded:
		if !m.faults.oldServers { // old servers get a linearizable read instead, which ignores MinIndex
			least = max(int(k.seenAtStart), int(c.MinIndex))
		}
		if c.MaxAge > 0 {
			least = max(least, m.log.indexAt(k.began-c.MaxAge))
		}
	}
	require.GreaterOrEqual(t, k.resultIndex, least, "%s: %v", k.command, k.consistency)
}
