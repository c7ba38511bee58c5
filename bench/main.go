// Command bench measures the figures of docs/reference/performance.md. README.md describes the method. It runs on
// Linux, through scripts/bench.sh. docs/dev/testing.md#benchmarks shows how to measure and profile a single row.
package main

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
)

// bench holds the settings of one run.
type bench struct {
	ctx           context.Context // ends all child processes
	dir           string          // holds all data files
	own, before   *checkout       // before is nil without -against or -release
	release       bool            // before is the release
	rows, systems []string
	time, turn    time.Duration
	profiles      string
	write         bool
	stateMiB      int64
	writers       int
	idleShards    int
	crowdClients  int
	objects       int
	records       int
	rounds        int
}

func main() {
	if err := run(os.Args[1:]); err != nil && !errors.Is(err, flag.ErrHelp) {
		fmt.Fprintln(os.Stderr, "bench:", err)
		os.Exit(1)
	}
}

func run(args []string) (err error) {
	if len(args) == 2 && args[0] == workerCommand {
		return runWorker(args[1])
	}
	b := &bench{own: &checkout{root: ".."}}
	chosen, err := b.parse(args)
	if err != nil {
		return err
	}
	if b.own.worker, err = os.Executable(); err != nil {
		return err
	}
	if b.dir, err = os.MkdirTemp("", "oarlock-bench-"); err != nil {
		return err
	}
	var stop context.CancelFunc
	b.ctx, stop = signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM, syscall.SIGHUP)
	defer stop()
	if b.release {
		err = b.prepareRelease(b.before.root)
	}
	if err == nil {
		err = b.runTables(chosen)
	}
	return errors.Join(err, os.RemoveAll(b.dir))
}

func (b *bench) flags() *flag.FlagSet {
	f := flag.NewFlagSet("bench", flag.ContinueOnError)
	f.Func("rows", "measure only the rows in this comma-separated `list`", func(s string) error { b.rows = strings.Split(s, ","); return nil })
	f.Func("systems", "run only the systems in this comma-separated `list`", func(s string) error { b.systems = strings.Split(s, ","); return nil })
	f.Func("against", "compare with the oarlock in this `checkout`", func(s string) error { b.before = &checkout{root: s}; return nil })
	f.BoolVar(&b.release, "release", false, "compare with release "+releaseVersion)
	f.DurationVar(&b.time, "time", 0, "time for each system in each row (default: 5s in most rows)")
	f.DurationVar(&b.turn, "turn", 0, "measured time of a turn (default: 100ms in most tables)")
	f.StringVar(&b.profiles, "profile", "", "write CPU and allocation profiles to this `directory`")
	f.BoolVar(&b.write, "write", false, "write each finished table to its page in docs, and to README.md")
	f.Int64Var(&b.stateMiB, "state", 1024, "size of the state in MiB (tables join and capacity)")
	f.IntVar(&b.writers, "writers", 4, "clients that write during the second join (table join)")
	f.IntVar(&b.idleShards, "shards", 1024, "number of shards (table idle)")
	f.IntVar(&b.crowdClients, "clients", 1000, "number of clients (table crowd)")
	f.IntVar(&b.objects, "objects", 100_000, "number of objects in a Python dict")
	f.IntVar(&b.records, "records", 1_000_000, "number of records in a Go map, and in a table")
	f.IntVar(&b.rounds, "rounds", 0, "number of rounds (tables crashes, upkeep and views; default: up to 20)")
	f.Usage = func() {
		rows := [][]string{{"table", "rows", "systems"}}
		for _, t := range slices.Concat(tables, unpublished) {
			rows = append(rows, []string{t.name, strings.Join(names(t.rows), ","), strings.Join(names(t.systems), ",")})
		}
		fmt.Fprintf(f.Output(), "usage: sh scripts/bench.sh [TABLE...] [flags]\n\n%s\n", textTable(rows))
		f.PrintDefaults()
	}
	return f
}

