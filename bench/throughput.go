package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"time"
)

// defaultLoads are the loads that are measured unless flags select others, in the order of the tables.
var defaultLoads = []load{
	{Bytes: 128, Clients: 1},
	{Bytes: 128, Clients: 16},
	{Bytes: 128, Clients: 256},
	{Bytes: 128, Clients: 2048},
	{Bytes: 1024, Clients: 256},
	{Bytes: 16384, Clients: 256},
	{Reads: true, Clients: 1},
	{Reads: true, Clients: 256},
}

// defaultRounds is the number of runs that gives a meaningful median on a noisy machine.
const defaultRounds = 5

// throughputBenchmark measures the operations per second of each system in turn.
func throughputBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	var allWrites, allReads []string
	for _, l := range defaultLoads {
		if l.Reads {
			allReads = append(allReads, fmt.Sprint(l.Clients))
		} else {
			allWrites = append(allWrites, fmt.Sprintf("%dx%d", l.Bytes, l.Clients))
		}
	}
	rounds := f.Int("rounds", defaultRounds, "number of runs per system")
	seconds := f.Float64("seconds", 1, "duration of each run, in seconds")
	writes := f.String("writes", strings.Join(allWrites, ","), "comma-separated write loads of the form BYTESxCLIENTS (empty skips writes)")
	readers := f.String("reads", strings.Join(allReads, ","), "comma-separated client counts for reads (empty skips reads)")
	systems := f.String("systems", strings.Join(defaultSystemNames(), ","), "comma-separated systems to measure")
	results := f.String("results", "", resultsUsage)
	cpu := f.String("cpuprofile", "", "write a CPU profile to this file (select only one system and one load)")
	return func(e *environment) (_ report, err error) {
		loads, err := parseLoads(*writes, *readers)
		if err != nil {
			return report{}, err
		}
		if *rounds < 1 || *seconds <= 0 {
			return report{}, fmt.Errorf("-rounds %d and -seconds %g must be positive", *rounds, *seconds)
		}
		chosen, err := selectSystems(strings.Split(*systems, ","))
		if err != nil {
			return report{}, err
		}
		p := loadPlan{
			dir: e.dir, rounds: *rounds, runDuration: time.Duration(*seconds * float64(time.Second)),
			systems: chosen, cpuProfile: *cpu, logf: e.logf,
		}
		kept, err := openResults[loadResult](*results)
		if err != nil {
			return report{}, err
		}
		if len(loads)+len(kept.All) == 0 {
			return report{}, errors.New("nothing to measure: give -writes or -reads")
		}
		for _, l := range loads {
			o, err := p.run(l)
			if err != nil {
				return report{}, err
			}
			older := slices.DeleteFunc(kept.All, func(old loadResult) bool { return old.Load == l })
			if err := kept.save(e.measuredOn, append(older, o)); err != nil {
				return report{}, err
			}
		}
		r := throughputReport(kept.All)
		r.measuredOn = kept.On
		return r, nil
	}
}

// startProfile starts a CPU profile, unless path is empty.
func startProfile(path string) (stop func() error, err error) {
	if path == "" {
		return func() error { return nil }, nil
	}
	file, err := os.Create(path)
	if err != nil {
		return nil, err
	}
	if err := pprof.StartCPUProfile(file); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return func() error {
		pprof.StopCPUProfile()
		return file.Close()
	}, nil
}

func parseLoads(writes, readers string) (loads []load, err error) {
	for field := range strings.SplitSeq(writes, ",") {
		if field = strings.TrimSpace(field); field == "" {
			continue
		}
		size, clients, ok := strings.Cut(field, "x")
		bytes, err1 := strconv.Atoi(size)
		n, err2 := strconv.Atoi(clients)
		if !ok || err1 != nil || err2 != nil || bytes < 0 || n < 1 {
			return nil, fmt.Errorf("-writes: %q must have the form BYTESxCLIENTS, such as 128x256", field)
		}
		loads = append(loads, load{Bytes: bytes, Clients: n})
	}
	queriers, err := parseNumbers("-reads", readers, 1)
	if err != nil {
		return nil, err
	}
	for _, n := range queriers {
		loads = append(loads, load{Reads: true, Clients: n})
	}
	return loads, nil
}

func parseNumbers(flag, list string, least int) ([]int, error) {
	var all []int
	for field := range strings.SplitSeq(list, ",") {
		if field = strings.TrimSpace(field); field == "" {
			continue
		}
		n, err := strconv.Atoi(field)
		if err != nil || n < least {
			return nil, fmt.Errorf("%s: %q must be a number of at least %d", flag, field, least)
		}
		all = append(all, n)
	}
	return all, nil
}
