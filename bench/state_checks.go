package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// checksTurn is how long one cluster runs before the other one takes over. A machine's speed can change by a tenth
// within seconds, which is far more than the cost to be measured. Short turns expose both clusters to the same changes.
const checksTurn = 100 * time.Millisecond

// checksBenchmark measures what the state checks cost a cluster with a large state.
func checksBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	state := f.Int("state", 100, "size of the state, in MiB")
	rounds := f.Int("rounds", 8, "number of rounds, each with two new clusters")
	seconds := f.Float64("seconds", 12.5, "time for which each cluster runs in a round, in seconds")
	return func(e *environment) (report, error) {
		if *state < 1 || *rounds < 2 || *seconds <= 0 {
			return report{}, fmt.Errorf("-state (%d) and -seconds (%g) must be positive, and -rounds (%d) at least 2", *state, *seconds, *rounds)
		}
		return checksTrial{env: e, stateBytes: *state << 20, rounds: *rounds, during: time.Duration(*seconds * float64(time.Second))}.run()
	}
}

type checksTrial struct {
	env                *environment
	stateBytes, rounds int
	during             time.Duration
}

func (t checksTrial) run() (report, error) {
	var onRates, offRates, ratios []float64
	var hashes int64
	var ran time.Duration
	for round := range t.rounds {
		on, off := &tableProcess{checks: true}, &tableProcess{}
		pair := []*tableProcess{on, off}
		if err := t.measure(pair[round%2], pair[1-round%2]); err != nil {
			return report{}, err
		}
		onRates, offRates, ratios = append(onRates, on.rate()), append(offRates, off.rate()), append(ratios, on.rate()/off.rate())
		hashes, ran = hashes+on.counts.Hashes, ran+on.ran
		t.env.logf("  round %d/%d  on %s/s, off %s/s, ratio %.3f\n", round+1, t.rounds, formatCount(on.rate()), formatCount(off.rate()), ratios[round])
	}
	if hashes == 0 {
		return report{}, errors.New("no state check was made during the runs: raise -seconds")
	}
	ratio, standardError := meanAndError(ratios)
	columns := []string{"state", "writes/s with checks", "without", "ratio", "standard error", "seconds per hash"}
	rows := [][]string{{
		formatWholeMiB(float64(t.stateBytes)), formatCount(median(onRates)), formatCount(median(offRates)),
		fmt.Sprintf("%.3f", ratio), fmt.Sprintf("%.3f", standardError), fmt.Sprintf("%.1f", ran.Seconds()/float64(hashes)),
	}}
	return report{text: textTable(columns, rows, 1), markdown: markdownTable(columns, rows, 1)}, nil
}

// meanAndError returns the mean of at least two values, and its standard error.
func meanAndError(values []float64) (mean, standardError float64) {
	n, squares := float64(len(values)), 0.0
	for _, v := range values {
		mean += v / n
	}
	for _, v := range values {
		squares += (v - mean) * (v - mean)
	}
	return mean, math.Sqrt(squares / (n - 1) / n)
}

// measure lets the clusters run in turns. The waiting one is suspended, so that each pays for its own background work.
func (t checksTrial) measure(pair ...*tableProcess) (err error) {
	for _, p := range pair {
		dir, dirErr := os.MkdirTemp(t.env.dir, "oarlock-bench-")
		if dirErr != nil {
			return dirErr
		}
		defer func() { err = errors.Join(err, p.kill(), os.RemoveAll(dir)) }()
		if err := p.start(dir, t.stateBytes); err != nil {
			return err
		}
	}
	for _, p := range pair {
		if err := p.signalClients(); err != nil {
			return err
		}
	}
	for pair[0].ran < t.during {
		for _, p := range pair {
			if err := p.takeTurn(func() error { time.Sleep(checksTurn); return nil }); err != nil {
				return err
			}
		}
	}
	for _, p := range pair {
		if err := errors.Join(p.signalClients(), p.takeTurn(p.readCounts)); err != nil {
			return err
		}
	}
	return nil
}

// tableProcess is a process that runs runTableCluster. It is suspended except during its turns.
type tableProcess struct {
	checks  bool
	process *exec.Cmd
	input   io.Writer
	output  *json.Decoder
	ran     time.Duration
	counts  tableCounts
}

// start returns when the cluster is ready.
func (p *tableProcess) start(dir string, stateBytes int) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	process := exec.Command(self, tableCommand, dir, strconv.Itoa(stateBytes), strconv.FormatBool(p.checks))
	process.Stderr = os.Stderr
	input, inputErr := process.StdinPipe()
	output, outputErr := process.StdoutPipe()
	if err := cmp.Or(inputErr, outputErr); err != nil {
		return err
	}
	if err := process.Start(); err != nil {
		return err
	}
	p.process, p.input, p.output = process, input, json.NewDecoder(bufio.NewReader(output))
	if err := p.readCounts(); err != nil {
		return err
	}
	return process.Process.Signal(syscall.SIGSTOP)
}

func (p *tableProcess) takeTurn(wait func() error) error {
	began := time.Now()
	if err := p.process.Process.Signal(syscall.SIGCONT); err != nil {
		return err
	}
	err := errors.Join(wait(), p.process.Process.Signal(syscall.SIGSTOP))
	p.ran += time.Since(began)
	return err
}

// signalClients starts the clients at its first call, and asks for their counts at its second.
func (p *tableProcess) signalClients() error {
	_, err := io.WriteString(p.input, "\n")
	return err
}

func (p *tableProcess) readCounts() error {
	if err := p.output.Decode(&p.counts); err != nil {
		return fmt.Errorf("the cluster's process has failed: %w", err)
	}
	return nil
}

func (p *tableProcess) rate() float64 { return float64(p.counts.Writes) / p.ran.Seconds() }

func (p *tableProcess) kill() error {
	if p.process == nil {
		return nil
	}
	err := p.process.Process.Kill()
	_ = p.process.Wait() // It reports the signal, or a failure that readCounts has reported.
	return err
}
