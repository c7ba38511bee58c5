package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"time"
)

// Values have processValueBytes bytes and keys have 8 bytes, as in https://etcd.io/docs/v3.6/op-guide/performance/.
const (
	processValueBytes = 128
	processKeys       = 1000
)

// cluster is three server processes, together with their clients in this process.
type cluster interface {
	// put and get block until the response arrives. A get is linearizable. The client argument is the caller's index,
	// starting at 0.
	put(ctx context.Context, client int, key string, value []byte) error
	get(ctx context.Context, client int, key string) error
	processes() []int // returns the process ids of the servers
	close() error
}

// processesBenchmark measures puts and gets against server processes, using each system's client library.
func processesBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	rounds := f.Int("rounds", defaultRounds, "number of runs per system")
	seconds := f.Float64("seconds", 1, "duration of each run, in seconds")
	clients := f.String("clients", "1,16,256", "comma-separated client counts; each client sends one request at a time")
	results := f.String("results", "", resultsUsage)
	return func(e *environment) (_ report, err error) {
		numbers, err := parseNumbers("-clients", *clients, 1)
		if err != nil {
			return report{}, err
		}
		kept, err := openResults[processRow](*results)
		if err != nil {
			return report{}, err
		}
		if *rounds < 1 || *seconds <= 0 || len(numbers)+len(kept.All) == 0 {
			return report{}, fmt.Errorf("-rounds (%d) and -seconds (%g) must be positive, and -clients (%q) must not be empty",
				*rounds, *seconds, *clients)
		}
		dir, err := os.MkdirTemp(e.dir, "oarlock-bench-")
		if err != nil {
			return report{}, err
		}
		defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
		t := &processTrial{env: e, dir: dir, rounds: *rounds, runDuration: time.Duration(*seconds * float64(time.Second)), rows: kept.All}
		if len(numbers) > 0 {
			if err := t.build(); err != nil {
				return report{}, err
			}
		}
		for _, n := range numbers {
			if err := t.measure(n); err != nil {
				return report{}, fmt.Errorf("%d clients: %w", n, err)
			}
			if err := kept.save(e.measuredOn, t.rows); err != nil {
				return report{}, err
			}
		}
		r := t.report()
		r.measuredOn = kept.On
		return r, nil
	}
}

type processTrial struct {
	env         *environment
	dir         string
	rounds      int
	runDuration time.Duration
	oarlock     string // paths of the server binaries
	etcd        string

	rows []processRow
}

// processRow is a row of one of the tables.
type processRow struct {
	Table string
	Row   row
}

// These titles identify the tables.
const (
	ratesTable   = "operations a second"
	latencyTable = "99th percentile"
	memoryTable  = "memory of three servers"
)

// setRow adds a row to a table. It replaces an earlier row with the same name.
func (t *processTrial) setRow(table string, r row) {
	t.rows = slices.DeleteFunc(t.rows, func(old processRow) bool { return old.Table == table && old.Row.Name == r.Name })
	t.rows = append(t.rows, processRow{table, r})
}

func (t *processTrial) table(name string) (rows []row) {
	for _, r := range t.rows {
		if r.Table == name {
			rows = append(rows, r.Row)
		}
	}
	return rows
}

func (t *processTrial) build() (err error) {
	if t.oarlock, err = buildOarlock(t.dir); err != nil {
		return err
	}
	t.etcd, err = buildEtcd(t.dir)
	return err
}

// serverSystems lists the systems of this benchmark, in the order of the table columns.
var serverSystems = []systemSpec{
	{name: "oarlock-segments", title: "oarlock node, segments", role: roleOarlock},
	{name: "oarlock-pebble", title: "oarlock node, pebble", role: roleOarlock},
	{name: "etcd", title: "etcd", role: rolePeer, modules: []string{"go.etcd.io/etcd/server/v3"}},
}

func (t *processTrial) start(k systemSpec, dir string, clients int) (cluster, error) {
	if k.role == rolePeer {
		return startEtcdServers(t.etcd, dir, connectionCount(clients))
	}
	return startNodes(t.oarlock, k.logName(), dir, connectionCount(clients))
}

// connectionCount returns the number of connections that the clients share. The ratio follows
// https://etcd.io/docs/v3.6/op-guide/performance/.
func connectionCount(clients int) int { return (clients + 9) / 10 }

