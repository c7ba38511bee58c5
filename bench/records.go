package main

import (
	"bufio"
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"github.com/oarlock/oarlock"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

const (
	recordsRounds = 5
	// plotSection is the section of the page that shows plotFile.
	plotSection = "plot"
	plotFile    = "performance-pauses.svg"
)

var blockingSteps = []string{"snapshot", "state check", "activation"}

// recordsCost has times in seconds.
type recordsCost struct {
	Blocks  [3]float64 // for each of blockingSteps
	Restore float64
}

// measureRecords times each form of the fleet at three sizes, without a server.
func measureRecords(t *trial, from *checkout) ([][]string, error) {
	systems, err := choose("system", goFleets, t.systems)
	if err != nil {
		return nil, err
	}
	sizes := []int{max(1, t.records/100), max(1, t.records/10), t.records}
	picture := plot{title: "How long commands wait, by the number of records", panels: blockingSteps, sizes: sizes}
	cells := [][]string{slices.Concat([]string{"state", "records"}, blockingSteps, []string{"restore (÷ map)"})}
	mapRestores := map[int]float64{}
	for _, s := range systems {
		var smaller recordsCost
		line := plotLine{label: s.title, seconds: make([][]float64, len(blockingSteps))}
		for _, size := range sizes {
			cost, err := t.timeRecords(from, s, size)
			if err != nil {
				return cells, err
			}
			row := []string{s.title, formatCount(float64(size))}
			for step, took := range cost.Blocks {
				row = append(row, formatMillis(took)+formatRatio(took, smaller.Blocks[step]))
				line.seconds[step] = append(line.seconds[step], took)
			}
			cells = append(cells, append(row, formatMillis(cost.Restore)+formatRatio(cost.Restore, mapRestores[size])))
			if s.name == goMap.name {
				mapRestores[size] = cost.Restore
			}
			smaller = cost
		}
		picture.lines = append(picture.lines, line)
	}
	if !t.write {
		return cells, nil
	}
	if err := os.WriteFile(filepath.Join(filepath.Dir(t.page()), plotFile), []byte(picture.svg()), 0o644); err != nil {
		return cells, err
	}
	return cells, rewriteSection(t.page(), plotSection, fmt.Sprintf("![%s](%s)", picture.title, plotFile))
}

func (t *trial) timeRecords(from *checkout, of system, records int) (cost recordsCost, err error) {
	err = t.inTrial(t.name+"-"+of.name, func(in *trial) error {
		j := t.steadyJobOf(of.name)
		j.Kind = "fleet-walks"
		j.Path, j.Records = in.data, records
		p, err := site{in, from, of.name}.startWorker(of.name, j)
		if err != nil {
			return err
		}
		if err := p.output.Decode(&cost); err != nil { // No timeout suits every size.
			return p.failure(err)
		}
		return p.finish()
	})
	return cost, err
}

type fleetMachine interface {
	statemachine.StateMachine
	statemachine.Typed
	statemachine.Hasher
	statemachine.Versioned
}

// walkFleet prints a recordsCost, and ends with its input. It makes the calls of a server: the first release fills a
// state and saves it, and the second restores it and activates its new field.
func (j job) walkFleet() error {
	var cost recordsCost
	path := filepath.Join(j.Path, "snapshot")
	active := statemachine.Schema{Level: wire.LevelMax}
	err := j.withMachine(func(m fleetMachine) error {
		active.Items = m.Schema()
		if err := cmp.Or(m.SetSchema(statemachine.Schema{Legacy: true}), m.ChangeSchema(active.Items), m.SetSchema(active)); err != nil {
			return err
		}
		for count := 0; count < j.Records; count += growthMax {
			m.Apply(oarlock.Entry{Command: growFleet.Encode(j.Records)})
		}
		return cmp.Or(cost.timeWalks(m), saveSnapshot(m, path))
	})
	if err != nil {
		return err
	}
	j.Upgraded = true
	err = j.withMachine(func(m fleetMachine) error {
		return cmp.Or(cost.timeUpgrade(m, active, path), checkLastRecord(m, j.Records))
	})
	if err != nil {
		return err
	}
	return cmp.Or(json.NewEncoder(os.Stdout).Encode(cost), failed(io.Copy(io.Discard, os.Stdin)))
}

func (j job) withMachine(work func(fleetMachine) error) error {
	m := j.newFleet().(fleetMachine)
	m.SetVersion(1)
	if !j.Disk {
		return work(m)
	}
	dir, err := os.MkdirTemp(j.Path, "rows")
	if err != nil {
		return err
	}
	database, err := attachDisk(m, dir)
	if err != nil {
		return err
	}
	return errors.Join(work(m), m.(io.Closer).Close(), database.Close())
}

// secondsAfterWrite times work on a state that has just changed, so that no earlier result can serve.
func secondsAfterWrite(m fleetMachine, work func()) float64 {
	m.Apply(oarlock.Entry{Command: firstFleet.Encode(rename{"changing", time.Now().String()})})
	began := time.Now()
	work()
	return time.Since(began).Seconds()
}

func (c *recordsCost) timeWalks(m fleetMachine) (err error) {
	var snapshots, hashes []float64
	runtime.GC()
	for range recordsRounds {
		var snapshot oarlock.Snapshot
		snapshots = append(snapshots, secondsAfterWrite(m, func() { snapshot, err = m.Snapshot() }))
		if err != nil {
			return err
		}
		if err := snapshot.Close(); err != nil {
			return err
		}
		hashes = append(hashes, secondsAfterWrite(m, func() { m.StateHash() }))
	}
	c.Blocks[0], c.Blocks[1] = median(snapshots), median(hashes)
	return nil
}

func saveSnapshot(m fleetMachine, path string) error {
	snapshot, err := m.Snapshot()
	if err != nil {
		return err
	}
	file, err := os.Create(path)
	if err != nil {
		return errors.Join(err, snapshot.Close())
	}
	buffered := bufio.NewWriter(file)
	return errors.Join(failed(snapshot.WriteTo(buffered)), buffered.Flush(), file.Sync(), file.Close(), snapshot.Close())
}

func (c *recordsCost) timeUpgrade(m fleetMachine, active statemachine.Schema, path string) error {
	file, err := os.Open(path)
	if err != nil {
		return err
	}
	runtime.GC()
	began := time.Now()
	if err := errors.Join(m.SetSchema(active), m.Restore(bufio.NewReader(file)), m.SetSchema(active), file.Close()); err != nil {
		return err
	}
	c.Restore = time.Since(began).Seconds()
	runtime.GC()
	c.Blocks[2] = secondsAfterWrite(m, func() { err = m.ChangeSchema(m.Schema()) })
	return err
}

// checkLastRecord keeps a state that has refused its records from looking fast.
func checkLastRecord(m fleetMachine, records int) error {
	answer, err := m.Query(deviceName.Encode(storeKey(records - 1)))
	if err == nil && !bytes.Contains(answer, []byte(newDevice(records-1).Name)) {
		err = fmt.Errorf("the last record is missing: %q", answer)
	}
	return err
}
