package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/bench/rivals"
)

const (
	queriesRounds = 5
	// queriesTurn is long enough for several of the slowest queries. The rows of processor time get half of it.
	queriesTurn  = time.Second
	reportTime   = 200 * time.Millisecond
	scanners     = 64
	busyCallers  = 64
	commandPause = time.Millisecond
)

var (
	queriesSizes = []int{10_000, 300_000}
	queriesRows  = []row{
		{name: "report", title: "the longest command beside queries of 200 ms"},
		{name: "scans", title: "the longest command beside 64 full scans"},
		{name: "commands", title: "processor time of a command"},
		{name: "mixed", title: "processor time of a command and a short query"},
		{name: "gets", title: "processor time of a short query"},
	}
)

// measureQueries measures what queries cost the commands of a shop. Its one server has the log in memory, so that no disk
// hides a delay.
func measureQueries(t *trial, _ *checkout) (cells [][]string, err error) {
	rows, err := choose("row", queriesRows, t.rows)
	if err != nil {
		return nil, err
	}
	cells = [][]string{seriesHeading("", t.pairedSites())}
	for _, size := range queriesSizes {
		size = min(size, t.records)
		err = errors.Join(err, t.inTrial(fmt.Sprint(t.name, "-", size), func(in *trial) error {
			more, err := in.measureQueriesAt(size, rows)
			cells = append(cells, more...)
			return err
		}))
		if size == t.records {
			break
		}
	}
	return cells, err
}

func (t *trial) measureQueriesAt(size int, rows []row) (cells [][]string, err error) {
	sites := t.pairedSites()
	addresses, err := rivals.FreeAddresses(len(sites))
	if err != nil {
		return nil, err
	}
	workers := make([]*process, len(sites))
	for i, s := range sites {
		if workers[i], err = s.startWorker(s.system, job{Kind: "views", Path: s.path("data"), Endpoints: addresses[i : i+1], Records: size}); err != nil {
			return nil, err
		}
		if err := workers[i].ask(new(float64), "commands", 0.01); err != nil { // No turn may overlap with the other's filling.
			return nil, err
		}
	}
	for _, r := range rows {
		length, format := cmp.Or(t.time, queriesTurn), formatMillis
		if r.name != "report" && r.name != "scans" {
			length, format = length/2, func(seconds float64) string { return fmt.Sprintf("%.2f µs", 1e6*seconds) }
		}
		figures := make(series, len(workers))
		for round := range cmp.Or(t.rounds, queriesRounds) {
			for _, w := range inOrder(workers, round) {
				var figure float64
				if err := w.ask(&figure, r.name, length.Seconds()); err != nil {
					return cells, err
				}
				i := slices.Index(workers, w)
				figures[i] = append(figures[i], figure)
			}
		}
		cells = append(cells, figures.cells(formatCount(float64(size))+" rows: "+r.title, format))
	}
	for _, w := range workers {
		err = errors.Join(err, w.finish())
	}
	return cells, err
}

// queriedShop is the worker of measureQueries.
type queriedShop struct {
	shopServer
	get     *oarlock.Query[int, order]
	scan    *oarlock.Query[time.Duration, int]
	isEnded atomic.Bool // the turn is over
}

// serveQueries answers each line, which has a row's name and a time in seconds, with the row's figure in seconds.
func (j job) serveQueries() (err error) {
	ctx, s := context.Background(), &queriedShop{shopServer: shopServer{model: newShop(0), orders: j.Records}}
	s.get = oarlock.NewQuery(s.model, "get", func(state *shop, id int) (order, error) {
		o, _ := state.Orders.Get(id)
		return o, nil
	})
	s.scan = oarlock.NewQuery(s.model, "scan", s.sumOrders)
	s.node, err = oarlock.Create(oarlock.Options{
		Cluster: "shop", ID: 1, Dir: j.Path, Address: j.Endpoints[0], Machine: s.model.New(), Settings: map[string]string{"log.kind": "memory"},
	})
	if err != nil {
		return err
	}
	err = cmp.Or(s.node.WaitReady(ctx), s.answer(ctx, "write 0"))
	for input := bufio.NewScanner(os.Stdin); err == nil && input.Scan(); {
		var name string
		var length, figure float64
		if _, err = fmt.Sscan(input.Text(), &name, &length); err == nil {
			figure, err = s.measure(ctx, name, seconds(length))
		}
		err = cmp.Or(err, json.NewEncoder(os.Stdout).Encode(figure))
	}
	return errors.Join(err, s.node.Close())
}

// sumOrders reads all orders once, or else again and again for the given time. It ends with the turn.
func (s *queriedShop) sumOrders(state *shop, length time.Duration) (cents int, _ error) {
	for began := time.Now(); ; {
		for _, o := range state.Orders.All() {
			cents += o.Cents
			if s.isEnded.Load() || length > 0 && time.Since(began) >= length {
				return cents, nil
			}
		}
		if length == 0 {
			return cents, nil
		}
	}
}

func (s *queriedShop) measure(ctx context.Context, name string, length time.Duration) (figure float64, err error) {
	s.isEnded.Store(false)
	defer time.AfterFunc(length, func() { s.isEnded.Store(true) }).Stop()
	write := func() error {
		position := rand.IntN(s.orders)
		return failed(s.model.Propose(ctx, s.node, orderSpan{position, position + 1, s.orders, rand.IntN(1 << 20)}))
	}
	get := func() error { return failed(s.get.Ask(ctx, s.node, rand.IntN(s.orders))) }
	switch name {
	case "report":
		return s.longestCall(write, 1, func() error { return failed(s.scan.Ask(ctx, s.node, reportTime)) })
	case "scans":
		return s.longestCall(write, scanners, func() error { return failed(s.scan.Ask(ctx, s.node, 0)) })
	case "commands":
		return s.processorTime(write)
	case "mixed":
		return s.processorTime(func() error { return cmp.Or(write(), get()) })
	case "gets":
		return s.processorTime(get)
	}
	return 0, fmt.Errorf("unknown row %q", name)
}

// repeat calls a function at least once, and until the turn ends.
func (s *queriedShop) repeat(call func() error) error {
	for {
		if err := call(); err != nil || s.isEnded.Load() {
			return err
		}
	}
}

func (s *queriedShop) longestCall(write func() error, readers int, read func() error) (float64, error) {
	var longest time.Duration
	timedWrite := func() error {
		time.Sleep(commandPause)
		began := time.Now()
		err := write()
		longest = max(longest, time.Since(began))
		return err
	}
	err := inParallel(1+readers, func(i int) error {
		if i == 0 {
			return s.repeat(timedWrite)
		}
		return s.repeat(read)
	})
	return longest.Seconds(), err
}

// processorTime returns the process's time for each call of many callers.
func (s *queriedShop) processorTime(call func() error) (float64, error) {
	var calls atomic.Int64
	var before, after syscall.Rusage
	err := errors.Join(
		syscall.Getrusage(syscall.RUSAGE_SELF, &before),
		inParallel(busyCallers, func(int) error {
			return s.repeat(func() error {
				calls.Add(1)
				return call()
			})
		}),
		syscall.Getrusage(syscall.RUSAGE_SELF, &after),
	)
	used := time.Duration(after.Utime.Nano() + after.Stime.Nano() - before.Utime.Nano() - before.Stime.Nano())
	return used.Seconds() / float64(calls.Load()), err
}
