package main

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/bench/rivals"
)

// recoverable is a System that can restart from its stored data, and can send its state to a new member.
type recoverable interface {
	System
	Applied() []uint64
	Snapshot() error
	Join() error
}

// maxApplied returns the highest number of commands that any member has applied.
func maxApplied(s System) uint64 {
	if r, ok := s.(recoverable); ok {
		return slices.Max(r.Applied())
	}
	return 0
}

// handleRecoveryRequest executes a fill, snapshot or join request in a worker process.
func handleRecoveryRequest(s recoverable, o workerRequest) (workerResponse, error) {
	began := time.Now()
	switch o.Do {
	case doFill:
		var written atomic.Int64
		errEnough := errors.New("enough")
		_, err := runClients(o.Load, startTimeout, func(command []byte) error {
			if written.Add(1) > int64(o.Count) {
				return errEnough
			}
			return s.Propose(command)
		})
		if !errors.Is(err, errEnough) {
			return workerResponse{}, fmt.Errorf("writing %d commands: %w", o.Count, err)
		}
	case doSnapshot:
		if err := s.Snapshot(); err != nil {
			return workerResponse{}, err
		}
	case doJoin:
		before := rivals.Restored()
		if err := s.Join(); err != nil {
			return workerResponse{}, err
		}
		for all := s.Applied(); all[len(all)-1] < all[0]; all = s.Applied() {
			if time.Since(began) > startTimeout {
				return workerResponse{}, fmt.Errorf("the new member did not catch up in time: it applied %d of %d commands", all[len(all)-1], all[0])
			}
			time.Sleep(time.Millisecond)
		}
		if rivals.Restored() == before {
			return workerResponse{}, errors.New("the new member caught up from the log instead of from a snapshot")
		}
	}
	return workerResponse{Took: time.Since(began), Count: maxApplied(s)}, nil
}

// commonElectionTimeout is the minimum election timeout of every system, so that the benchmark compares their logs and
// not their default timeouts.
const commonElectionTimeout = 300 * time.Millisecond

// recoveryBenchmark measures how long a cluster takes to restart, and how long a new member takes to receive the state.
func recoveryBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	entries := f.Int("entries", 1_000_000, "number of 128-byte commands to replay at the restart (0 skips this measurement)")
	state := f.Int64("state", 256, "size of the snapshot sent to the new member, in MiB (0 skips this measurement)")
	rounds := f.Int("rounds", 3, "number of runs per system")
	names := f.String("systems", strings.Join(recoverableNames(), ","), "comma-separated systems to measure")
	results := f.String("results", "", resultsUsage)
	return func(e *environment) (report, error) {
		systems, err := selectSystems(strings.Split(*names, ","))
		if err != nil {
			return report{}, err
		}
		if *entries < 0 || *state < 0 || *rounds < 1 || *entries+int(*state) == 0 && *results == "" {
			return report{}, fmt.Errorf("-entries (%d) and -state (%d) must not be negative or both 0; -rounds (%d) must be positive",
				*entries, *state, *rounds)
		}
		t := recoveryTrial{env: e, systems: systems, rounds: *rounds, entries: *entries, stateBytes: *state << 20, results: *results}
		return t.run()
	}
}

func recoverableNames() (names []string) {
	for _, k := range systemSpecs {
		if k.role == roleOarlock || k.role == rolePeer {
			names = append(names, k.name)
		}
	}
	return names
}

type recoveryTrial struct {
	env        *environment
	systems    []systemSpec
	rounds     int
	entries    int
	stateBytes int64
	results    string
	dir        string
}

func (t *recoveryTrial) run() (_ report, err error) {
	if t.dir, err = os.MkdirTemp(t.env.dir, "oarlock-bench-"); err != nil {
		return report{}, err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(t.dir)) }()
	kept, err := openResults[row](t.results)
	if err != nil {
		return report{}, err
	}
	add := func(r row, err error) error {
		if err != nil {
			return err
		}
		older := slices.DeleteFunc(kept.All, func(old row) bool { return old.Name == r.Name })
		return kept.save(t.env.measuredOn, append(older, r))
	}
	if t.entries > 0 {
		if err := add(t.measureRestart()); err != nil {
			return report{}, err
		}
	}
	if t.stateBytes > 0 {
		if err := add(t.measureJoin()); err != nil {
			return report{}, err
		}
	}
	r := t.report(kept.All)
	r.measuredOn = kept.On
	return r, nil
}

