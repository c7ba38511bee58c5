// Command bench compares oarlock with etcd, other Raft libraries and a minimal replication baseline. It also measures
// restarts, backups and memory use under overload. It runs on Linux.
//
//	go run .                             all benchmarks except bindings
//	go run . processes -clients 1,256
//	go run . throughput -rounds 7 -writes 128x1,1024x256 -reads 256
//	go run . recovery -entries 100000 -state 64
//	go run . reads -callers 256
//	go run . distance -rounds 3
//	go run . tail -during 10s -systems oarlock-segments
//	go run . memory -default-bounds
//	go run . backup -state 256
//	go run . checks -state 100
//	go run . feed -seconds 3
//	go run . large -state 512
//	go run . waiters -waiters 10000
//	go run . groups -groups 100,1000
//	go run . capacity -shards 96
//	go run . bindings -clients 1,256     after make lib
//	go run . -markdown ../docs/performance.md    also write the tables into the page
package main

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// startTimeout leaves ample time for three handshakes, the bootstrap, an election and a log replay.
const startTimeout = 60 * time.Second

// benchmark is one subcommand. Its setUp function registers the flags and returns the function that runs the benchmark.
type benchmark struct {
	name        string
	description string
	setUp       func(f *flag.FlagSet) func(e *environment) (report, error)
}

var benchmarks = []benchmark{
	{"processes", "puts and gets of oarlock node, compared with etcd", processesBenchmark},
	{"throughput", "writes and linearizable reads per second, compared with other libraries and a minimal baseline", throughputBenchmark},
	{"distance", "writes and reads with a delay between the servers, and with a slow sync", distanceBenchmark},
	{"tail", "latency at a fixed offered rate, with snapshots", tailBenchmark},
	{"recovery", "time to restart a cluster, and time for a new member to catch up", recoveryBenchmark},
	{"reads", "reads per second at each consistency level, from the leader and from all three servers", readsBenchmark},
	{"memory", "queues and memory of an overloaded leader", memoryBenchmark},
	{"backup", "cost of backing up and restoring a large state", backupBenchmark},
	{"checks", "writes per second with a large state, with and without state checks", checksBenchmark},
	{"feed", "writes per second with and without a reader of the feed, and how far the reader falls behind", feedBenchmark},
	{"large", "memory, disk space, restart and a new member with a key-value store on disk", largeStateBenchmark},
	{"waiters", "writes per second beside idle waiters, and the time from a write to a waiter on a follower", waitersBenchmark},
	{"groups", "idle cost, failover, restart and writes with thousands of groups, compared with dragonboat", groupsBenchmark},
	{"capacity", "commands per second of a slow, sharded state machine on three servers and on six", capacityBenchmark},
	{"bindings", "the same replicated counter in Go, C, C++ and Python", bindingsBenchmark},
}

func benchmarkNames() string {
	var names []string
	for _, p := range benchmarks {
		names = append(names, p.name)
	}
	return strings.Join(names, ", ")
}

// environment holds the settings that all benchmarks share.
type environment struct {
	dir        string // directory for data files; empty selects the temporary directory
	markdown   string
	quiet      bool
	measuredOn string // date and machine of the current benchmark
}

// logf prints progress to standard error, unless -quiet is set.
func (e *environment) logf(format string, args ...any) {
	if !e.quiet {
		fmt.Fprintf(os.Stderr, format, args...)
	}
}

func (e *environment) registerFlags(f *flag.FlagSet) {
	f.StringVar(&e.dir, "dir", "", "directory for data files, which must be on a real disk (default: the temporary directory)")
	f.StringVar(&e.markdown, "markdown", "", "update the tables in this Markdown file, such as ../docs/performance.md")
	f.BoolVar(&e.quiet, "quiet", false, "do not print progress")
}

func main() {
	if err := run(os.Args[1:]); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(args []string) error {
	name := ""
	if len(args) > 0 && !strings.HasPrefix(args[0], "-") {
		name, args = args[0], args[1:]
	}
	switch name {
	case memberCommand:
		return runMember(args)
	case workerCommand:
		return runWorker(args)
	case tableCommand:
		return runTableCluster(args)
	case feedCommand:
		return runFeedCluster(args)
	case backupCommand:
		return runBackupCluster(args)
	case groupsCommand:
		return runGroupsServer(args)
	case capacityCommand:
		return runCapacityServer(args)
	case counterCommand:
		return runCounter(args)
	}
	var chosen []benchmark
	for _, p := range benchmarks {
		// The bindings benchmark needs the C library, so it runs only if it is named.
		if name == p.name || name == "" && p.name != "bindings" {
			chosen = append(chosen, p)
		}
	}
	if len(chosen) == 0 {
		return fmt.Errorf("unknown benchmark %q; choose from %s, or omit the name to run all except bindings", name, benchmarkNames())
	}
	e := &environment{}
	f := flag.NewFlagSet("bench "+name, flag.ContinueOnError)
	e.registerFlags(f)
	var runs []func(*environment) (report, error)
	for _, p := range chosen {
		own := f
		// When running all benchmarks, use each one's default flag values, because their flag names collide.
		if name == "" {
			own = flag.NewFlagSet(p.name, flag.ContinueOnError)
		}
		runs = append(runs, p.setUp(own))
	}
	if err := f.Parse(args); err != nil {
		return err
	}
	if f.NArg() > 0 {
		return fmt.Errorf("unexpected argument %q; put flags after the benchmark name (-h lists them)", f.Arg(0))
	}
	return e.run(chosen, runs)
}

func (e *environment) run(chosen []benchmark, runs []func(*environment) (report, error)) error {
	for i, p := range chosen {
		start := time.Now()
		e.logf("\n%s: %s\n", p.name, p.description)
		before, err := probeMachine(e.dir)
		if err != nil {
			return err
		}
		e.logf("  on %s\n", before)
		e.measuredOn = before.caption()
		r, err := runs[i](e)
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		e.logf("  took %s\n\n", time.Since(start).Round(time.Second))
		fmt.Println(r.text)

		if e.markdown != "" {
			if err := e.writePage(p.name, before, r); err != nil {
				return err
			}
		}
	}

	return nil
}

// writePage writes a report into the Markdown page, and writes the report's charts into the page's directory.
func (e *environment) writePage(part string, on machine, r report) error {
	text := cmp.Or(r.measuredOn, on.caption()) + "\n\n"
	for _, c := range r.charts {
		file := "performance-" + c.name + ".svg"
		if err := os.WriteFile(filepath.Join(filepath.Dir(e.markdown), file), []byte(c.svg()), 0o644); err != nil {
			return err
		}
		text += fmt.Sprintf("![%s](%s)\n\n", c.title, file)
	}
	return rewriteSection(e.markdown, part, text+r.markdown)
}
