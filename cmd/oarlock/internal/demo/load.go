package demo

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// Load runs writers that put unique keys, and records which writes were acknowledged.
type Load struct {
	client      *client.Client // used by Probe and ReadBack
	shards      *client.Shards // if not nil, the keys are written to this shard set
	pause       time.Duration  // how long each writer sleeps between two writes
	view        *view
	pauses      *pauseTracker // nil if pauses are not measured
	suspendLock sync.RWMutex  // each write holds the read lock; suspend takes the write lock
	lastKey     atomic.Int64
	acked       atomic.Int64
	cancel      context.CancelFunc
	wg          sync.WaitGroup

	mu              sync.Mutex
	keys            []int64       // the numbers of the acknowledged keys
	unknownOutcomes int           // the number of writes with an unknown outcome
	firstFailure    error         // the first definite failure
	slowest         time.Duration // the longest write since takeSlowest
	progressed      chan struct{}
}

func demoKey(n int64) []byte { return fmt.Appendf(nil, "demo/%08d", n) }
func demoValue(n int64) []byte {
	return fmt.Appendf(nil, "value %d of the demo, never written before or again", n)
}

// StartLoad starts writers that print nothing.
func StartLoad(ctx context.Context, c *client.Client, writers int) *Load {
	return startLoad(ctx, c, writers, &view{})
}

func startLoad(ctx context.Context, c *client.Client, writers int, v *view) *Load {
	return startLoadWith(ctx, []*client.Client{c}, writers, v, nil)
}

// startLoadWith starts the writers, and distributes them evenly over the clients.
func startLoadWith(ctx context.Context, clients []*client.Client, writers int, v *view, p *pauseTracker) *Load {
	l := &Load{client: clients[0], view: v, pauses: p}
	l.start(ctx, clients, writers)
	return l
}

func (l *Load) start(ctx context.Context, clients []*client.Client, writers int) {
	ctx, l.cancel = context.WithCancel(ctx)
	l.progressed = make(chan struct{}, 1)
	for k := range writers {
		l.wg.Go(func() {
			for ctx.Err() == nil {
				l.suspendLock.RLock()
				if ctx.Err() == nil { // Finish may have ended the load meanwhile
					l.write(ctx, clients[k%len(clients)])
				}
				l.suspendLock.RUnlock()
				time.Sleep(l.pause)
			}
		})
	}
}

// clientFor returns the client of the shard that has key n, or c if the load uses no shards.
func (l *Load) clientFor(c *client.Client, n int64) *client.Client {
	if l.shards == nil {
		return c
	}
	return l.shards.For(string(demoKey(n)))
}

// takeSlowest returns the duration of the slowest write that has ended since the last call.
func (l *Load) takeSlowest() (slowest time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	slowest, l.slowest = l.slowest, 0
	return slowest
}

// suspend waits for the writes in flight, and blocks new ones until the returned function is called.
func (l *Load) suspend() (resume func()) {
	l.suspendLock.Lock()
	l.pauses.suspend()
	return l.suspendLock.Unlock
}

// write creates one new key, and records whether the write was acknowledged. It uses Append, so that a write executed
// twice leaves a doubled value.
func (l *Load) write(ctx context.Context, c *client.Client) {
	n, began := l.lastKey.Add(1), time.Now()
	result, err := l.clientFor(c, n).Propose(ctx, kv.Append(demoKey(n), demoValue(n)))
	length := 0
	if err == nil {
		length, err = kv.DecodeAppend(result)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.slowest = max(l.slowest, time.Since(began))
	switch {
	case err == nil && length != len(demoValue(n)):
		l.fail(lossf("key %d was written twice: a retry was applied again", n))
	case err == nil:
		l.pauses.recordAck()
		l.keys = append(l.keys, n)
		l.view.showProgress(int(l.acked.Add(1)))
	case errors.Is(err, client.ErrUnknown):
		l.unknownOutcomes++
	case ctx.Err() == nil:
		l.fail(err)
	}
	chans.Notify(l.progressed)
}

func (l *Load) fail(err error) {
	if l.firstFailure == nil {
		l.firstFailure = err
	}
	l.cancel()
}

// WaitFor waits until the given number of keys has been acknowledged.
func (l *Load) WaitFor(ctx context.Context, keys int) error {
	for {
		l.mu.Lock()
		failed := l.firstFailure
		l.mu.Unlock()
		if failed != nil {
			return fmt.Errorf("a write failed: %w", failed)
		}
		if l.Written() >= keys {
			return nil
		}
		select {
		case <-l.progressed:
		case <-ctx.Done():
			return fmt.Errorf("%d of %d keys written: %w", l.Written(), keys, context.Cause(ctx))
		}
	}
}

// Written returns the number of acknowledged keys.
func (l *Load) Written() int { return int(l.acked.Load()) }

// Probe writes one key, and returns time.Since(since) as of the write's acknowledgement.
func (l *Load) Probe(ctx context.Context, since time.Time) (time.Duration, error) {
	n := l.lastKey.Add(1)
	if _, err := l.client.Propose(ctx, kv.Put(demoKey(n), demoValue(n))); err != nil {
		return 0, err
	}
	took := time.Since(since)
	l.mu.Lock()
	defer l.mu.Unlock()
	l.keys = append(l.keys, n)
	l.acked.Add(1)
	return took, nil
}

// Finish stops the load after every write in flight has completed, and returns the first failure.
func (l *Load) Finish() error {
	resume := l.suspend()
	l.cancel()
	resume()
	l.wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.firstFailure
}

// Stop cancels the writes in flight, and waits for the writers.
func (l *Load) Stop() {
	l.cancel()
	l.wg.Wait()
}

// Results counts the writes that were acknowledged, and those with an unknown outcome.
func (l *Load) Results() (acked, unknown int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.keys), l.unknownOutcomes
}

// readBackWorkers is the number of concurrent reads in ReadBack.
const readBackWorkers = 64

// ReadBack reads every acknowledged key with a linearizable query, and returns how many are missing or wrong.
func (l *Load) ReadBack(ctx context.Context) (lost int, err error) {
	var next, bad atomic.Int64
	errs := make([]error, readBackWorkers)
	var wg sync.WaitGroup
	for r := range readBackWorkers {
		wg.Go(func() {
			for {
				k := int(next.Add(1)) - 1
				if k >= len(l.keys) {
					return
				}
				n := l.keys[k]
				result, err := l.clientFor(l.client, n).Query(ctx, kv.Get(demoKey(n)))
				if err != nil {
					errs[r] = err
					return
				}
				value, found, err := kv.DecodeGet(result)
				if err != nil || !found || !bytes.Equal(value, demoValue(n)) {
					bad.Add(1)
				}
			}
		})
	}
	wg.Wait()
	return int(bad.Load()), errors.Join(errs...)
}
