package main

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	_ "net/http/pprof" // The parent fetches profiles from a worker as it does from `oarlock node`.
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock"
)

// workerCommand is the subcommand that makes the calls to one system. A worker reads lines of the form "LEAD TURN",
// in seconds, followed by the row's call if it has one. It answers each with a turn in JSON. At the end of its input, it
// closes the system. The programs in bindings/ follow the same protocol.
const workerCommand = "worker"

// job is the argument of a worker.
type job struct {
	load
	Kind, Pprof       string
	Path              string             // oarlock's cluster file, or another library's directory
	IDs               []oarlock.ServerID // the members to run in this process
	AtFollower        bool               // the next member leads, instead of the one that is called
	Endpoints         []string           // of etcd's servers, or of another library's members
	Connections, Keys int                // of a key-value store
	Rate              int                // calls a second; if it is not 0, the worker has the protocol of callSteadily
	Records           int                // of the fleet
	Upgraded          bool               // the fleet's second release runs
	Table, Disk       bool               // the fleet is in a table, and that is on disk
	Indexes           int                // of the shop
	Messages, Memdb   bool               // the rows are protobuf messages; they are in go-memdb
	Backup            string             // the file from which the shop starts
}

// turn is the answer of a worker.
type turn struct {
	// These fields cover the measured part.
	Calls   int64
	Seconds float64

	// These also cover the calls before and after it.
	AllCalls, Retries int64
	work

	cpu time.Duration // of all the system's processes; the parent adds it
}

// target is a system as its worker sees it. Only close is required, and call in a worker that gets turns.
type target struct {
	call    func(client int, command []byte) error
	submit  func(command []byte, done completion)
	choose  func(call string) // selects what call does
	prepare func() error      // runs before each turn
	retries func() uint64
	costs   func() work // of the servers in this process, without allocations
	close   func() error

	read, write func(ctx context.Context, client int) error // of a key-value store
}

type completion func(error)

// Complete implements server.Completion.
func (c completion) Complete(_ []byte, err error) { c(err) }

func runWorker(argument string) error {
	var j job
	if err := json.Unmarshal([]byte(argument), &j); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", j.Pprof)
	if err != nil {
		return err
	}
	go func() { fmt.Fprintln(os.Stderr, http.Serve(listener, nil)) }()
	switch j.Kind {
	case "fleet-server":
		return j.serveFleet()
	case "fleet-walks":
		return j.walkFleet()
	case "shop":
		return j.serveShop()
	case "rows":
		return j.serveRows()
	case "views":
		return j.serveQueries()
	}
	t, err := j.open()
	if err != nil {
		return err
	}
	if j.Rate > 0 {
		return t.callSteadily(j)
	}
	if t.costs != nil {
		http.HandleFunc("GET /debug/pprof/costs", t.serveCosts)
	}
	commands := make([][]byte, j.Clients)
	for client := range commands {
		for i := range j.Bytes {
			commands[client] = append(commands[client], byte(client+i))
		}
	}
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for input.Scan() {
		done, err := t.answer(input.Text(), commands)
		if err == nil {
			err = output.Encode(done)
		}
		if err != nil {
			return err
		}
	}
	return errors.Join(input.Err(), t.close())
}

// serveCosts answers like `oarlock node`. The parent asks the workers that get no turns.
func (t target) serveCosts(w http.ResponseWriter, _ *http.Request) {
	if err := json.NewEncoder(w).Encode(t.costs()); err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
}

func (t target) answer(request string, commands [][]byte) (done turn, err error) {
	var lead, length float64
	if words := strings.Fields(request); len(words) > 2 {
		t.choose(words[2])
	}
	if _, err = fmt.Sscan(request, &lead, &length); err == nil && t.prepare != nil {
		err = t.prepare()
	}
	if err != nil {
		return done, err
	}
	p := pace{lead: seconds(lead), turn: seconds(length)}
	before, retriesBefore := t.counters()
	done, err = t.saturate(p, commands)
	after, retries := t.counters()
	after.add(-1, before)
	done.work, done.Retries = after, retries-retriesBefore
	return done, err
}

func seconds(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }

func (t target) counters() (sum work, retries int64) {
	var memory runtime.MemStats
	runtime.ReadMemStats(&memory)
	if t.retries != nil {
		retries = int64(t.retries())
	}
	if t.costs != nil {
		sum = t.costs()
	}
	sum.Allocs = int64(memory.Mallocs)
	return sum, retries
}

// window finds the measured part of a turn. That part begins and ends when the number of results is a multiple of the
// number of clients. Results arrive in batches, and fixed times would count one batch or two where one and a half fit.
type window struct {
	pace
	clients int64
	calls   atomic.Int64
	ended   atomic.Bool

	mu       sync.Mutex
	since    time.Time // the start of the lead-in, and then of the measured part
	first    int64     // number of results before the measured part
	measured turn
	err      error
}

// count records a result, and reports whether the client must make another call.
func (w *window) count(err error) bool {
	if n := w.calls.Add(1); err != nil || n%w.clients == 0 {
		w.mu.Lock()
		defer w.mu.Unlock()
		switch elapsed := time.Since(w.since); {
		case err != nil:
			w.err = cmp.Or(w.err, err)
			w.ended.Store(true)
		case w.first == 0 && elapsed >= w.lead:
			w.first, w.since = n, w.since.Add(elapsed)
		case w.first > 0 && n > w.first && elapsed >= w.turn && !w.ended.Swap(true):
			w.measured = turn{Calls: n - w.first, Seconds: elapsed.Seconds()}
		}
	}
	return !w.ended.Load()
}

// saturate runs one client for each command.
func (t target) saturate(p pace, commands [][]byte) (turn, error) {
	w := &window{pace: p, clients: int64(len(commands)), since: time.Now()}
	var clients sync.WaitGroup
	for i, command := range commands {
		if t.submit == nil {
			clients.Go(func() {
				for w.count(t.call(i, command)) {
				}
			})
			continue
		}
		var next completion
		next = func(err error) {
			if w.count(err) {
				t.submit(command, next)
			} else {
				clients.Done()
			}
		}
		clients.Add(1)
		t.submit(command, next)
	}
	clients.Wait()
	w.measured.AllCalls = w.calls.Load()
	return w.measured, w.err
}

// inParallel calls do on n goroutines, waits for all, and returns one of their errors.
func inParallel(n int, do func(i int) error) error {
	errs := make([]error, n)
	var group sync.WaitGroup
	for i := range n {
		group.Go(func() { errs[i] = do(i) })
	}
	group.Wait()
	return cmp.Or(errs...)
}
