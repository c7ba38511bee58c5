package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
)

// workerCommand is the subcommand that runs one system. The worker reads one JSON request per line, and writes one JSON
// response for each. Each system has its own process, so that its memory and CPU time can be measured separately.
const workerCommand = "worker"

// assignment selects and configures the system that a worker runs.
type assignment struct {
	System     string
	Dir        string
	Options    rivals.Options
	CPUProfile string
}

// order is an instruction to a worker.
type order struct {
	Do     string // one of the constants below
	Load   load
	During time.Duration
	Count  int // number of commands to write
}

const (
	doWork     = "work"     // run the clients for a while, and respond with a sample
	doFill     = "fill"     // write Count commands
	doSnapshot = "snapshot" // take a snapshot and compact the log
	doJoin     = "join"     // add a member, and respond with the time that it took to catch up
	doEnd      = "end"      // stop the members and exit
)

// answer is the result of a request. A worker also sends one unrequested response when its system has started.
type answer struct {
	Failed string
	Sample sample
	Took   time.Duration // time that the start or the join took
	Count  uint64        // highest number of commands that a member has applied
}

// worker is the parent's handle for a worker process.
type worker struct {
	kind    kind
	process *exec.Cmd
	orders  io.WriteCloser
	answers *json.Decoder
}

// startWorker starts a worker process. Call ready to wait for its system.
func startWorker(k kind, a assignment) (*worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	a.System = k.name
	text, err := json.Marshal(a)
	if err != nil {
		return nil, err
	}
	w := &worker{kind: k, process: exec.Command(self, workerCommand, string(text))}
	w.process.Stderr = os.Stderr
	if w.orders, err = w.process.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := w.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	w.answers = json.NewDecoder(out)
	return w, w.process.Start()
}

// ready waits until the worker's system has started.
func (w *worker) ready() (answer, error) { return w.answer(startTimeout) }

// ask sends a request and returns the response. It kills a worker that does not respond in time.
func (w *worker) ask(o order) (answer, error) {
	if err := json.NewEncoder(w.orders).Encode(o); err != nil {
		return answer{}, fmt.Errorf("%s: %w", w.kind.name, err)
	}
	return w.answer(startTimeout + o.During)
}

func (w *worker) answer(timeout time.Duration) (a answer, err error) {
	late := time.AfterFunc(timeout, func() { _ = w.process.Process.Kill() }) // Killing the worker makes Decode fail.
	defer late.Stop()
	if err = w.answers.Decode(&a); err != nil {
		return a, fmt.Errorf("%s: no answer within %s: %w", w.kind.name, timeout, err)
	}
	if a.Failed != "" {
		err = fmt.Errorf("%s: %s", w.kind.name, a.Failed)
	}
	return a, err
}

// end stops the process. If it fails, the measurements may be invalid.
func (w *worker) end() error {
	_, err := w.ask(order{Do: doEnd})
	err = errors.Join(err, w.orders.Close())
	if left := w.process.Wait(); left != nil && err == nil {
		err = fmt.Errorf("%s: %w", w.kind.name, left)
	}
	return err
}

// runWorker is the main function of a worker process.
func runWorker(args []string) error {
	var a assignment
	if len(args) != 1 {
		return errors.New("this subcommand is internal; the benchmarks start their own workers")
	}
	if err := json.Unmarshal([]byte(args[0]), &a); err != nil {
		return err
	}
	stop, err := profile(a.CPUProfile)
	if err != nil {
		return err
	}
	answers, orders := json.NewEncoder(os.Stdout), json.NewDecoder(os.Stdin)
	began := time.Now()
	system, err := kindOf(a.System).start(a.Dir, a.Options)
	if err != nil {
		return answers.Encode(answer{Failed: err.Error()})
	}
	if err := answers.Encode(answer{Took: time.Since(began), Count: applied(system)}); err != nil {
		return errors.Join(err, system.Close())
	}
	for {
		var o order
		if err := orders.Decode(&o); err != nil || o.Do == doEnd {
			err := errors.Join(system.Close(), stop())
			return errors.Join(err, answers.Encode(answer{Failed: text(err)}))
		}
		done, err := carryOut(system, o)
		done.Failed = text(err)
		if err := answers.Encode(done); err != nil {
			return errors.Join(err, system.Close())
		}
	}
}

func text(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func carryOut(s System, o order) (answer, error) {
	switch o.Do {
	case doWork:
		done, err := work(s, o.Load, o.During)
		return answer{Sample: done}, err
	case doFill, doSnapshot, doJoin:
		r, ok := s.(recoverable)
		if !ok {
			return answer{}, errors.New("this system does not support snapshots")
		}
		return recovery(r, o)
	}
	return answer{}, fmt.Errorf("unknown worker request %q", o.Do)
}

// work warms a system up for a tenth of the duration, and then measures it for the full duration.
func work(s System, l load, during time.Duration) (sample, error) {
	ask := s.Propose
	if l.Reads {
		ask = func([]byte) error { return s.Query() }
	}
	if _, err := drive(l, during/10, ask); err != nil {
		return sample{}, err
	}
	runtime.GC()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	synced, retried, cpu := syncs(s), s.Retries(), cpuTime()
	d, err := drive(l, during, ask)
	if err != nil {
		return sample{}, err
	}
	used := cpuTime() - cpu
	runtime.ReadMemStats(&after)
	memory, err := memoryField("VmHWM:")
	ops := float64(max(d.answered, 1))
	return sample{
		PerSecond: float64(d.answered) / d.took.Seconds(),
		P99:       d.latencies.quantile(0.99),
		Syncs:     float64(syncs(s)-synced) / ops,
		CPU:       float64(used.Microseconds()) / ops,
		Allocs:    float64(after.Mallocs-before.Mallocs) / ops,
		Retries:   s.Retries() - retried,
		Memory:    memory,
	}, err
}

// syncs returns the number of log syncs so far, or 0 if the system does not count them.
func syncs(s System) uint64 {
	if counts, ok := s.(interface{ Syncs() uint64 }); ok {
		return counts.Syncs()
	}
	return 0
}
