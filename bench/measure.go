package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// load describes the requests that the clients send.
type load struct {
	Reads   bool
	Bytes   int
	Clients int
}

func (l load) String() string {
	if l.Reads {
		return fmt.Sprintf("reads x %d", l.Clients)
	}
	return fmt.Sprintf("%d x %d", l.Bytes, l.Clients)
}

// sample is the result of one run of one system.
type sample struct {
	PerSecond         float64
	Median, P99, P999 time.Duration
	Syncs             float64 // syncs per operation; 0 if the system does not count them
	CPU               float64 // microseconds of user and system time per operation, for all members and clients
	Allocs            float64 // allocations per operation
	Retries           uint64
	Memory            int64 // peak resident memory of the process so far
}

// loadResult holds the samples of all systems for one load.
type loadResult struct {
	Load    load
	Systems []string
	Samples map[string][]sample
	Fsync   time.Duration // median duration of a plain fdatasync, measured between the rounds
	Trip    time.Duration // median duration of a loopback round trip
	Turn    time.Duration
}

// rounds returns the number of runs per system.
func (o loadResult) rounds() int { return len(o.Samples[o.Systems[0]]) }

type loadPlan struct {
	dir         string
	rounds      int
	runDuration time.Duration
	systems     []systemSpec
	options     startOptions
	cpuProfile  string
	logf        func(format string, args ...any)
}

// run measures one load. Each system gets a new process, which is idle while another system is measured. The order
// rotates, so that no system always runs first after a pause.
func (p loadPlan) run(l load) (_ loadResult, err error) {
	dir, err := os.MkdirTemp(p.dir, "oarlock-bench-")
	if err != nil {
		return loadResult{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	out := loadResult{Load: l, Samples: map[string][]sample{}, Turn: p.runDuration}
	var workers []*worker
	defer func() { err = errors.Join(err, forEachParallel(workers, (*worker).close)) }()
	for _, k := range p.systems {
		if !k.measures(l) {
			continue
		}
		w, err := startWorker(k, workerConfig{Dir: filepath.Join(dir, k.name), Options: p.options, CPUProfile: p.cpuProfile})
		if err != nil {
			return loadResult{}, err
		}
		workers, out.Systems = append(workers, w), append(out.Systems, k.name)
	}
	for _, w := range workers {
		if _, err := w.waitReady(); err != nil {
			return loadResult{}, err
		}
	}
	var fsyncs, trips []time.Duration
	for round := range p.rounds {
		f, t, err := probe(dir)
		if err != nil {
			return loadResult{}, err
		}
		fsyncs, trips = append(fsyncs, f), append(trips, t)
		for i := range workers {
			w := workers[(i+round)%len(workers)]
			got, err := w.call(workerRequest{Do: doWork, Load: l, During: p.runDuration})
			if err != nil {
				return loadResult{}, fmt.Errorf("%s: %w", l, err)
			}
			out.Samples[w.system.name] = append(out.Samples[w.system.name], got.Sample)
			p.logf("  %-12s round %d/%d  %-16s %12s/s\n", l, round+1, p.rounds, w.system.name, formatCount(got.Sample.PerSecond))
		}
	}
	out.Fsync, out.Trip = median(fsyncs), median(trips)
	return out, nil
}

// forEachParallel calls do concurrently for all elements, and joins the errors.
func forEachParallel[T any](all []T, do func(T) error) error {
	errs := make([]error, len(all))
	var group sync.WaitGroup
	for i, one := range all {
		group.Go(func() { errs[i] = do(one) })
	}
	group.Wait()
	return errors.Join(errs...)
}

// clientStats summarizes the requests that clients have completed.
type clientStats struct {
	answered  uint64
	took      time.Duration
	latencies *latencyHistogram
}

// runClients runs the clients of a load. Each client waits for a response before it sends its next request.
func runClients(l load, during time.Duration, ask func(command []byte) error) (clientStats, error) {
	return runCustomClients(l.Clients, during, func(client int) func() error {
		command := make([]byte, l.Bytes)
		for j := range command {
			command[j] = byte(client + j)
		}
		return func() error { return ask(command) }
	})
}

// runCustomClients is like runClients, but calls client to get a separate request function for each client.
func runCustomClients(clients int, during time.Duration, client func(int) func() error) (clientStats, error) {
	var stop atomic.Bool
	var total atomic.Uint64
	var group sync.WaitGroup
	d := clientStats{latencies: &latencyHistogram{}}
	failed := make(chan error, clients)
	timer := time.AfterFunc(during, func() { stop.Store(true) })
	defer timer.Stop()
	began := time.Now()
	for i := range clients {
		ask := client(i)
		group.Go(func() {
			n := uint64(0)
			for asked := time.Now(); !stop.Load(); n++ {
				if err := ask(); err != nil {
					failed <- err
					stop.Store(true)
					break
				}
				now := time.Now()
				d.latencies.add(now.Sub(asked))
				asked = now
			}
			total.Add(n)
		})
	}
	group.Wait()
	d.took, d.answered = time.Since(began), total.Load()
	select {
	case err := <-failed:
		return clientStats{}, err
	default:
		return d, nil
	}
}

func cpuTime() time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		return 0 // Getrusage cannot fail with these arguments.
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

type ordered interface {
	~int64 | ~float64
}

func median[T ordered](values []T) T {
	if len(values) == 0 {
		return 0
	}
	sorted := slices.Sorted(slices.Values(values))
	return sorted[len(sorted)/2]
}

// sampleValues returns one field of each sample.
func sampleValues(samples []sample, field func(sample) float64) []float64 {
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = field(s)
	}
	return values
}
