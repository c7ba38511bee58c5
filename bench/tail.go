package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
)

const (
	// tailStateBytes is the size of the counter's snapshots. It is small, because two of the other libraries take a
	// snapshot every 10,000 commands.
	tailStateBytes = 1 << 20
	// tailCallersMax limits the calls in flight. Further calls wait, and the wait counts towards their latency.
	tailCallersMax = 2048
	// tailTick is the minimum interval at which offerLoad wakes up to start the calls that are due.
	tailTick = 200 * time.Microsecond
	// tailProbeTime is how long a system runs at full speed to find its highest rate.
	tailProbeTime = 3 * time.Second
)

// tailBenchmark runs each system at half of its maximum throughput, and measures the latency.
func tailBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	during := f.Duration("during", time.Minute, "duration of each run")
	writes := f.String("writes", "128x256,1024x256", "comma-separated loads of the form BYTESxCLIENTS, which find the highest rate")
	names := f.String("systems", "limit,"+defaultLog+","+storeCallsName+",etcd-raft,hashicorp-raft,dragonboat", "comma-separated systems to measure")
	rate := f.Float64("rate", 0, "commands per second to offer (default: half of the system's highest rate)")
	cpu := f.String("cpuprofile", "", "write a CPU profile to this file (select only one system and one load)")
	return func(e *environment) (report, error) {
		loads, loadsErr := parseLoads(*writes, "")
		systems, systemsErr := selectSystems(strings.Split(*names, ","))
		if err := errors.Join(loadsErr, systemsErr); err != nil {
			return report{}, err
		}
		if *during <= 0 || *rate < 0 {
			return report{}, fmt.Errorf("-during (%s) must be positive, and -rate (%g) must not be negative", *during, *rate)
		}
		var rows [][]string
		for _, l := range loads {
			for _, k := range systems {
				s, err := measureTail(e, k, *cpu, workerRequest{Do: doOffer, Load: l, During: *during, Rate: *rate})
				if err != nil {
					return report{}, fmt.Errorf("%s: %w", l, err)
				}
				rows = append(rows, []string{
					formatCount(float64(l.Bytes)) + " B", k.title, formatCount(s.PerSecond), formatLatency(s.Median.Seconds()),
					formatLatency(s.P99.Seconds()), formatLatency(s.P999.Seconds()), fmt.Sprintf("%.1f", s.P99.Seconds()/s.Median.Seconds()),
				})
				e.logf("  %q\n", rows[len(rows)-1])
			}
		}
		columns := []string{"command", "system", "offered a second", "median", "99th percentile", "99.9th", "99th ÷ median"}
		method := fmt.Sprintf("One run of %s for each row.\n\n", formatSeconds(*during))
		return report{text: textTable(columns, rows, 2), markdown: method + markdownTable(columns, rows, 2)}, nil
	}
}

func measureTail(e *environment, k systemSpec, cpuProfile string, offer workerRequest) (_ sample, err error) {
	dir, err := os.MkdirTemp(e.dir, "oarlock-bench-")
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	options := startOptions{Options: rivals.Options{StateBytes: tailStateBytes}}
	w, err := startWorker(k, workerConfig{Dir: dir, Options: options, CPUProfile: cpuProfile})
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, w.close()) }()
	if _, err := w.waitReady(); err != nil {
		return sample{}, err
	}
	if offer.Rate == 0 {
		highest, err := w.call(workerRequest{Do: doWork, Load: offer.Load, During: min(tailProbeTime, offer.During)})
		if err != nil {
			return sample{}, err
		}
		offer.Rate = highest.Sample.PerSecond / 2
	}
	got, err := w.call(offer)
	return got.Sample, err
}

// offerLoad makes calls at a fixed rate, whether or not the earlier ones have returned. The latency of a call counts from
// the time at which it was due, so a stall counts for every call that it delays.
func offerLoad(s System, l load, rate float64, during time.Duration) (_ sample, err error) {
	timer, err := newExactTimer()
	if err != nil {
		return sample{}, err
	}
	defer func() { err = errors.Join(err, timer.Close()) }()
	total := max(1, int(rate*during.Seconds()))
	dueAt := func(call int) time.Duration { return time.Duration(float64(call) / rate * float64(time.Second)) }
	due, latencies, command := make(chan int, tailCallersMax), new(latencyHistogram), make([]byte, l.Bytes)
	failed := make([]error, tailCallersMax)
	var callers sync.WaitGroup
	began := time.Now()
	for i := range failed {
		callers.Go(func() {
			for call := range due {
				if failed[i] == nil {
					failed[i] = s.Propose(command)
					latencies.add(time.Since(began) - dueAt(call))
				}
			}
		})
	}
	for call := 0; call < total && err == nil; {
		now := time.Since(began)
		for ; call < total && dueAt(call) <= now; call++ {
			due <- call
		}
		err = timer.sleep(max(dueAt(call), now+tailTick) - time.Since(began))
	}
	close(due)
	callers.Wait()
	for _, callErr := range failed {
		if callErr != nil {
			return sample{}, callErr
		}
	}
	return sample{PerSecond: rate, Median: latencies.quantile(0.5), P99: latencies.quantile(0.99), P999: latencies.quantile(0.999)}, err
}