// parse reads the command line, and returns the tables to measure.
func (b *bench) parse(args []string) ([]table, error) {
	var wanted []string
	for f := b.flags(); ; wanted, args = append(wanted, f.Arg(0)), f.Args()[1:] {
		if err := f.Parse(args); err != nil {
			return nil, err
		}
		if f.NArg() == 0 {
			break
		}
	}
	if b.time < 0 || b.turn < 0 || b.writers < 0 || b.rounds < 0 || b.stateMiB < 1 || b.idleShards < 1 || b.crowdClients < 1 || b.objects < 1 || b.records < 1 {
		return nil, errors.New("-time, -turn, -writers and -rounds must not be negative, and -state, -shards, -clients, -objects and -records must be positive")
	}
	if b.release {
		if b.before != nil {
			return nil, errors.New("-release cannot be combined with -against")
		}
		b.before = b.releaseCheckout()
	}
	if b.write && (b.rows != nil || b.systems != nil || b.before != nil || b.profiles != "" || b.turn != 0) {
		return nil, errors.New("-write cannot be combined with -rows, -systems, -against, -release, -profile or -turn")
	}
	available := slices.Clone(tables)
	for _, t := range unpublished {
		if wanted != nil && !b.write && (b.before == nil || t.paired) {
			available = append(available, t)
		}
	}
	chosen, err := choose("table", available, wanted)
	for i := 0; i < len(chosen) && err == nil; i++ {
		chosen[i], err = b.narrow(chosen[i])
	}
	return chosen, err
}

func names[T fmt.Stringer](all []T) (list []string) {
	for _, one := range all {
		list = append(list, one.String())
	}
	return list
}

// choose returns a copy of the elements that are named, or of all if none is.
func choose[T fmt.Stringer](what string, all []T, wanted []string) ([]T, error) {
	for _, name := range wanted {
		if !slices.Contains(names(all), name) {
			return nil, fmt.Errorf("unknown %s %q; choose from %v", what, name, all)
		}
	}
	return slices.DeleteFunc(slices.Clone(all), func(one T) bool { return wanted != nil && !slices.Contains(wanted, one.String()) }), nil
}

// narrow applies -rows, -systems and -against to a table.
func (b *bench) narrow(t table) (_ table, err error) {
	if t.rows, err = choose("row", t.rows, b.rows); err != nil {
		return t, err
	}
	if t.systems, err = choose("system", t.systems, b.systems); err != nil || t.once != nil {
		return t, err
	}
	if b.before != nil {
		if b.systems == nil {
			t.systems = t.systems[:1]
		}
		old := t.systems[0]
		t.ratios = append(t.ratiosToBefore(), t.ratios...)
		old.name, old.title, old.from = "before", "before", b.before
		t.systems = append(t.systems, old)
	}
	runs := func(name string) bool { return slices.Contains(names(t.systems), name) }
	t.ratios = slices.DeleteFunc(slices.Clone(t.ratios), func(r ratio) bool { return !runs(r.of) || !slices.ContainsFunc(r.to, runs) })
	return t, nil
}

// ratiosToBefore returns the columns that -against adds.
func (t table) ratiosToBefore() []ratio {
	figure := ratio{title: "÷ before", of: t.systems[0].name, to: []string{"before"}}
	return []ratio{figure, {title: "CPU time ÷ before", of: figure.of, to: figure.to, kind: ofCPUTime}}
}

// errIncomplete means that a table shows its failed rows as not measured. Such a table is written all the same.
var errIncomplete = errors.New("some rows were not measured")

func incomplete(failures error) error {
	if failures == nil {
		return nil
	}
	return errors.Join(errIncomplete, failures)
}