// measureRestart fills a log without taking snapshots, and then restarts the cluster repeatedly. A restart is complete
// when one member has applied the whole log and one new command.
func (t *recoveryTrial) measureRestart() (row, error) {
	r := row{Name: fmt.Sprintf("restart with %s entries of 128 bytes", formatCount(float64(t.entries)))}
	r.Values = make(map[string]float64)
	options := startOptions{Recovers: true, Options: rivals.Options{KeepLog: true, Election: commonElectionTimeout}}
	took := map[string][]time.Duration{}
	for round := range t.rounds + 1 {
		for i := range t.systems {
			k := t.systems[(i+round)%len(t.systems)]
			a := workerConfig{Dir: filepath.Join(t.dir, "log-"+k.name), Options: options}
			up, err := t.withWorker(k, a, func(w *worker, up workerResponse) error {
				if round > 0 && up.Count < uint64(t.entries) {
					return fmt.Errorf("%s has %d commands, but %d were written", k.name, up.Count, t.entries)
				}
				if round > 0 {
					return nil
				}
				_, err := w.call(workerRequest{Do: doFill, Load: load{Bytes: 128, Clients: 2048}, Count: t.entries})
				return err
			})
			if err != nil {
				return r, err
			}
			if round > 0 {
				took[k.name] = append(took[k.name], up)
				t.env.logf("  restart %d/%d  %-16s %10s\n", round, t.rounds, k.name, formatMilliseconds(up))
			}
		}
	}
	for name, all := range took {
		r.Values[name] = median(all).Seconds()
	}
	return r, nil
}

// withWorker starts a worker, calls do, and stops the worker. It returns the worker's startup time.
func (t *recoveryTrial) withWorker(k systemSpec, a workerConfig, do func(*worker, workerResponse) error) (took time.Duration, err error) {
	w, err := startWorker(k, a)
	if err != nil {
		return 0, err
	}
	up, err := w.waitReady()
	if err != nil {
		return 0, err
	}
	return up.Took, errors.Join(do(w, up), w.close())
}

// measureJoin measures the time from the start of a new member until it has installed a snapshot.
func (t *recoveryTrial) measureJoin() (row, error) {
	r := row{Name: fmt.Sprintf("a new member gets a snapshot of %d MiB", t.stateBytes>>20)}
	r.Values = make(map[string]float64)
	took := map[string][]time.Duration{}
	for round := range t.rounds {
		for i := range t.systems {
			k := t.systems[(i+round)%len(t.systems)]
			options := startOptions{Recovers: true, Options: rivals.Options{StateBytes: t.stateBytes}}
			a := workerConfig{Dir: filepath.Join(t.dir, "snapshot-"+k.name), Options: options}
			_, err := t.withWorker(k, a, func(w *worker, _ workerResponse) error {
				if _, err := w.call(workerRequest{Do: doFill, Load: load{Bytes: 128, Clients: 64}, Count: 1000}); err != nil {
					return err
				}
				if _, err := w.call(workerRequest{Do: doSnapshot}); err != nil {
					return err
				}
				joined, err := w.call(workerRequest{Do: doJoin})
				took[k.name] = append(took[k.name], joined.Took)
				t.env.logf("  snapshot %d/%d  %-16s %10s\n", round+1, t.rounds, k.name, formatMilliseconds(joined.Took))
				return err
			})
			if err := errors.Join(err, os.RemoveAll(a.Dir)); err != nil {
				return r, err
			}
		}
	}
	for name, all := range took {
		r.Values[name] = median(all).Seconds()
	}
	return r, nil
}

func (t *recoveryTrial) report(rows []row) report {
	show := func(v float64) string { return formatMilliseconds(time.Duration(v * 1e9)) }
	c := comparison{metric: "time", systems: t.systems, lowerIsBetter: true, format: show, rows: rows}
	r := comparisonReport(c)
	r.markdown = fmt.Sprintf("Medians of %d runs. %s\n\n", t.rounds, describeVersions(t.systems)) + r.markdown
	return r
}
