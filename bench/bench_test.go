package main

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"
)

// TestMain runs the test binary as a worker when a benchmark starts it with the worker subcommand.
func TestMain(m *testing.M) {
	if len(os.Args) > 2 && (os.Args[1] == workerCommand || os.Args[1] == groupsCommand || os.Args[1] == capacityCommand) {
		if err := run(os.Args[1:]); err != nil {
			fmt.Fprintln(os.Stderr, "worker:", err)
			os.Exit(1)
		}
		return
	}
	os.Exit(m.Run())
}

// The test runs each system briefly, so that a test notices when an API change breaks the benchmarks.
func TestEverySystemIsMeasured(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	p := loadPlan{dir: t.TempDir(), rounds: 2, runDuration: 50 * time.Millisecond, systems: systemSpecs, logf: t.Logf}
	loads, err := parseLoads("16x4", "4")
	if err != nil {
		t.Fatal(err)
	}
	var outcomes []loadResult
	for _, l := range loads {
		o, err := p.run(l)
		if err != nil {
			t.Fatal(err)
		}
		for _, k := range systemSpecs {
			if k.measures(l) && len(o.Samples[k.name]) != p.rounds {
				t.Errorf("%s, %s: %d samples", k.name, l, len(o.Samples[k.name]))
			}
			for _, s := range o.Samples[k.name] {
				if s.PerSecond <= 0 || s.CPU <= 0 || s.P99 <= 0 || s.Memory <= 0 {
					t.Errorf("%s, %s: %+v", k.name, l, s)
				}
			}
		}
		outcomes = append(outcomes, o)
	}
	r := throughputReport(outcomes)
	for _, k := range systemSpecs {
		if !strings.Contains(r.text, k.name) || !strings.Contains(r.markdown, "| "+k.title+" |") {
			t.Errorf("%s is missing:\n%s\n%s", k.name, r.text, r.markdown)
		}
	}
	left, err := filepath.Glob(filepath.Join(p.dir, "*"))
	if err != nil || len(left) != 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestEverySystemRestartsAndSendsASnapshotToANewMember(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	systems, err := selectSystems(recoverableNames())
	if err != nil {
		t.Fatal(err)
	}
	trial := recoveryTrial{env: &environment{dir: t.TempDir(), quiet: true}, systems: systems, rounds: 1, entries: 500, stateBytes: 1 << 20}
	r, err := trial.run()
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(r.text, "–") {
		t.Errorf("something was not measured:\n%s", r.text)
	}
}

func TestDelayAndSlowSyncSlowEveryWrite(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	for _, c := range conditions[1:] {
		s, err := findSystem(defaultLog).start(t.TempDir(), c.options)
		if err != nil {
			t.Fatal(err)
		}
		one := load{Bytes: 8, Clients: 1}
		got, err := runClients(one, 50*time.Millisecond, s.Propose)
		if err := errors.Join(err, s.Close()); err != nil {
			t.Fatal(err)
		}
		if rate := float64(got.answered) / got.took.Seconds(); rate > c.allows(one) {
			t.Errorf("%s: %.0f writes a second are more than the condition allows", c.name, rate)
		}
	}
}

// stalledSystem answers no call before the last one has arrived.
type stalledSystem struct {
	System
	calls *sync.WaitGroup
}

func (s stalledSystem) Propose([]byte) error {
	s.calls.Done()
	s.calls.Wait()
	return nil
}

func TestOfferedCallsDoNotWaitForEarlierOnes(t *testing.T) {
	s := stalledSystem{calls: new(sync.WaitGroup)}
	s.calls.Add(100)
	got, err := offerLoad(s, load{}, 1000, 100*time.Millisecond)
	if err != nil || got.Median < 45*time.Millisecond || got.P99 < 90*time.Millisecond {
		t.Fatalf("the stall must count for every call: %+v, %v", got, err)
	}
}

var errBroken = errors.New("broken")

func TestSystemThatFailsIsNotMeasured(t *testing.T) {
	if _, err := runClients(load{Clients: 3}, time.Minute, func([]byte) error { return errBroken }); !errors.Is(err, errBroken) {
		t.Fatal(err)
	}
}

func TestParseLoadRejectsInvalidWorkloads(t *testing.T) {
	loads, err := parseLoads("16x1, 128x256", "8")
	if err != nil {
		t.Fatal(err)
	}
	var all []string
	for _, l := range loads {
		all = append(all, l.String())
	}
	if got := strings.Join(all, "; "); got != "16 x 1; 128 x 256; reads x 8" {
		t.Fatal(got)
	}
	for _, bad := range [][2]string{{"x1", ""}, {"1x0", ""}, {"1", "-1"}, {"1x", ""}, {"-1x1", ""}} {
		if _, err := parseLoads(bad[0], bad[1]); err == nil {
			t.Errorf("%q was accepted", bad)
		}
	}
	if _, err := selectSystems([]string{"limit", "other"}); err == nil {
		t.Error("a system that is not there was accepted")
	}
}

func TestCountsHaveThousandsSeparators(t *testing.T) {
	for v, want := range map[float64]string{0: "0", 999: "999", 1000: "1,000", 1234567.4: "1,234,567"} {
		if got := formatCount(v); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
	if got := median([]float64{5, 1, 9}); got != 5 {
		t.Errorf("median %f", got)
	}
}
