package main

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/client"
	"github.com/oarlock/oarlock/config"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine/kv"
)

// boundedReadAge is the maximum staleness of bounded reads.
const boundedReadAge = 100 * time.Millisecond

// readMode is a consistency level together with a choice of servers.
type readMode struct {
	name           string
	fromAllServers bool // spreads the reads evenly over the three servers
	consistency    client.Consistency
}

var readModes = []readMode{
	{name: "the leader, linearizable"},
	{name: "three servers, linearizable", fromAllServers: true},
	{name: "the leader, by lease", consistency: client.Consistency{Level: client.Lease}},
	{name: "three servers, at most 100 ms stale", fromAllServers: true, consistency: client.Consistency{Level: client.Bounded, MaxAge: boundedReadAge}},
	{name: "three servers, stale", fromAllServers: true, consistency: client.Consistency{Level: client.Stale}},
}

// readsBenchmark measures reads per second at each consistency level, from the leader and from all servers. The servers
// are three `oarlock node` processes, and the clients run in this process.
func readsBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	rounds := f.Int("rounds", defaultRounds, "number of runs per kind of read")
	turn := f.Duration("turn", 2*time.Second, "duration of each run")
	callers := f.String("callers", "1,256", "comma-separated caller counts; each caller sends one read at a time")
	oarlock := f.String("oarlock", "", "path of the oarlock executable (default: build it from source)")
	return func(e *environment) (_ report, err error) {
		numbers, err := parseNumbers("-callers", *callers, 1)
		if err != nil {
			return report{}, err
		}
		t := &readTrial{env: e, rounds: *rounds, runDuration: *turn, callers: numbers, rates: make(map[string][]float64)}
		defer func() { err = errors.Join(err, t.close()) }()
		if err := t.start(*oarlock); err != nil {
			return report{}, err
		}
		if err := t.measure(); err != nil {
			return report{}, err
		}
		return t.report(), nil
	}
}

// readTrial is one run of the reads benchmark.
type readTrial struct {
	env         *environment
	rounds      int
	runDuration time.Duration
	callers     []int

	dir           string
	nodes         []*node
	leaderClients []*client.Client // clients that read from the leader
	pinnedClients []*client.Client // clients that each read from one server; each server has a third of them
	rates         map[string][]float64
}

// readClients is the number of connections. It is a multiple of three, so that the servers get equal shares.
const readClients = 6

var readKey, readValue = []byte("key"), []byte("a value of some bytes")

func (t *readTrial) start(oarlock string) (err error) {
	if t.dir, err = os.MkdirTemp(t.env.dir, "oarlock-bench-"); err != nil {
		return err
	}
	if oarlock == "" {
		if oarlock, err = buildOarlock(t.dir); err != nil {
			return err
		}
	}
	c, err := newConfig(filepath.Join(t.dir, "cluster"), func(c *config.Config) { c.Timing.ClockDriftPPM = 200 })
	if err != nil {
		return err
	}
	for _, m := range c.Members {
		if err := c.Format(m.ID); err != nil {
			return err
		}
		n, err := startNode(oarlock, c.Path(), int(m.ID))
		if err != nil {
			return err
		}
		t.nodes = append(t.nodes, n)
	}
	return t.connect(c)
}

// connect creates the clients. To pin a client to one server, it gives the client only that address and sets ReadAny.
func (t *readTrial) connect(c *config.Config) error {
	all := c.ClientAddresses()
	for i := range readClients {
		id := c.Members[i%len(c.Members)].ID
		leader, err := client.New(client.Options{Addresses: all, Cluster: c.Cluster})
		if err != nil {
			return err
		}
		t.leaderClients = append(t.leaderClients, leader)
		any, err := client.New(client.Options{Addresses: map[raft.ServerID]string{id: all[id]}, Cluster: c.Cluster, ReadFrom: client.ReadAny})
		if err != nil {
			return err
		}
		t.pinnedClients = append(t.pinnedClients, any)
	}
	ctx, cancel := context.WithTimeout(context.Background(), startTimeout)
	defer cancel()
	_, err := t.leaderClients[0].Propose(ctx, kv.Put(readKey, readValue))
	return err
}

