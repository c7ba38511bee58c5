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
)

// workerCommand is the subcommand that runs one system. The worker reads one JSON request per line, and writes one JSON
// response for each. Each system has its own process, so that its memory and CPU time can be measured separately.
const workerCommand = "worker"

// workerConfig selects and configures the system that a worker runs.
type workerConfig struct {
	System     string
	Dir        string
	Options    startOptions
	CPUProfile string
}

// workerRequest is an instruction to a worker.
type workerRequest struct {
	Do     string // one of the constants below
	Load   load
	During time.Duration
	Count  int     // number of commands to write
	Rate   float64 // commands per second to offer
}

const (
	doWork     = "work"     // run the clients for a while, and respond with a sample
	doOffer    = "offer"    // offer commands at a fixed rate, and respond with a sample
	doFill     = "fill"     // write Count commands
	doSnapshot = "snapshot" // take a snapshot and compact the log
	doJoin     = "join"     // add a member, and respond with the time that it took to catch up
	doEnd      = "end"      // stop the members and exit
)

// workerResponse is the result of a request. A worker also sends one unrequested response when its system has started.
type workerResponse struct {
	Failed string
	Sample sample
	Took   time.Duration // time that the start or the join took
	Count  uint64        // highest number of commands that a member has applied
}

// worker is the parent's handle for a worker process.
type worker struct {
	system    systemSpec
	process   *exec.Cmd
	requests  io.WriteCloser
	responses *json.Decoder
}

// startWorker starts a worker process. Call waitReady to wait until its cluster has started.
func startWorker(k systemSpec, a workerConfig) (*worker, error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	a.System = k.name
	text, err := json.Marshal(a)
	if err != nil {
		return nil, err
	}
	w := &worker{system: k, process: exec.Command(self, workerCommand, string(text))}
	w.process.Stderr = os.Stderr
	if w.requests, err = w.process.StdinPipe(); err != nil {
		return nil, err
	}
	out, err := w.process.StdoutPipe()
	if err != nil {
		return nil, err
	}
	w.responses = json.NewDecoder(out)
	return w, w.process.Start()
}

// waitReady waits until the worker's system has started.
func (w *worker) waitReady() (workerResponse, error) { return w.readResponse(startTimeout) }

// call sends a request and returns the response. It kills a worker that does not respond in time.
func (w *worker) call(o workerRequest) (workerResponse, error) {
	if err := json.NewEncoder(w.requests).Encode(o); err != nil {
		return workerResponse{}, fmt.Errorf("%s: %w", w.system.name, err)
	}
	return w.readResponse(startTimeout + o.During)
}

func (w *worker) readResponse(timeout time.Duration) (a workerResponse, err error) {
	late := time.AfterFunc(timeout, func() { _ = w.process.Process.Kill() }) // Killing the worker makes Decode fail.
	defer late.Stop()
	if err = w.responses.Decode(&a); err != nil {
		return a, fmt.Errorf("%s: no answer within %s: %w", w.system.name, timeout, err)
	}
	if a.Failed != "" {
		err = fmt.Errorf("%s: %s", w.system.name, a.Failed)
	}
	return a, err
}

// close stops the process. If it fails, the measurements may be invalid.
func (w *worker) close() error {
	_, err := w.call(workerRequest{Do: doEnd})
	err = errors.Join(err, w.requests.Close())
	if left := w.process.Wait(); left != nil && err == nil {
		err = fmt.Errorf("%s: %w", w.system.name, left)
	}
	return err
}

// runWorker is the main function of a worker process.
func runWorker(args []string) error {
	var a workerConfig
	if len(args) != 1 {
		return errors.New("this subcommand is internal; the benchmarks start their own workers")
	}
	if err := json.Unmarshal([]byte(args[0]), &a); err != nil {
		return err
	}
	stop, err := startProfile(a.CPUProfile)
	if err != nil {
		return err
	}
	answers, orders := json.NewEncoder(os.Stdout), json.NewDecoder(os.Stdin)
	began := time.Now()
	system, err := findSystem(a.System).start(a.Dir, a.Options)
	if err != nil {
		return answers.Encode(workerResponse{Failed: err.Error()})
	}
	if err := answers.Encode(workerResponse{Took: time.Since(began), Count: maxApplied(system)}); err != nil {
		return errors.Join(err, system.Close())
	}
	for {
		var o workerRequest
		if err := orders.Decode(&o); err != nil || o.Do == doEnd {
			err := errors.Join(system.Close(), stop())
			return errors.Join(err, answers.Encode(workerResponse{Failed: errorText(err)}))
		}
		done, err := handleRequest(system, o)
		done.Failed = errorText(err)
		if err := answers.Encode(done); err != nil {
			return errors.Join(err, system.Close())
		}
	}
}

func errorText(err error) string {
	if err == nil {
		return ""
	}
	return err.Error()
}

func handleRequest(s System, o workerRequest) (workerResponse, error) {
	switch o.Do {
	case doWork:
		done, err := measureLoad(s, o.Load, o.During)
		return workerResponse{Sample: done}, err
	case doOffer:
		done, err := offerLoad(s, o.Load, o.Rate, o.During)
		return workerResponse{Sample: done}, err
	case doFill, doSnapshot, doJoin:
		r, ok := s.(recoverable)
		if !ok {
			return workerResponse{}, errors.New("this system does not support snapshots")
		}
		return handleRecoveryRequest(r, o)
	}
	return workerResponse{}, fmt.Errorf("unknown worker request %q", o.Do)
}

// measureLoad warms a system up for a tenth of the duration, and then measures it for the full duration.
func measureLoad(s System, l load, during time.Duration) (sample, error) {
	ask := s.Propose
	if l.Reads {
		ask = func([]byte) error { return s.Query() }
	}
	if _, err := runClients(l, during/10, ask); err != nil {
		return sample{}, err
	}
	runtime.GC()
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	synced, retried, cpu := syncCount(s), s.Retries(), cpuTime()
	d, err := runClients(l, during, ask)
	if err != nil {
		return sample{}, err
	}
	used := cpuTime() - cpu
	runtime.ReadMemStats(&after)
	memory, err := memoryField("VmHWM:")
	ops := float64(max(d.answered, 1))
	return sample{
		PerSecond: float64(d.answered) / d.took.Seconds(),
		Median:    d.latencies.quantile(0.5),
		P99:       d.latencies.quantile(0.99),
		Syncs:     float64(syncCount(s)-synced) / ops,
		CPU:       float64(used.Microseconds()) / ops,
		Allocs:    float64(after.Mallocs-before.Mallocs) / ops,
		Retries:   s.Retries() - retried,
		Memory:    memory,
	}, err
}

// syncCount returns the number of log syncs so far, or 0 if the system does not count them.
func syncCount(s System) uint64 {
	if counts, ok := s.(interface{ Syncs() uint64 }); ok {
		return counts.Syncs()
	}
	return 0
}