// measure starts new servers for every system, and measures the systems in turn with the given number of clients.
func (t *processTrial) measure(clients int) (err error) {
	all := make(map[string]cluster)
	defer func() { err = errors.Join(err, forEachParallel(slices.Collect(maps.Values(all)), cluster.close)) }()
	at := filepath.Join(t.dir, strconv.Itoa(clients))
	for _, k := range serverSystems {
		c, err := t.start(k, filepath.Join(at, k.name), clients)
		if err != nil {
			return fmt.Errorf("%s: %w", k.name, err)
		}
		all[k.name] = c
		if err := t.fill(c); err != nil {
			return fmt.Errorf("%s: %w", k.name, err)
		}
	}
	samples := map[string][]sample{}
	for round := range t.rounds {
		for _, reads := range []bool{false, true} {
			for i := range serverSystems {
				name := serverSystems[(i+round)%len(serverSystems)].name
				l := load{Reads: reads, Clients: clients}
				s, err := t.measureOnce(all[name], l)
				if err != nil {
					return fmt.Errorf("%s: %w", name, err)
				}
				key := name + operationName(reads)
				samples[key] = append(samples[key], s)
				t.env.logf("  %-4s x %-4d round %d/%d  %-16s %12s/s\n", operationName(reads), clients, round+1, t.rounds, name, formatCount(s.PerSecond))
			}
		}
	}
	return t.addRows(clients, samples, all)
}

func operationName(reads bool) string {
	if reads {
		return "gets"
	}
	return "puts"
}

// fill writes every key once.
func (t *processTrial) fill(c cluster) error {
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	const writers = 20
	done := make(chan error, writers)
	for i := range writers {
		go func() {
			var err error
			for n := i; n < processKeys && err == nil; n += writers {
				err = c.put(ctx, i, processKey(n), make([]byte, processValueBytes))
			}
			done <- err
		}()
	}
	var err error
	for range writers {
		err = errors.Join(err, <-done)
	}
	return err
}

func processKey(i int) string { return fmt.Sprintf("%08d", i%processKeys) }

func (t *processTrial) measureOnce(c cluster, l load) (sample, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*t.runDuration+startTimeout)
	defer cancel()
	client := func(i int) func() error {
		value, n := make([]byte, processValueBytes), i*31
		return func() error {
			n++
			if l.Reads {
				return c.get(ctx, i, processKey(n))
			}
			return c.put(ctx, i, processKey(n), value)
		}
	}
	if _, err := runCustomClients(l.Clients, t.runDuration/10, client); err != nil {
		return sample{}, err
	}
	d, err := runCustomClients(l.Clients, t.runDuration, client)
	if err != nil {
		return sample{}, err
	}
	return sample{PerSecond: float64(d.answered) / d.took.Seconds(), P99: d.latencies.quantile(0.99)}, nil
}

// addRows adds the results for one client count to the tables.
func (t *processTrial) addRows(n int, samples map[string][]sample, all map[string]cluster) error {

	for _, reads := range []bool{false, true} {
		name := operationName(reads) + ", " + formatClients(n)
		rates := row{Name: name, Values: map[string]float64{}}
		slow := row{Name: name, Values: map[string]float64{}}
		for _, k := range serverSystems {
			o := loadResult{Samples: map[string][]sample{k.name: samples[k.name+operationName(reads)]}}
			rates.Values[k.name], slow.Values[k.name] = o.rate(k.name), o.latency(k.name).Seconds()
		}
		t.setRow(ratesTable, rates)
		t.setRow(latencyTable, slow)
	}
	memory := row{Name: formatClients(n), Values: map[string]float64{}}
	for name, c := range all {
		for _, id := range c.processes() {
			peak, err := processMemoryField(strconv.Itoa(id), "VmHWM:")
			if err != nil {
				return err
			}
			memory.Values[name] += float64(peak)
		}
	}
	t.setRow(memoryTable, memory)
	return nil
}

func (t *processTrial) report() report {
	rates := comparison{metric: ratesTable, systems: serverSystems, format: formatCount, rows: t.table(ratesTable)}
	r := comparisonReport(rates,
		comparison{metric: latencyTable, systems: serverSystems, lowerIsBetter: true, format: formatLatency, rows: t.table(latencyTable)},
		comparison{metric: memoryTable, systems: serverSystems, lowerIsBetter: true, format: formatWholeMiB, rows: t.table(memoryTable)})
	r.markdown = fmt.Sprintf("Medians of %d runs of %s. %s\n\n", t.rounds, formatSeconds(t.runDuration), describeVersions(serverSystems)) + r.markdown
	c := chart{name: "servers", title: "Server throughput relative to etcd (etcd = 1)", referenceValue: 1, referenceLabel: "etcd"}
	for _, k := range serverSystems {
		c.series = append(c.series, k.title)
	}
	for _, one := range rates.rows {
		g := chartGroup{label: one.Name}
		for _, k := range serverSystems {
			g.bars = append(g.bars, chartBar{length: one.Values[k.name] / rates.best(one), text: formatCount(one.Values[k.name])})
		}
		c.groups = append(c.groups, g)
	}
	r.charts = []chart{c}
	return r
}
