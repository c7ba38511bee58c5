package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"runtime/debug"
	"strconv"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// waitersBenchmark measures how much idle waiting queries slow down writes, and how soon after a write a follower answers
// a waiting query.
func waitersBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	waiters := f.Int("waiters", 10_000, "number of queries that wait for keys that nobody writes")
	rounds := f.Int("rounds", 12, "number of turns with and without them")
	turn := f.Duration("turn", 500*time.Millisecond, "duration of a turn")
	wakeups := f.Int("wakeups", 1000, "number of latency samples")
	oarlock := f.String("oarlock", "", "path of the oarlock executable (default: build it from source)")
	return func(e *environment) (_ report, err error) {
		if *waiters < 1 || *rounds < 2 || *turn <= 0 || *wakeups < 1 {
			return report{}, errors.New("-waiters, -turn and -wakeups must be positive, and -rounds at least 2")
		}
		// Collect garbage less often. This process holds the waiting queries and also runs the writers, but real writers
		// would not pay for another program's garbage collection.
		defer debug.SetGCPercent(debug.SetGCPercent(1000))
		t := &waiterTrial{readTrial: readTrial{env: e, rounds: *rounds, runDuration: *turn}, waiters: *waiters}
		defer func() { err = errors.Join(err, t.close()) }()
		if err := t.start(*oarlock); err != nil {
			return report{}, err
		}
		var rates [][]string
		for _, writers := range []int{1, 256} {
			row, err := t.compareWrites(writers)
			if err != nil {
				return report{}, err
			}
			rates = append(rates, row)
		}
		latency, err := t.measureWakeups(*wakeups)
		rateColumns := []string{"writers", "writes/s with " + formatCount(float64(*waiters)) + " waiters", "without", "ratio", "standard error"}
		latencyColumns := []string{"from the acknowledgement to a waiter on a follower", "median", "99th percentile"}
		return report{
			text:     textTable(rateColumns, rates, 1) + "\n" + textTable(latencyColumns, latency, 1),
			markdown: markdownTable(rateColumns, rates, 1) + "\n" + markdownTable(latencyColumns, latency, 1),
		}, err
	}
}

// commitNoticeLifetime is how long a leader keeps sending commit notices after a follower's last waiting query has ended.
// The benchmark pauses this long, so that the notices do not slow down the run without waiters.
const commitNoticeLifetime = 2 * time.Second

// waiterTrial uses the cluster and the clients of the reads benchmark.
type waiterTrial struct {
	readTrial
	waiters int
}

// outcomes is a Completion that collects the errors of many calls.
type outcomes chan error

// Complete implements client.Completion.
func (o outcomes) Complete(_ []byte, err error) { o <- err }

// settle waits until the servers have handled all earlier requests of t.pinnedClients. It sends two queries on each
// connection, because starting a waiting query also takes two requests.
func (t *waiterTrial) settle(ctx context.Context) error {
	for _, c := range t.pinnedClients {
		for range 2 {
			if _, err := c.Query(ctx, kv.Get(readKey)); err != nil {
				return err
			}
		}
	}
	return nil
}

// writeRate measures writes per second while the given number of queries are waiting.
func (t *waiterTrial) writeRate(writers, waiters int) (float64, error) {
	ctx, cancel := context.WithTimeout(context.Background(), t.runDuration+startTimeout)
	defer cancel()
	ended, handles := make(outcomes, waiters), make([]client.Handle, waiters)
	var err error
	for i := 0; i < waiters && err == nil; i++ {
		handles[i], err = t.pinnedClients[i%readClients].Submit(client.OpQuery, kv.GetChanged([]byte("idle/"+strconv.Itoa(i)), nil), ended)
	}
	if err = errors.Join(err, t.settle(ctx)); err != nil {
		return 0, err
	}
	value := make([]byte, 128)
	stats, err := runCustomClients(writers, t.runDuration, func(n int) func() error {
		c, put := t.leaderClients[n%readClients], kv.Put([]byte("busy/"+strconv.Itoa(n)), value)
		return func() error { _, err := c.Propose(ctx, put); return err }
	})
	if len(ended) > 0 {
		return 0, errors.Join(errors.New("a waiter has ended early"), <-ended)
	}
	for i, h := range handles {
		err = errors.Join(err, t.pinnedClients[i%readClients].Cancel(h, context.Canceled))
	}
	return float64(stats.answered) / stats.took.Seconds(), errors.Join(err, t.settle(ctx))
}

func (t *waiterTrial) compareWrites(writers int) (row []string, err error) {
	var with, without, ratios []float64
	for round := range t.rounds + 1 { // The first round is a warm-up.
		var rates [2]float64
		time.Sleep(commitNoticeLifetime)
		if _, err = t.writeRate(writers, 0); err != nil { // warm up: the first run after a pause is slower
			return nil, err
		}
		for k := range rates {
			if rates[k], err = t.writeRate(writers, k*t.waiters); err != nil {
				return nil, err
			}
		}
		if round > 0 {
			with, without, ratios = append(with, rates[1]), append(without, rates[0]), append(ratios, rates[1]/rates[0])
			t.env.logf("  %d writers, round %d/%d: ratio %.3f\n", writers, round, t.rounds, ratios[round-1])
		}
	}
	ratio, standardError := meanAndError(ratios)
	return []string{
		strconv.Itoa(writers), formatCount(median(with)), formatCount(median(without)), fmt.Sprintf("%.3f", ratio), fmt.Sprintf("%.3f", standardError),
	}, nil
}

// measureWakeups measures the time from a write's acknowledgement until a follower answers a query that waits for that
// key. It pauses for a random time before each write.
func (t *waiterTrial) measureWakeups(samples int) ([][]string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout+time.Duration(samples)*100*time.Millisecond)
	defer cancel()
	if err := t.leaderClients[0].Barrier(ctx); err != nil {
		return nil, err
	}
	status, err := t.leaderClients[0].Status(ctx)
	if err != nil {
		return nil, err
	}
	watcher := t.pinnedClients[status.Server%3] // a follower: the client at index k reads from server k+1
	var latencies latencyHistogram
	for i := range samples {
		key, answeredAt := []byte("wake/"+strconv.Itoa(i)), make(chan time.Time, 1)
		var waitErr error
		go func() {
			_, waitErr = watcher.Query(ctx, kv.GetChanged(key, nil))
			answeredAt <- time.Now()
		}()
		time.Sleep(3*time.Millisecond + rand.N(10*time.Millisecond))
		if _, err := t.leaderClients[0].Propose(ctx, kv.Put(key, nil)); err != nil {
			return nil, err
		}
		acknowledged := time.Now()
		if latencies.add((<-answeredAt).Sub(acknowledged)); waitErr != nil {
			return nil, waitErr
		}
	}
	return [][]string{{
		fmt.Sprintf("%d writes", samples), formatLatency(latencies.quantile(0.5).Seconds()), formatLatency(latencies.quantile(0.99).Seconds()),
	}}, nil
}
