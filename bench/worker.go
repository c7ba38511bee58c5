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

// workerCommand makes a process of this program one system, which takes orders as lines of JSON on its input and
// answers each with one: so a system has a process of its own, and its memory and processor time are its own.
const workerCommand = "worker"

// assignment says which system a worker is.
type assignment struct {
	System     string
	Dir        string
	Options    rivals.Options
	CPUProfile string
}

// order is what a worker is asked to do.
type order struct {
	Do     string // one of the words below
	Load   load
	During time.Duration
	Count  int // how many commands to write
}

const (
	doWork     = "work"     // clients ask for a while; the answer has a sample
	doFill     = "fill"     // clients write until there are so many commands
	doSnapshot = "snapshot" // store a snapshot, and drop the log before it
	doJoin     = "join"     // a new member joins; the answer says how long it took to have the state
	doEnd      = "end"      // stop the members, and the process
)

// answer is what a worker has done. The first one, which nobody asked for, comes when the system is up.
type answer struct {
	Failed string
	Sample sample
	Took   time.Duration // to start, or for a member to join
	Count  uint64        // commands that one member at least has applied
}

// worker is such a process.
type worker struct {
	kind    kind
	process *exec.Cmd
	orders  io.WriteCloser
	answers *json.Decoder
}

// startWorker starts a system; ready waits for it.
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

// ready waits until the system is up.
func (w *worker) ready() (answer, error) { return w.answer(startTimeout) }

// ask returns the answer to an order, and ends a worker that gives none.
func (w *worker) ask(o order) (answer, error) {
	if err := json.NewEncoder(w.orders).Encode(o); err != nil {
		return answer{}, fmt.Errorf("%s: %w", w.kind.name, err)
	}
	return w.answer(startTimeout + o.During)
}

func (w *worker) answer(patience time.Duration) (a answer, err error) {
	late := time.AfterFunc(patience, func() { _ = w.process.Process.Kill() }) // the answer is then an error
	defer late.Stop()
	if err = w.answers.Decode(&a); err != nil {
		return a, fmt.Errorf("%s: no answer within %s: %w", w.kind.name, patience, err)
	}
	if a.Failed != "" {
		err = fmt.Errorf("%s: %s", w.kind.name, a.Failed)
	}
	return a, err
}

// end stops the process. An error is a reason to distrust what was measured.
func (w *worker) end() error {
	_, err := w.ask(order{Do: doEnd})
	err = errors.Join(err, w.orders.Close())
	if left := w.process.Wait(); left != nil && err == nil {
		err = fmt.Errorf("%s: %w", w.kind.name, left)
	}
	return err
}

// runWorker is the process itself.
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

// work has clients ask a system for a tenth of the time unmeasured, and then measured.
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

// syncs is how often the logs were synced, of the systems that count.
func syncs(s System) uint64 {
	if counts, ok := s.(interface{ Syncs() uint64 }); ok {
		return counts.Syncs()
	}
	return 0
}
