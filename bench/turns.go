package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"
)

// To compare two clusters, the benchmark runs each in its own process, in short alternating time slices (turns). Changes in the
// machine's speed then affect both equally. That speed can vary by a third within a minute, far more than the cost of a state
// check or a throttled backup. The waiting process is suspended, so that its background work cannot slow down the other.
const (
	turnLength  = 100 * time.Millisecond
	warmUpTurns = 10
	// turnElectionTimeout is long enough that suspending a cluster between its time slices causes no election.
	turnElectionTimeout = 2 * time.Second
)

// These are the requests that a turnProcess reads from its standard input. It responds to each with its turnCounts.
const (
	requestCounts = "count"
	requestBegin  = "begin" // starts the measured operation
)

// turnCounts holds the progress counters that a cluster's process reports.
type turnCounts struct {
	Writes int64
	Hashes int64 // calls of StateHash on the leader
	Ended  bool  // the measured operation has ended
	Memory int64 // the memory that the operation needed
}

// turnProcess is a process that runs serveTurns. It is suspended outside its time slices.
type turnProcess struct {
	command string
	args    []string // command-line arguments after the data directory

	process *exec.Cmd
	input   io.Writer
	output  *json.Decoder

	ran          time.Duration // total running time since the warm-up
	warm, counts turnCounts    // the counters after the warm-up, and after the latest time slice
}

// runInTurns starts the processes, lets them take turns until done returns true, and ends them.
func runInTurns(parentDir string, done func() bool, all ...*turnProcess) (err error) {
	for _, p := range all {
		dir, dirErr := os.MkdirTemp(parentDir, "oarlock-bench-")
		if dirErr != nil {
			return dirErr
		}
		defer func() { err = errors.Join(err, p.kill(), os.RemoveAll(dir)) }()
		if err := p.start(dir); err != nil {
			return err
		}
	}
	for turn := 1; turn <= warmUpTurns || !done(); turn++ {
		for _, p := range all {
			request := requestCounts
			if turn == warmUpTurns {
				request = requestBegin
			}
			if err := p.takeTurn(request); err != nil {
				return err
			}
			if turn == warmUpTurns {
				p.warm, p.ran = p.counts, 0
			}
		}
	}
	return nil
}

// start launches the process, waits until its cluster is ready, and suspends it.
func (p *turnProcess) start(dir string) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	process := exec.Command(self, append([]string{p.command, dir}, p.args...)...)
	process.Stderr = os.Stderr
	input, inputErr := process.StdinPipe()
	output, outputErr := process.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return err
	}
	if err := process.Start(); err != nil {
		return err
	}
	p.process, p.input, p.output = process, input, json.NewDecoder(output)
	return p.askAndSuspend(requestCounts)
}

func (p *turnProcess) takeTurn(request string) error {
	began := time.Now()
	if err := p.process.Process.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	time.Sleep(turnLength)
	err := p.askAndSuspend(request)
	p.ran += time.Since(began)
	return err
}

func (p *turnProcess) askAndSuspend(request string) error {
	if _, err := fmt.Fprintln(p.input, request); err != nil {
		return err
	}
	if err := p.output.Decode(&p.counts); err != nil {
		return fmt.Errorf("the process %s has failed: %w", p.command, err)
	}
	return p.process.Process.Signal(syscall.SIGSTOP)
}

// rate returns the writes per second of running time.
func (p *turnProcess) rate() float64 { return float64(p.counts.Writes-p.warm.Writes) / p.ran.Seconds() }

func (p *turnProcess) kill() error {
	if p.process == nil {
		return nil
	}
	err := p.process.Process.Kill()
	_ = p.process.Wait() // The error is the kill signal, or a failure that askAndSuspend has already reported.
	return err
}

// serveTurns runs in the child process, and answers the requests of the parent's turnProcess. Meanwhile, 256 clients
// write 128-byte commands until an error occurs or the input ends. requestBegin starts operation, which may be nil.
func serveTurns(s System, hashes *atomic.Int64, operation func() error) error {
	var writes atomic.Int64
	var spent atomic.Pointer[cost]
	ended := make(chan error, 3)
	go func() {
		_, err := runClients(load{Bytes: 128, Clients: 256}, 24*time.Hour, func(command []byte) error {
			defer writes.Add(1)
			return s.Propose(command)
		})
		ended <- err
	}()
	measure := func() {
		if c, err := measureCost(operation); err != nil {
			ended <- err
		} else {
			spent.Store(&c)
		}
	}
	go func() {
		var err error
		input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
		for err == nil && input.Scan() {
			if input.Text() == requestBegin && operation != nil {
				go measure()
			}
			counts := turnCounts{Writes: writes.Load(), Hashes: hashes.Load()}
			if c := spent.Load(); c != nil {
				counts.Ended, counts.Memory = true, c.memory
			}
			err = output.Encode(counts)
		}
		ended <- errors.Join(err, input.Err())
	}()
	return <-ended
}