// runTables continues after a table has failed, and returns all failures.
func (b *bench) runTables(chosen []table) (failures error) {
	finished := make(map[string]string)
	for _, t := range chosen {
		began := time.Now()
		markdown, err := b.runTable(t)
		if b.ctx.Err() != nil {
			return errors.Join(failures, context.Cause(b.ctx))
		}
		if err != nil {
			fmt.Printf("FAILED: %v\n", err)
			failures = errors.Join(failures, fmt.Errorf("table %s: %w", t.name, err))
		}
		if markdown != "" {
			finished[t.name] = markdown
		}
		fmt.Printf("%s took %s\n\n", t.name, time.Since(began).Round(time.Second))
	}
	if b.write && len(chosen) == len(tables) && len(finished) > 0 {
		return errors.Join(failures, b.writeWholeRun(finished))
	}
	return failures
}

// runTable returns the table as Markdown. With -write, it writes the table with its own line on the machine, because the
// page's other tables are from another run.
func (b *bench) runTable(t table) (string, error) {
	machine, err := describeMachine(b.dir)
	if err != nil {
		return "", err
	}
	fmt.Printf("== %s, %s\n\n", t.name, machine)
	var results []result
	var cells [][]string
	if t.once != nil {
		cells, err = b.measureOnce(t)
	} else {
		results, err = b.measureRows(t)
		cells = t.cells(results)
	}
	if len(cells) > 1 {
		fmt.Println(textTable(cells))
	}
	if err != nil && (!errors.Is(err, errIncomplete) || b.ctx.Err() != nil) {
		return "", err
	}
	markdown := markdownTable(cells)
	if !b.write {
		return markdown, err
	}
	if t.subject != "" {
		markdown += "\n" + strings.TrimSpace(summarize(t.subject, t.ratios[0], results)) + "\n"
	}
	page := b.page()
	if t.page != "" {
		page = filepath.Join(b.own.root, t.page)
	}
	err = errors.Join(err, rewriteSection(page, t.name, markdown+"\n"+machine))
	if t.readme != nil {
		err = errors.Join(err, t.readme(b.own.root, t, results))
	}
	return markdown, err
}

// writeWholeRun describes the machine once, and writes all tables again without their own lines on it. A table
// that has failed loses its old figures, because they are not from that machine.
func (b *bench) writeWholeRun(markdown map[string]string) error {
	machine, err := describeMachine(b.dir)
	if err != nil {
		return err
	}
	if err := rewriteSection(b.page(), machineSection, machine); err != nil {
		return err
	}
	for _, t := range tables {
		if t.page != "" {
			continue
		}
		missing := fmt.Sprintf("Not measured in this run. To measure it, run `make bench ONLY=%s`.", t.name)
		if err := rewriteSection(b.page(), t.name, cmp.Or(markdown[t.name], missing)); err != nil {
			return err
		}
	}
	return nil
}

// machineSection is the section of the page that describes the machine of the last whole run.
const machineSection = "machine"

func (b *bench) page() string { return filepath.Join(b.own.root, "docs/reference/performance.md") }

// measureRows returns the results of the rows that did not fail. Neighbors with one load share their systems.
func (b *bench) measureRows(t table) (results []result, failures error) {
	for left := t.rows; len(left) > 0; {
		sharing := 1
		for sharing < len(left) && left[sharing].load == left[0].load {
			sharing++
		}
		failures = errors.Join(failures, b.inTrial(t.name+"-"+left[0].name, func(in *trial) error {
			measured, err := in.measure(t, left[:sharing])
			results = append(results, measured...)
			return err
		}))
		left = left[sharing:]
	}
	return results, failures
}

// measureOnce measures a table that has no turns. With -against, the second build follows the first.
func (b *bench) measureOnce(t table) (cells [][]string, err error) {
	measure := func(from *checkout, prefix string) error {
		return b.inTrial(prefix+t.name, func(in *trial) error {
			more, err := t.once(in, from)
			for _, row := range more {
				row[0] = prefix + row[0]
			}
			cells = append(cells, more...)
			return err
		})
	}
	if err = measure(b.own, ""); err == nil && b.before != nil && !t.paired {
		err = measure(b.before, "before-")
	}
	return cells, err
}
