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

	"github.com/oarlock/oarlock/bench/rivals"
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
	PerSecond float64
	P99       time.Duration
	Syncs     float64 // syncs per operation; 0 if the system does not count them
	CPU       float64 // microseconds of user and system time per operation, for all members and clients
	Allocs    float64 // allocations per operation
	Retries   uint64
	Memory    int64 // peak resident memory of the process so far
}

// outcome holds the samples of all systems for one load.
type outcome struct {
	Load    load
	Systems []string
	Samples map[string][]sample
	Fsync   time.Duration // median duration of a plain fdatasync, measured between the rounds
	Trip    time.Duration // median duration of a loopback round trip
	Turn    time.Duration
}

// rounds returns the number of runs per system.
func (o outcome) rounds() int { return len(o.Samples[o.Systems[0]]) }

type plan struct {
	dir        string
	rounds     int
	turn       time.Duration
	systems    []kind
	cpuProfile string
	say        func(format string, args ...any)
}

// run measures one load. Each system gets a new process, which is idle while another system is measured. The order
// rotates, so that no system always runs first after a pause.
func (p plan) run(l load) (_ outcome, err error) {
	dir, err := os.MkdirTemp(p.dir, "oarlock-bench-")
	if err != nil {
		return outcome{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	out := outcome{Load: l, Samples: map[string][]sample{}, Turn: p.turn}
	var workers []*worker
	defer func() { err = errors.Join(err, atOnce(workers, (*worker).end)) }()
	for _, k := range p.systems {
		w, err := startWorker(k, assignment{Dir: filepath.Join(dir, k.name), Options: rivals.Options{}, CPUProfile: p.cpuProfile})
		if err != nil {
			return outcome{}, err
		}
		workers, out.Systems = append(workers, w), append(out.Systems, k.name)
	}
	for _, w := range workers {
		if _, err := w.ready(); err != nil {
			return outcome{}, err
		}
	}
	var fsyncs, trips []time.Duration
	for round := range p.rounds {
		f, t, err := probe(dir)
		if err != nil {
			return outcome{}, err
		}
		fsyncs, trips = append(fsyncs, f), append(trips, t)
		for i := range workers {
			w := workers[(i+round)%len(workers)]
			got, err := w.ask(order{Do: doWork, Load: l, During: p.turn})
			if err != nil {
				return outcome{}, fmt.Errorf("%s: %w", l, err)
			}
			out.Samples[w.kind.name] = append(out.Samples[w.kind.name], got.Sample)
			p.say("  %-12s round %d/%d  %-16s %12s/s\n", l, round+1, p.rounds, w.kind.name, count(got.Sample.PerSecond))
		}
	}
	out.Fsync, out.Trip = median(fsyncs), median(trips)
	return out, nil
}

// atOnce calls do concurrently for all elements, and joins the errors.
func atOnce[T any](all []T, do func(T) error) error {
	errs := make([]error, len(all))
	var group sync.WaitGroup
	for i, one := range all {
		group.Go(func() { errs[i] = do(one) })
	}
	group.Wait()
	return errors.Join(errs...)
}

// driven summarizes the requests that clients have completed.
type driven struct {
	answered  uint64
	took      time.Duration
	latencies *latencies
}

// drive runs the clients of a load. Each client waits for a response before it sends its next request.
func drive(l load, during time.Duration, ask func(command []byte) error) (driven, error) {
	return driveEach(l.Clients, during, func(client int) func() error {
		command := make([]byte, l.Bytes)
		for j := range command {
			command[j] = byte(client + j)
		}
		return func() error { return ask(command) }
	})
}

// driveEach is like drive, but calls client to get a separate request function for each client.
func driveEach(clients int, during time.Duration, client func(int) func() error) (driven, error) {
	var stop atomic.Bool
	var total atomic.Uint64
	var group sync.WaitGroup
	d := driven{latencies: &latencies{}}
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
		return driven{}, err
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

// of returns one field of each sample.
func of(samples []sample, field func(sample) float64) []float64 {
	values := make([]float64, len(samples))
	for i, s := range samples {
		values[i] = field(s)
	}
	return values
}
