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
)

// soakLoad runs clients that read and write continuously, and records their calls.
type soakLoad struct {
	s       *soak
	history *soakHistory
	ctx     context.Context // the workers start no more calls once it is done
	workers sync.WaitGroup
	acked   atomic.Int64
	// refusalsExpected is true while disks are full. A failed call then does not fail the test.
	refusalsExpected atomic.Bool
	refused          atomic.Int64

	mu      sync.Mutex
	slowest time.Duration
	failed  map[string]int // the number of failed calls for each error message
}

// soakWorkers is the number of concurrent callers. soakCallMax is the timeout of a call in a run that checks durations.
const (
	soakWorkers = 12
	soakCallMax = 30 * time.Second
	// soakClientCalls is the number of calls after which some workers replace their client.
	soakClientCalls = 300
)

func (s *soak) startLoad() (l *soakLoad, stop func()) {
	ctx, cancel := context.WithCancel(s.t.Context())
	l = &soakLoad{s: s, ctx: ctx, history: &soakHistory{began: s.began}, failed: make(map[string]int)}
	for number := range soakWorkers {
		l.workers.Go(func() { l.runWorker(number) })
	}
	return l, func() { cancel(); l.workers.Wait() }
}

// runWorker makes calls until the load is stopped. Every third worker reads from any server, and every fourth regularly
// replaces its client.
func (l *soakLoad) runWorker(number int) {
	r := rand.New(rand.NewPCG(l.s.seed, uint64(100+number)))
	pauseMax := 20 * time.Millisecond
	if l.s.shards > 0 { // Shards then have the time to become quiet between two keys.
		pauseMax *= 4
	}
	var cl *client.Client
	var set *client.Shards
	defer func() { l.s.closeClient(cl) }()
	for n := 0; l.ctx.Err() == nil; n++ {
		if cl == nil || number%4 == 0 && n%soakClientCalls == 0 {
			l.s.closeClient(cl)
			set, cl = nil, l.s.newClient(func(o *client.Options) {
				if number%3 == 0 {
					o.ReadFrom = client.ReadAny
				}
			})
		}
		l.call(cl, &set, number, n, r)
		sleep(l.ctx, time.Duration(r.Int64N(int64(pauseMax))))
	}
}

func (l *soakLoad) call(cl *client.Client, set **client.Shards, number, n int, r *rand.Rand) {
	ctx, cancel := context.WithTimeout(l.s.t.Context(), l.s.callTimeout)
	defer cancel()
	key, old := l.history.pickKey(r)
	mayRefuse := l.refusalsExpected.Load()
	began := time.Now()
	cl, err := l.s.clientFor(ctx, cl, set, key)
	switch {
	case err != nil:
	case old || r.IntN(3) == 0:
		_, err = l.history.read(ctx, cl, number, key)
	default:
		if err = l.history.write(ctx, cl, number, key, fmt.Sprintf("%d.%d;", number, n)); err == nil {
			l.acked.Add(1)
			l.s.pauses.recordAck()
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slowest = max(l.slowest, time.Since(began))
	switch {
	case err == nil:
	case mayRefuse || l.refusalsExpected.Load():
		l.refused.Add(1)
	default:
		l.failed[err.Error()]++
	}
}

// takeSlowest returns the duration of the slowest call that has ended since it was last called.
func (l *soakLoad) takeSlowest() (slowest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	slowest, l.slowest = l.slowest, 0
	return slowest
}

// awaitMoreWrites waits until 20 more writes have been acknowledged.
func (l *soakLoad) awaitMoreWrites() {
	l.s.t.Helper()
	want := l.acked.Load() + 20
	eventually(l.s.t, "writes go on", func() error {
		if got := l.acked.Load(); got < want {
			return fmt.Errorf("%d of %d", got, want)
		}
		return nil
	})
}

// verify reads every key and checks that its history is linearizable. The writers must have stopped. The result is the
// number of keys whose check timed out.
func (l *soakLoad) verify() (unchecked int) {
	t := l.s.t
	t.Helper()
	cl := l.s.newClient()
	defer l.s.closeClient(cl)
	ctx, cancel := context.WithTimeout(t.Context(), 2*testTimeout)
	defer cancel()
	next := make(chan *soakKey)
	var all sync.WaitGroup
	var mu sync.Mutex
	var wrong []error
	for range 4 {
		all.Go(func() {
			var set *client.Shards
			for k := range next {
				var last string
				from, err := l.s.clientFor(ctx, cl, &set, k)
				if err == nil {
					last, err = l.history.read(ctx, from, soakWorkers, k)
				}
				if err == nil {
					err = k.check(last)
				}
				mu.Lock()
				if errors.Is(err, errSoakUnchecked) {
					unchecked++
				} else if err != nil {
					wrong = append(wrong, err)
				}
				mu.Unlock()
			}
		})
	}
	for _, k := range l.history.keys {
		next <- k
	}
	close(next)
	all.Wait()
	for _, err := range wrong[:min(len(wrong), 5)] {
		t.Errorf("%v", err)
	}
	require.Empty(t, wrong, "of %d keys", len(l.history.keys))
	return unchecked
}

// newClient returns a client that knows the current servers and connects through the soak's network.
func (s *soak) newClient(edits ...func(*client.Options)) *client.Client {
	o := client.Options{Cluster: s.cluster, Servers: s.net.addresses(), Dial: s.net.dial}
	for _, edit := range edits {
		edit(&o)
	}
	cl, err := client.New(o)
	if err != nil {
		panic(err) // the options are fixed in this file, so they are valid
	}
	return cl
}

// closeClient closes the client unless it is nil. The error is ignored, because a fault can prevent the client from
// closing its session.
func (s *soak) closeClient(cl *client.Client) {
	if cl != nil {
		_ = cl.Close()
	}
}
