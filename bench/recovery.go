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

// applied returns the highest number of commands that any member has applied.
func applied(s System) uint64 {
	if r, ok := s.(recoverable); ok {
		return slices.Max(r.Applied())
	}
	return 0
}

// recovery executes a fill, snapshot or join request in a worker process.
func recovery(s recoverable, o order) (answer, error) {
	began := time.Now()
	switch o.Do {
	case doFill:
		var written atomic.Int64
		errEnough := errors.New("enough")
		_, err := drive(o.Load, startTimeout, func(command []byte) error {
			if written.Add(1) > int64(o.Count) {
				return errEnough
			}
			return s.Propose(command)
		})
		if !errors.Is(err, errEnough) {
			return answer{}, fmt.Errorf("writing %d commands: %w", o.Count, err)
		}
	case doSnapshot:
		if err := s.Snapshot(); err != nil {
			return answer{}, err
		}
	case doJoin:
		before := rivals.Restored()
		if err := s.Join(); err != nil {
			return answer{}, err
		}
		for all := s.Applied(); all[len(all)-1] < all[0]; all = s.Applied() {
			if time.Since(began) > startTimeout {
				return answer{}, fmt.Errorf("the new member did not catch up in time: it applied %d of %d commands", all[len(all)-1], all[0])
			}
			time.Sleep(time.Millisecond)
		}
		if rivals.Restored() == before {
			return answer{}, errors.New("the new member caught up from the log instead of from a snapshot")
		}
	}
	return answer{Took: time.Since(began), Count: applied(s)}, nil
}

// sameElection is the minimum election timeout of every system, so that the benchmark compares their logs and
// not their default timeouts.
const sameElection = 300 * time.Millisecond

// recoveries measures how long a cluster takes to restart, and how long a new member takes to receive the state.
func recoveries(f *flag.FlagSet) func(*environment) (report, error) {
	entries := f.Int("entries", 1_000_000, "number of 128-byte commands to replay at the restart (0 skips this measurement)")
	state := f.Int64("state", 256, "size of the snapshot sent to the new member, in MiB (0 skips this measurement)")
	rounds := f.Int("rounds", 3, "number of runs per system")
	names := f.String("systems", strings.Join(recoverableNames(), ","), "comma-separated systems to measure")
	results := f.String("results", "", resultsUsage)
	return func(e *environment) (report, error) {
		systems, err := chosenKinds(strings.Split(*names, ","))
		if err != nil {
			return report{}, err
		}
		if *entries < 0 || *state < 0 || *rounds < 1 || *entries+int(*state) == 0 && *results == "" {
			return report{}, fmt.Errorf("-entries (%d) and -state (%d) must not be negative or both 0; -rounds (%d) must be positive",
				*entries, *state, *rounds)
		}
		t := recoveryTrial{e: e, systems: systems, rounds: *rounds, entries: *entries, state: *state << 20, results: *results}
		return t.run()
	}
}

func recoverableNames() (names []string) {
	for _, k := range kinds {
		if k.role == ours || k.role == peer {
			names = append(names, k.name)
		}
	}
	return names
}

type recoveryTrial struct {
	e       *environment
	systems []kind
	rounds  int
	entries int
	state   int64
	results string
	dir     string
}

func (t *recoveryTrial) run() (_ report, err error) {
	if t.dir, err = os.MkdirTemp(t.e.dir, "oarlock-bench-"); err != nil {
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
		return kept.keep(t.e.on, append(older, r))
	}
	if t.entries > 0 {
		if err := add(t.reopen()); err != nil {
			return report{}, err
		}
	}
	if t.state > 0 {
		if err := add(t.send()); err != nil {
			return report{}, err
		}
	}
	r := t.report(kept.All)
	r.on = kept.On
	return r, nil
}

// reopen fills a log without taking snapshots, and then restarts the cluster repeatedly. A restart is complete
// when one member has applied the whole log and one new command.
func (t *recoveryTrial) reopen() (row, error) {
	r := row{Name: fmt.Sprintf("restart with %s entries of 128 bytes", count(float64(t.entries)))}
	r.Values = make(map[string]float64)
	options := rivals.Options{KeepLog: true, Election: sameElection}
	took := map[string][]time.Duration{}
	for round := range t.rounds + 1 {
		for i := range t.systems {
			k := t.systems[(i+round)%len(t.systems)]
			a := assignment{Dir: filepath.Join(t.dir, "log-"+k.name), Options: options}
			up, err := t.with(k, a, func(w *worker, up answer) error {
				if round > 0 && up.Count < uint64(t.entries) {
					return fmt.Errorf("%s has %d commands, but %d were written", k.name, up.Count, t.entries)
				}
				if round > 0 {
					return nil
				}
				_, err := w.ask(order{Do: doFill, Load: load{Bytes: 128, Clients: 2048}, Count: t.entries})
				return err
			})
			if err != nil {
				return r, err
			}
			if round > 0 {
				took[k.name] = append(took[k.name], up)
				t.e.say("  restart %d/%d  %-16s %10s\n", round, t.rounds, k.name, milliseconds(up))
			}
		}
	}
	for name, all := range took {
		r.Values[name] = median(all).Seconds()
	}
	return r, nil
}

// with starts a worker, calls do, and stops the worker. It returns the worker's startup time.
func (t *recoveryTrial) with(k kind, a assignment, do func(*worker, answer) error) (took time.Duration, err error) {
	w, err := startWorker(k, a)
	if err != nil {
		return 0, err
	}
	up, err := w.ready()
	if err != nil {
		return 0, err
	}
	return up.Took, errors.Join(do(w, up), w.end())
}

// send measures the time from the start of a new member until it has installed a snapshot.
func (t *recoveryTrial) send() (row, error) {
	r := row{Name: fmt.Sprintf("a new member gets a snapshot of %d MiB", t.state>>20)}
	r.Values = make(map[string]float64)
	took := map[string][]time.Duration{}
	for round := range t.rounds {
		for i := range t.systems {
			k := t.systems[(i+round)%len(t.systems)]
			options := rivals.Options{StateBytes: t.state}
			a := assignment{Dir: filepath.Join(t.dir, "snapshot-"+k.name), Options: options}
			_, err := t.with(k, a, func(w *worker, _ answer) error {
				if _, err := w.ask(order{Do: doFill, Load: load{Bytes: 128, Clients: 64}, Count: 1000}); err != nil {
					return err
				}
				if _, err := w.ask(order{Do: doSnapshot}); err != nil {
					return err
				}
				joined, err := w.ask(order{Do: doJoin})
				took[k.name] = append(took[k.name], joined.Took)
				t.e.say("  snapshot %d/%d  %-16s %10s\n", round+1, t.rounds, k.name, milliseconds(joined.Took))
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
	show := func(v float64) string { return milliseconds(time.Duration(v * 1e9)) }
	c := comparison{what: "time", systems: t.systems, less: true, show: show, rows: rows}
	r := compared(c)
	r.markdown = fmt.Sprintf("Medians of %d runs. %s\n\n", t.rounds, versions(t.systems)) + r.markdown
	return r
}
