package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"time"

	"github.com/oarlock/oarlock/config"
)

// replicatedSystems lists the systems of bindings/replicated.py. All but the first are variants of PySyncObj.
var replicatedSystems = []struct{ name, title string }{
	{"oarlock", "oarlock"},
	{"pysyncobj", "PySyncObj, default"},
	{"pysyncobj-unbatched", "no batches"},
	{"pysyncobj-1ms", "1 ms periods"},
}

var replicatedLoads = []struct {
	title   string
	clients int
	way     string
}{
	{"1 waiting thread", 1, "wait"},
	{"64 waiting threads", 64, "wait"},
	{"256 calls in flight", 256, "async"},
	{"4,096 calls in flight", 4096, "async"},
}

// replicatedTrial compares the calls of a replicated Python class in oarlock and in PySyncObj.
type replicatedTrial struct {
	env             *environment
	rounds          int
	seconds         float64
	library, python string
	rates           map[string][]float64 // calls per second, keyed by rateKey
}

func (r *replicatedTrial) run() (report, error) {
	version, err := exec.Command(r.python, "-c", `import importlib.metadata as m, platform
print(f"PySyncObj {m.version('pysyncobj')}, Python {platform.python_version()}", end="")`).Output()
	if err != nil {
		return report{}, fmt.Errorf("cannot find PySyncObj with %s (run `sh scripts/python.sh venv`): %w", r.python, err)
	}
	r.rates = make(map[string][]float64)
	for round := range r.rounds {
		for i := range replicatedSystems {
			name := replicatedSystems[(i+round)%len(replicatedSystems)].name
			if err := r.measureCluster(name); err != nil {
				return report{}, fmt.Errorf("%s: %w", name, err)
			}
		}
		r.env.logf("  replicated classes: round %d of %d\n", round+1, r.rounds)
	}
	return r.report(string(version)), nil
}

// measureCluster starts a cluster, runs each load once, and stops it. If left running, it would take CPU time from the
// other systems.
func (r *replicatedTrial) measureCluster(system string) (err error) {
	dir, err := os.MkdirTemp(r.env.dir, "oarlock-bench-")
	if err != nil {
		return err
	}
	var members []*counterProcess
	defer func() { err = errors.Join(err, stopCounters(members), os.RemoveAll(dir)) }()
	c, err := newConfig(dir, func(*config.Config) {})
	if err != nil {
		return err
	}
	for _, m := range c.Members {
		arguments := []string{"bindings/replicated.py", system, c.Path(), fmt.Sprint(uint64(m.ID))}
		for _, other := range c.Members {
			arguments = append(arguments, other.Address)
		}
		p := &counterProcess{name: system, process: pythonCommand(r.python, r.library, arguments...)}
		if err := p.start(); err != nil {
			return err
		}
		members = append(members, p)
	}
	if _, err := measureOnLeader(members, r.seconds/2, 256, "async"); err != nil { // This is the warm-up.
		return err
	}
	for _, l := range replicatedLoads {
		rate, err := measureOnLeader(members, r.seconds, l.clients, l.way)
		if err != nil {
			return fmt.Errorf("%s: %w", l.title, err)
		}
		key := rateKey(system, l.clients, l.way)
		r.rates[key] = append(r.rates[key], rate)
	}
	return nil
}

// measureOnLeader tries the measurement on each member until one reports a rate. Only the leader runs the load.
func measureOnLeader(members []*counterProcess, seconds float64, clients int, way string) (float64, error) {
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		for _, p := range members {
			if rate, err := p.measure(seconds, clients, way); err != nil || rate > 0 {
				return rate, err
			}
		}
	}
	return 0, errors.New("no member became leader within 30 s")
}

func (r *replicatedTrial) report(versions string) report {
	columns := []string{"`@replicated` calls a second"}
	for _, s := range replicatedSystems {
		columns = append(columns, s.title)
	}
	columns = append(columns, "÷ best of default and no batches", "÷ best of all")
	var rows [][]string
	for _, l := range replicatedLoads {
		row, rates := []string{l.title}, []float64(nil)
		for _, s := range replicatedSystems {
			rate := median(r.rates[rateKey(s.name, l.clients, l.way)])
			row, rates = append(row, formatCount(rate)), append(rates, rate)
		}
		rows = append(rows, append(row, fmt.Sprintf("%.2f", rates[0]/slices.Max(rates[1:3])), fmt.Sprintf("%.2f", rates[0]/slices.Max(rates[1:]))))
	}
	what := fmt.Sprintf("Replicated classes: medians of %d runs of %g s; %s.\n\n", r.rounds, r.seconds, versions)
	return report{text: textTable(columns, rows, 1), markdown: what + markdownTable(columns, rows, 1)}
}

// pythonCommand returns a command that runs Python with this repository's package. library must be an absolute path.
func pythonCommand(python, library string, arguments ...string) *exec.Cmd {
	command := exec.Command(python, arguments...)
	command.Env = append(os.Environ(), "OARLOCK_LIBRARY="+filepath.Join(library, "liboarlock.so.1"), "PYTHONPATH=../bindings/python")
	return command
}

func stopCounters(counters []*counterProcess) (err error) {
	for _, p := range counters {
		err = errors.Join(err, p.stdin.Close())
	}
	for _, p := range counters {
		err = errors.Join(err, p.process.Wait())
	}
	return err
}
