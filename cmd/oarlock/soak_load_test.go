package main

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/clock"
	"github.com/oarlock/oarlock/internal/testcluster"
)

// soakWorkers is the number of concurrent callers.
const soakWorkers = 6

// soakLoad runs clients that read and write continuously, and records their calls.
type soakLoad struct {
	cluster *testCluster
	history *soakHistory
	stop    func() // returns when the last call has ended
	acked   atomic.Int64
	// refusalsExpected is true while disks are full. A failed call then does not fail the test.
	refusalsExpected atomic.Bool
}

// startSoakLoad starts the callers. Every third one reads from any server.
func startSoakLoad(c *testCluster, seed uint64) *soakLoad {
	ctx, cancel := context.WithCancel(c.t.Context())
	var workers sync.WaitGroup
	l := &soakLoad{cluster: c, history: &soakHistory{began: time.Now()}, stop: func() { cancel(); workers.Wait() }}
	for number := range soakWorkers {
		r := rand.New(rand.NewPCG(seed, uint64(number)))
		cl := c.connect(func(o *client.Options) {
			if number%3 == 0 {
				o.ReadFrom = client.ReadAny
			}
		})
		workers.Go(func() {
			for n := 0; clock.Sleep(ctx, time.Duration(r.Int64N(int64(20*time.Millisecond)))); n++ {
				l.call(cl, number, n, r)
			}
		})
	}
	c.t.Cleanup(l.stop)
	return l
}

func (l *soakLoad) call(cl *client.Client, number, n int, r *rand.Rand) {
	t := l.cluster.t
	ctx, cancel := context.WithTimeout(t.Context(), testTimeout)
	defer cancel()
	key, old := l.history.pickKey(r)
	mayRefuse := l.refusalsExpected.Load()
	var err error
	if old || r.IntN(3) == 0 {
		_, err = l.history.read(ctx, cl, number, key)
	} else if err = l.history.write(ctx, cl, number, key, fmt.Sprintf("%d.%d;", number, n)); err == nil {
		l.acked.Add(1)
	}
	if err != nil && !mayRefuse && !l.refusalsExpected.Load() && t.Context().Err() == nil {
		t.Errorf("a call has failed, although every fault is shorter than a client waits: %v", err)
	}
}

// awaitMoreWrites waits until 20 more writes have been acknowledged.
func (l *soakLoad) awaitMoreWrites() {
	l.cluster.t.Helper()
	want := l.acked.Load() + 20
	testcluster.Wait(l.cluster.t, "writes are acknowledged", func() bool { return l.acked.Load() >= want })
}

// verify stops the load, reads every key, and checks that its history is linearizable.
func (l *soakLoad) verify() {
	l.stop()
	t, cl, unchecked := l.cluster.t, l.cluster.connect(), 0
	ctx := testcluster.Context(t)
	for _, k := range l.history.keys {
		last, err := l.history.read(ctx, cl, soakWorkers, k)
		require.NoError(t, err)
		if err := k.check(last); errors.Is(err, errSoakUnchecked) {
			unchecked++
		} else {
			require.NoError(t, err)
		}
	}
	t.Logf("%d calls on %d keys (%d not judged), %d writes acknowledged", l.history.calls, len(l.history.keys), unchecked, l.acked.Load())
}
