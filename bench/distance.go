package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"time"
)

// condition describes a simulated network or disk that is slower than the test machine's.
type condition struct {
	name    string
	options startOptions
}

var conditions = []condition{
	{"no delay", startOptions{}},
	{"0.25 ms each way", startOptions{Delay: 250 * time.Microsecond}},
	{"5 ms each way", startOptions{Delay: 5 * time.Millisecond}},
	{"sync of 2 ms", startOptions{SlowSync: 2 * time.Millisecond}},
}

// allows returns the highest rate of calls that the condition's added latency permits for l, or 0 if it adds no latency.
func (c condition) allows(l load) float64 {
	added := 2 * c.options.Delay
	if !l.Reads {
		added += c.options.SlowSync
	}
	if added == 0 {
		return 0
	}
	return float64(l.Clients) / added.Seconds()
}

// distanceBenchmark measures oarlock under each condition in turn.
func distanceBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	rounds := f.Int("rounds", 3, "number of runs per condition")
	during := f.Duration("during", time.Second, "duration of each run")
	writes := f.String("writes", "128x1,128x16,128x256,128x2048", "comma-separated write loads of the form BYTESxCLIENTS")
	readers := f.String("reads", "16", "comma-separated client counts for reads")
	return func(e *environment) (report, error) {
		loads, err := parseLoads(*writes, *readers)
		if err != nil {
			return report{}, err
		}
		if *rounds < 1 || *during <= 0 {
			return report{}, fmt.Errorf("-rounds (%d) and -during (%s) must be positive", *rounds, *during)
		}
		rows, err := measureConditions(e, loads, *rounds, *during)
		columns := []string{"operations a second"}
		for _, c := range conditions {
			columns = append(columns, c.name)
		}
		method := fmt.Sprintf("Medians of %d runs of %s.\n\n", *rounds, formatSeconds(*during))
		return report{text: textTable(columns, rows, 1), markdown: method + markdownTable(columns, rows, 1)}, err
	}
}

// measureConditions returns one row for each load. A cell has the rate, and its ratio to the highest rate that the
// condition and the machine allow.
func measureConditions(e *environment, loads []load, rounds int, during time.Duration) (rows [][]string, err error) {
	dir, err := os.MkdirTemp(e.dir, "oarlock-bench-")
	if err != nil {
		return nil, err
	}
	var workers []*worker
	defer func() { err = errors.Join(err, forEachParallel(workers, (*worker).close), os.RemoveAll(dir)) }()
	for i, c := range conditions {
		w, err := startWorker(findSystem(defaultLog), workerConfig{Dir: filepath.Join(dir, fmt.Sprint(i)), Options: c.options})
		if err != nil {
			return nil, err
		}
		workers = append(workers, w)
	}
	if err := forEachParallel(workers, func(w *worker) error { _, err := w.waitReady(); return err }); err != nil {
		return nil, err
	}
	for _, l := range loads {
		rates := make([][]float64, len(workers))
		for range rounds {
			for i, w := range workers {
				got, err := w.call(workerRequest{Do: doWork, Load: l, During: during})
				if err != nil {
					return nil, fmt.Errorf("%s, %s: %w", conditions[i].name, l, err)
				}
				rates[i] = append(rates[i], got.Sample.PerSecond)
			}
		}
		row := []string{l.label()}
		for i, c := range conditions {
			cell := formatCount(median(rates[i]))
			if allowed := c.allows(l); allowed > 0 {
				cell += fmt.Sprintf(" (%.2f)", median(rates[i])/min(allowed, median(rates[0])))
			}
			row = append(row, cell)
		}
		e.logf("  %q\n", row)
		rows = append(rows, row)
	}
	return rows, nil
}
