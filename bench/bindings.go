package main

import (
	"bufio"
	"errors"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/oarlock/oarlock/config"
)

// bindingsBenchmark measures the same counter in Go, C, C++ and Python. Each language has one process with three
// servers, and the processes are measured in turn. It then compares replicated Python classes with PySyncObj.
func bindingsBenchmark(f *flag.FlagSet) func(*environment) (report, error) {
	rounds := f.Int("rounds", 7, "number of runs per language")
	seconds := f.Float64("seconds", 0.75, "duration of each run, in seconds")
	clients := f.String("clients", "1,256", "comma-separated client counts")
	languages := f.String("languages", "Go,C,C++,Python", "comma-separated languages to measure; ratios are relative to the first")
	library := f.String("library", "../build/lib", "directory that contains liboarlock.so (built by make lib)")
	python := f.String("python", "../build/venv/bin/python", "Python interpreter with oarlock installed; Python is skipped if the file does not exist")
	replicatedRounds := f.Int("replicated-rounds", 5, "number of runs of the replicated Python class; 0 skips it")
	replicatedSeconds := f.Float64("replicated-seconds", 1.5, "duration of each of those runs, in seconds")
	return func(e *environment) (report, error) {
		numbers, err := parseNumbers("-clients", *clients, 1)
		if err != nil {
			return report{}, err
		}
		libraryDir, err := filepath.Abs(*library)
		if err != nil {
			return report{}, err
		}
		b := &bindingsTrial{env: e, rounds: *rounds, seconds: *seconds, clients: numbers, rates: make(map[string][]float64)}
		counters, err := b.run(strings.Split(*languages, ","), libraryDir, *python)
		hasPython := slices.ContainsFunc(b.languages, func(p *counterProcess) bool { return p.name == "Python" })
		if err != nil || !hasPython || *replicatedRounds < 1 {
			return counters, err
		}
		r := &replicatedTrial{env: e, rounds: *replicatedRounds, seconds: *replicatedSeconds, library: libraryDir, python: *python}
		classes, err := r.run()
		return report{text: counters.text + "\n" + classes.text, markdown: counters.markdown + "\n" + classes.markdown}, err
	}
}

func (b *bindingsTrial) run(languages []string, library, python string) (_ report, err error) {
	defer func() { err = errors.Join(err, stopCounters(b.languages), os.RemoveAll(b.dir)) }()
	if err := b.start(languages, library, python); err != nil {
		return report{}, err
	}
	if err := b.measure(); err != nil {
		return report{}, err
	}
	return b.report(), nil
}

// bindingsTrial is one run of the bindings benchmark.
type bindingsTrial struct {
	env       *environment
	rounds    int
	seconds   float64
	clients   []int
	dir       string
	languages []*counterProcess
	rates     map[string][]float64 // proposals per second, keyed by rateKey
}

// counterProcess is the process that runs the counter in one language.
type counterProcess struct {
	name    string
	config  *config.Config
	process *exec.Cmd
	stdin   io.WriteCloser
	stdout  *bufio.Reader
}

// proposeModes lists how a client can propose: it blocks for each result, or proposes again from a callback.
var proposeModes = []string{"wait", "async"}

func (b *bindingsTrial) start(names []string, library, python string) (err error) {
	if b.dir, err = os.MkdirTemp(b.env.dir, "oarlock-bench-"); err != nil {
		return err
	}
	for i, name := range names {
		dir := filepath.Join(b.dir, name)
		if err := os.MkdirAll(dir, 0o700); err != nil {
			return err
		}
		c, err := newConfig(dir, func(*config.Config) {})
		if err != nil {
			return err
		}
		command, err := b.commandFor(name, c.Path(), library, python)
		if err != nil {
			return err
		}
		if command == nil {
			b.env.logf("  skipping %s: %s does not exist (run make test-python to create it)\n", name, python)
			continue
		}
		p := &counterProcess{name: name, config: c, process: command}
		if err := p.start(); err != nil {
			return fmt.Errorf("%s: %w", names[i], err)
		}
		b.languages = append(b.languages, p)
	}
	return nil
}