func (t *readTrial) measure() error {
	for round := range t.rounds + 1 { // The first round is a warm-up.
		for _, n := range t.callers {
			for i := range readModes {
				way := readModes[(i+round)%len(readModes)]
				rate, err := t.measureMode(way, n)
				if err != nil {
					return fmt.Errorf("%s: %w", way.name, err)
				}
				if round > 0 {
					key := readRateKey(way, n)
					t.rates[key] = append(t.rates[key], rate)
				}
			}
		}
		t.env.logf("  round %d of %d\n", round, t.rounds)
	}
	return nil
}

func readRateKey(w readMode, callers int) string { return fmt.Sprint(w.name, callers) }

// measureMode runs the callers once and returns the reads per second.
func (t *readTrial) measureMode(w readMode, callers int) (float64, error) {
	clients := t.leaderClients
	if w.fromAllServers {
		clients = t.pinnedClients
	}
	ctx, cancel := context.WithTimeout(context.Background(), t.runDuration+10*time.Second)
	defer cancel()
	query := kv.Get(readKey)
	var stop atomic.Bool
	var answered atomic.Uint64
	var running sync.WaitGroup
	failed := make(chan error, callers)
	began := time.Now()
	timer := time.AfterFunc(t.runDuration, func() { stop.Store(true) })
	defer timer.Stop()
	for i := range callers {
		c := clients[i%len(clients)]
		running.Go(func() {
			n := uint64(0)
			for ; !stop.Load(); n++ {
				if err := readOnce(ctx, c, query, w.consistency); err != nil {
					failed <- err
					stop.Store(true)
					break
				}
			}
			answered.Add(n)
		})
	}
	running.Wait()
	took := time.Since(began)
	select {
	case err := <-failed:
		return 0, err
	default:
		return float64(answered.Load()) / took.Seconds(), nil
	}
}

func readOnce(ctx context.Context, c *client.Client, query []byte, consistency client.Consistency) error {
	answer, err := c.Query(ctx, query, consistency)
	if err != nil {
		return err
	}
	value, found, err := kv.DecodeGet(answer)
	if err == nil && (!found || !bytes.Equal(value, readValue)) && consistency.Level != client.Stale {
		err = fmt.Errorf("read %q, but %q was written", value, readValue)
	}
	return err
}

func (t *readTrial) report() report {
	columns := []string{"callers", "reads from", "reads/s", "÷ leader, linearizable", "slowest", "fastest"}
	var rows [][]string
	for _, n := range t.callers {
		base := median(t.rates[readRateKey(readModes[0], n)])
		for _, way := range readModes {
			rates := t.rates[readRateKey(way, n)]
			rate := median(rates)
			rows = append(rows, []string{fmt.Sprint(n), way.name, formatCount(rate), fmt.Sprintf("%.2f", rate/base), formatCount(slices.Min(rates)), formatCount(slices.Max(rates))})
		}

	}
	what := fmt.Sprintf("Each run lasts %s. Figures are medians of %d runs; *slowest* and *fastest* are individual runs. A caller is a goroutine that sends one read at a time. The callers share %d clients.\n\n",
		t.runDuration, t.rounds, readClients)
	return report{text: textTable(columns, rows, 2), markdown: what + markdownTable(columns, rows, 2)}
}

func (t *readTrial) close() (err error) {
	for _, c := range slices.Concat(t.leaderClients, t.pinnedClients) {
		err = errors.Join(err, c.Close())
	}
	for _, n := range t.nodes {
		err = errors.Join(err, n.stop())
	}
	return errors.Join(err, os.RemoveAll(t.dir))
}
