package server_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/testcluster"
	"github.com/oarlock/oarlock/server"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/transport/memnet"
)

// loopingReaders are a few callers on each server, who read in a loop.
type loopingReaders struct {
	t            *testing.T
	acknowledged atomic.Pointer[string] // the latest command that has succeeded
	answered     atomic.Int64
	done         sync.WaitGroup
}

// start adds readers to a server. They end when the server closes, or when until has passed.
func (l *loopingReaders) start(s *server.Server, readers int, until time.Time) {
	for range readers {
		l.done.Go(func() {
			for time.Now().Before(until) && l.read(s) {
			}
		})
	}
}

// read checks one read, and reports whether the server is still open.
func (l *loopingReaders) read(s *server.Server) bool {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	want := *l.acknowledged.Load()
	got, err := s.Query(ctx, group, nil)
	if err == nil {
		l.answered.Add(1)
		return assert.True(l.t, containsCommand(string(got), want), "a stale read: %q lacks %q", got, want)
	}
	assert.NotErrorIs(l.t, err, context.DeadlineExceeded, "a forgotten read")
	time.Sleep(time.Millisecond)
	return !errors.Is(err, server.ErrClosed) && !errors.Is(err, server.ErrFenced)
}

// disturb moves leadership, or cuts off or restarts a server, while reads are held. It returns a restarted server, or nil.
func (c *cluster) disturb(random *rand.Rand) *member {
	leader, victim := c.leader(), c.members[random.IntN(len(c.members))]
	switch random.IntN(4) {
	case 0:
		require.NoError(c.t, leader.server.TransferLeadership(c.t.Context(), group, c.others(leader)[0].id))
	case 1:
		c.isolate(victim)
	case 2:
		victim.stop()
		victim.start()
		return victim
	case 3:
		victim.crash(random.Uint64())
		victim.start()
		return victim
	}
	return nil
}

func TestHeldReadsAreNeitherStaleNorForgotten(t *testing.T) {
	random := rand.New(rand.NewPCG(testcluster.Seed(t), 0))
	for range 24 {
		inBubble(t, func(t *testing.T) {
			c := newCluster(t, 3)
			if random.IntN(2) == 0 {
				c.machine = func(*member) statemachine.StateMachine { return new(concurrentLedger) }
			}
			// Rounds overlap from a round trip of 0.4 ms, and a leader then holds no reads.
			require.NoError(t, c.start().net.SetFaults(memnet.Faults{DelayMin: 100 * time.Microsecond, DelayMax: 190 * time.Microsecond}))
			l := &loopingReaders{t: t}
			write := func(command string) {
				c.propose(command)
				l.acknowledged.Store(&command)
			}
			write("before")
			for _, m := range c.members {
				l.start(m.server, 2+random.IntN(3), time.Now().Add(20*time.Millisecond))
			}
			write("during")
			time.Sleep(time.Duration(random.Int64N(int64(2 * time.Millisecond))))
			if restarted := c.disturb(random); restarted != nil {
				l.start(restarted.server, 2, time.Now().Add(5*time.Millisecond))
			}
			write("after")
			for _, m := range c.members {
				l.start(m.server, 2, time.Now().Add(2*time.Millisecond))
			}
			l.done.Wait()
			require.Positive(t, l.answered.Load())
		})
	}
}

func TestReadOnACutOffFollowerDoesNotWaitForTheFailureOfAnEarlierOne(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c, leader := newSharedReadCluster(t)
		follower := c.others(leader)[0]
		c.isolate(follower)
		first, held := follower.beginQuery(t.Context()), follower.beginQuery(t.Context())
		began := time.Now()
		requireReadRefused(t, <-first)
		requireReadRefused(t, <-held)
		require.Less(t, time.Since(began), 3*electionTimeoutMax, "in virtual time; each read has two timeouts")
	})
}