func (b *bindingsTrial) commandFor(name, conf, library, python string) (*exec.Cmd, error) {
	switch name {
	case "Go":
		self, err := os.Executable()
		return exec.Command(self, counterCommand, conf), err
	case "C":
		return b.compile("counter.c", conf, library, "gcc", "-std=gnu11")
	case "C++":
		return b.compile("counter.cpp", conf, library, "g++", "-std=c++17", "-I../bindings/cpp/include")
	case "Python":
		if _, err := os.Stat(python); err != nil {
			return nil, nil
		}
		return pythonCommand(python, library, "bindings/counter.py", conf), nil
	}
	return nil, fmt.Errorf("-languages: unknown language %q; choose from Go, C, C++ and Python", name)
}

// compile compiles a counter program and returns the command that runs it.
func (b *bindingsTrial) compile(source, conf, library, compiler string, flags ...string) (*exec.Cmd, error) {
	program := filepath.Join(b.dir, source+".program")
	compile := exec.Command(compiler, append(flags, "-O2", "-pthread", "-I../bindings/c/include", filepath.Join("bindings", source), "-L"+library,
		"-loarlock", "-Wl,-rpath,"+library, "-o", program)...)
	compile.Stderr = os.Stderr
	if err := compile.Run(); err != nil {
		return nil, fmt.Errorf("cannot compile bindings/%s (run `make lib` first to build the library): %w", source, err)
	}
	return exec.Command(program, conf), nil
}

func (p *counterProcess) start() (err error) {
	p.process.Stderr = os.Stderr
	if p.stdin, err = p.process.StdinPipe(); err != nil {
		return err
	}
	out, err := p.process.StdoutPipe()
	if err != nil {
		return err
	}
	p.stdout = bufio.NewReader(out)
	if err := p.process.Start(); err != nil {
		return err
	}
	line, err := p.stdout.ReadString('\n')
	if err == nil && strings.TrimSpace(line) != "ready" {
		err = fmt.Errorf("the counter program printed %q instead of \"ready\"", line)
	}
	return err
}

// measure runs the clients once and returns the proposals per second.
func (p *counterProcess) measure(seconds float64, clients int, way string) (float64, error) {
	if way == modeOutside {
		return proposeFromOutside(p.config, time.Duration(seconds*float64(time.Second)), clients)
	}
	if _, err := fmt.Fprintf(p.stdin, "run %g %d %s\n", seconds, clients, way); err != nil {
		return 0, err
	}
	line, err := p.stdout.ReadString('\n')
	if err != nil {
		return 0, err
	}
	var answered, took float64
	if _, err := fmt.Sscan(line, &answered, &took); err != nil {
		return 0, fmt.Errorf("cannot parse the counter program's output %q: %w", line, err)
	}
	return answered / took, nil
}

func (b *bindingsTrial) measure() error {
	for round := range b.rounds + 1 {
		for _, n := range b.clients {
			for _, way := range proposeModes {
				for i := range b.languages {
					if err := b.measureProcess(b.languages[(i+round)%len(b.languages)], n, way, round > 0); err != nil {
						return err
					}
				}
			}
			if round == 0 {
				continue
			}
			if err := b.measurePairs(n); err != nil {
				return err
			}
		}
		b.env.logf("  round %d of %d\n", round, b.rounds)
	}
	return nil
}

// modeBare measures the kernel's cost of blocking. It uses as many threads as mode "wait", but they only sleep and wake,
// without proposing.
const modeBare = "bare"

// modeAsyncio runs one coroutine per client. The coroutines share one asyncio client, which calls the servers over TCP.
const modeAsyncio = "asyncio"

// modeOutside runs the clients in this process, so that the measured process only executes commands.
const modeOutside = "outside"

