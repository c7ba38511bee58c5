package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"time"

	"github.com/oarlock/oarlock"
)

// recordsPerObject is how many more records a model has than a Python class has objects.
const recordsPerObject = 10

// measureRecords lets a process of each system hash a large model and take a snapshot of it, in turns.
func measureRecords(t *trial, from *checkout) ([][]string, error) {
	sites, err := t.chooseSites(from)
	if err != nil {
		return nil, err
	}
	records, workers := recordsPerObject*t.objects, make(processes, len(sites))
	for i, s := range sites {
		if workers[i], err = s.startWorker(s.system, job{Kind: "fleet-walks", Records: records}); err == nil {
			err = workers[i].ask(new(stateCost)) // It waits for the records, and is the warm-up.
		}
		if err != nil {
			return nil, err
		}
	}
	snapshots, hashes, peaks := make(series, len(sites)), make(series, len(sites)), make(series, len(sites))
	var cost stateCost
	for range cmp.Or(t.rounds, roundsMin) {
		for i, p := range workers {
			if err := p.ask(&cost); err != nil {
				return nil, err
			}
			snapshots[i], hashes[i] = append(snapshots[i], cost.Snapshot), append(hashes[i], cost.Hash)
		}
	}
	var m meter
	for i, p := range workers {
		peaks[i] = []float64{float64(m.usage(processes{p}).peakBytes)}
	}
	formatPeak := func(bytes float64) string { return formatMemory(int64(bytes), cost.StateBytes) }
	return [][]string{
		seriesHeading(formatCount(float64(records))+" records", sites),
		snapshots.cells("pause of a snapshot", formatMillis),
		hashes.cells("pause of a hash", formatMillis),
		peaks.cells("peak memory (÷ state)", formatPeak),
	}, m.err
}

// filledFleet returns a state machine with that many records, and the size of their live heap.
func filledFleet(records int) (machine oarlock.StateMachine, bytes int64) {
	live := func() int64 {
		var memory runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&memory)
		return int64(memory.HeapAlloc)
	}
	before := live()
	machine = firstFleet.NewWith(func(s *fleet[device]) {
		for n := range records {
			s.Devices[storeKey(n)] = newDevice(n)
		}
	})
	return machine, live() - before
}

// walkFleet answers each line of input with a stateCost. Snapshot is only the part for which commands wait.
func (j job) walkFleet() error {
	machine, bytes := filledFleet(j.Records)
	input, output := bufio.NewScanner(os.Stdin), json.NewEncoder(os.Stdout)
	for input.Scan() {
		cost, began := stateCost{StateBytes: bytes}, time.Now()
		machine.(interface{ StateHash() uint64 }).StateHash()
		cost.Hash = time.Since(began).Seconds()

		began = time.Now()
		snapshot, err := machine.Snapshot()
		cost.Snapshot = time.Since(began).Seconds()
		if err != nil {
			return err
		}
		if err := errors.Join(failed(snapshot.WriteTo(io.Discard)), snapshot.Close()); err != nil {
			return fmt.Errorf("write the snapshot: %w", err)
		}
		runtime.GC() // Otherwise a collection could run during the other system's turn.
		if err := output.Encode(cost); err != nil {
			return err
		}
	}
	return input.Err()
}