// extraModes returns the modes that are measured for a language in addition to the given mode.
func extraModes(language, way string) []string {
	switch {
	case language == "C" && way == "wait":
		return []string{modeBare}
	case language == "Python" && way == "async":
		return []string{modeAsyncio, modeOutside}
	}
	return nil
}

// measureProcess measures one process in a mode and its extra modes. During the warm-up, count is false and the results
// are discarded.
func (b *bindingsTrial) measureProcess(p *counterProcess, clients int, way string, count bool) error {
	for _, kind := range append([]string{way}, extraModes(p.name, way)...) {
		rate, err := p.measure(b.seconds, clients, kind)
		if err != nil {
			return fmt.Errorf("%s: %w", p.name, err)
		}
		if count {
			key := rateKey(p.name, clients, kind)
			b.rates[key] = append(b.rates[key], rate)
		}
	}
	return nil
}

func rateKey(language string, clients int, way string) string {
	return fmt.Sprint(language, clients, way)
}

func (b *bindingsTrial) report() report {
	columns := []string{"clients", "mode", "language", "ops/s", "relative to " + b.languages[0].name, "slowest", "fastest"}
	var rows [][]string
	for _, n := range b.clients {
		for _, way := range proposeModes {
			base := 0.0
			for i, p := range b.languages {
				rates := b.rates[rateKey(p.name, n, way)]
				rate := median(rates)
				if i == 0 {
					base = rate
				}
				rows = append(rows, b.formatRow(n, way, p.name, rates, base))
				for _, more := range extraModes(p.name, way) {
					rows = append(rows, b.formatRow(n, more, p.name, b.rates[rateKey(p.name, n, more)], base))
				}
			}
		}
	}
	what := fmt.Sprintf("Each run lasts %g s. Figures are medians of %d runs; *slowest* and *fastest* are individual runs. Commands and results are 8 bytes each.\n\n", b.seconds, b.rounds)
	what += fmt.Sprintf("The ratios in the second table are measured separately. Each is the median of %d pairs of back-to-back runs, with %g s per run.\n\n", b.rounds*pairsPerRound, pairSeconds)
	summaryColumns, summary := []string{"metric", "measured"}, b.summary()
	return report{
		text:     textTable(columns, rows, 3) + "\n" + textTable(summaryColumns, summary, 1),
		markdown: what + markdownTable(columns, rows, 3) + "\n" + markdownTable(summaryColumns, summary, 1),
	}
}

func (b *bindingsTrial) formatRow(clients int, way, language string, rates []float64, base float64) []string {
	rate := median(rates)
	return []string{
		fmt.Sprint(clients), way, language, formatCount(rate), fmt.Sprintf("%.2f", rate/base), formatCount(slices.Min(rates)), formatCount(slices.Max(rates)),
	}
}

// pythonClients is the number of clients for which the summary gives the rate of Python's state machines.
const pythonClients = 256

// summary returns the rows of the second table. It omits the languages and client counts that were not measured.
func (b *bindingsTrial) summary() (rows [][]string) {
	for _, pair := range [][2]string{{"C", "Go"}, {"C++", "C"}} {
		for _, n := range b.clients {
			rates, others := b.rates[rateKey(pair[0], n, modePaired)], b.rates[rateKey(pair[1], n, modePaired)]
			if len(rates) > 0 && len(others) > 0 {
				name := fmt.Sprintf("%s / %s, clients: %d, async", pair[0], pair[1], n)
				rows = append(rows, []string{name, fmt.Sprintf("%.3f", medianRatio(rates, others))})
			}
		}
	}
	if rates := b.rates[rateKey("Python", pythonClients, modeOutside)]; len(rates) > 0 {
		name := fmt.Sprintf("Python, commands executed/s in one process (3 state machines), clients: %d, %s", pythonClients, modeOutside)
		rows = append(rows, []string{name, formatCount(3 * median(rates))})
	}
	return rows
}
