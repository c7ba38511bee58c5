package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func TestMain(m *testing.M) {
	if len(os.Args) > 1 && os.Args[1] == workerCommand {
		main()
		return
	}
	m.Run()
}

// These systems need no other program than the test itself.
func TestEveryLibraryIsMeasured(t *testing.T) {
	if testing.Short() {
		t.Skip("takes seconds")
	}
	dir := t.TempDir()
	t.Setenv("TMPDIR", dir)
	for _, args := range []string{
		"writes -rows 128x1 -systems oarlock,baseline,etcd,hashicorp,dragonboat",
		"reads -rows 2 -systems oarlock,baseline,etcd,dragonboat",
		"follower -rows write2,read2 -systems follower",
		"model -rows write256,read1 -systems model",
		"languages -rows query256 -systems go",
		"orders -records 200 -turn 1ms -rows get10000,find10000,read-list10000,read-find10000,remote-list10000,remote-update10000",
		"watches -systems oarlock -rows prefix -turn 10ms",
		"groups -systems oarlock,dragonboat",
		"pauses -systems map,disk -records 10",
		"records -records 100",
		"rows -records 100",
		"views -records 10 -rounds 1",
		"fleet -systems table -records 10 -turn 10ms",
		"upkeep -rows backup,space -records 10 -rounds 1",
	} {
		if err := run(strings.Fields(args + " -time 10ms")); err != nil {
			t.Error(err)
		}
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestFailedTableKeepsItsSectionAndTheOthersAreWritten(t *testing.T) {
	b := &bench{ctx: t.Context(), dir: t.TempDir(), own: &checkout{root: t.TempDir()}, write: true}
	page, path, broken := "", filepath.Join(b.own.root, "docs/reference/performance.md"), errors.New("broken")
	var all []table
	for i, err := range []error{nil, broken, nil, incomplete(broken)} {
		page += fmt.Sprintf("<!-- bench %d -->old%[1]d<!-- bench end %[1]d -->text%[1]d", i)
		once := func(*trial, *checkout) ([][]string, error) { return [][]string{{fmt.Sprint("new", i)}}, err }
		all = append(all, table{name: fmt.Sprint(i), once: once})
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, []byte(page), 0o600)); err != nil {
		t.Fatal(err)
	}
	if err := b.runTables(all); !errors.Is(err, broken) {
		t.Fatal(err)
	}
	got, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for word, want := range map[string]bool{"new0": true, "old0": false, "text0": true, "old1": true, "new1": false, "new2": true, "new3": true} {
		if strings.Contains(string(got), word) != want {
			t.Errorf("%s: want %t in\n%s", word, want, got)
		}
	}
}

func TestOnlyATableOfAPartialRunHasItsOwnLineOnTheMachine(t *testing.T) {
	b := &bench{ctx: t.Context(), dir: t.TempDir(), own: &checkout{root: t.TempDir()}, write: true}
	page, err := os.ReadFile("../docs/reference/performance.md")
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(os.MkdirAll(filepath.Dir(b.page()), 0o700), os.WriteFile(b.page(), page, 0o600)); err != nil {
		t.Fatal(err)
	}
	var all []table
	otherPages := make(map[string][]byte)
	for _, of := range tables {
		name := of.name
		if of.page != "" {
			path := filepath.Join(b.own.root, of.page)
			otherPages[path] = fmt.Appendf(otherPages[path], "<!-- bench %s --><!-- bench end %[1]s -->", name)
		}
		once := func(*trial, *checkout) ([][]string, error) { return [][]string{{name}}, nil }
		all = append(all, table{name: name, once: once, page: of.page})
	}
	for path, sections := range otherPages {
		if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, sections, 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	for i, chosen := range [][]table{all, all[:1]} {
		if err := b.runTables(chosen); err != nil {
			t.Fatal(err)
		}
		if page, err = os.ReadFile(b.page()); err != nil {
			t.Fatal(err)
		}
		if got := strings.Count(string(page), "; fdatasync "); got != i+1 {
			t.Errorf("after a run of %d tables, the page describes %d machines, want %d", len(chosen), got, i+1)
		}
	}
	broken := errors.New("broken")
	all[1].once = func(*trial, *checkout) ([][]string, error) { return nil, broken }
	if err := b.runTables(all); !errors.Is(err, broken) {
		t.Fatal(err)
	}
	if page, err = os.ReadFile(b.page()); err != nil {
		t.Fatal(err)
	}
	for text, want := range map[string]int{"; fdatasync ": 1, "Not measured": 1, "| " + all[1].name + " |": 0, "| " + all[2].name + " |": 1} {
		if got := strings.Count(string(page), text); got != want {
			t.Errorf("after a whole run with a failed table, the page has %q %d times, want %d", text, got, want)
		}
	}
}

func TestPagesHaveASectionForEachTableAndNoOther(t *testing.T) {
	sections := map[string][]string{"../docs/reference/performance.md": {machineSection, plotSection}, "../" + pythonPage: {costsSection}}
	for _, of := range tables {
		path := "../" + cmp.Or(of.page, "docs/reference/performance.md")
		sections[path] = append(sections[path], of.name)
		if of.readme != nil {
			sections["../README.md"] = append(sections["../README.md"], of.name)
		}
	}
	for path, wanted := range sections {
		page, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range wanted {
			if _, err := replaceBetweenMarkers(string(page), name, ""); err != nil {
				t.Error(path, err)
			}
		}
		if n := strings.Count(string(page), "<!-- bench end "); n != len(wanted) {
			t.Errorf("%s has %d sections, want %d", path, n, len(wanted))
		}
	}
}

func TestInvalidArgumentsAreRejected(t *testing.T) {
	for _, args := range []string{
		"other", "writes -rows 1", "reads -systems hashicorp", "reads -write -rows 1", "-time -1s", "join -state 0",
		"-release -write", "-release -against ..", "capacity -write", "capacity -release", "upkeep -write", "-records 0",
	} {
		if _, err := (&bench{own: new(checkout)}).parse(strings.Fields(args)); err == nil {
			t.Errorf("%q was accepted", args)
		}
	}
}

func TestJoinDoesNotStartWithoutDiskSpace(t *testing.T) {
	t.Setenv("TMPDIR", t.TempDir())
	if err := run(strings.Fields("join -state 1000000000")); err == nil || !strings.Contains(err.Error(), "set TMPDIR") {
		t.Fatal(err)
	}
}

func TestRateDependsNeitherOnBatchesNorOnASlowWakeUp(t *testing.T) {
	for _, batch := range []time.Duration{time.Millisecond, 70 * time.Millisecond, time.Second} {
		synctest.Test(t, func(t *testing.T) {
			awake := time.Now().Add(80 * time.Millisecond)
			system := target{call: func(int, []byte) error { time.Sleep(max(time.Until(awake), 0) + batch); return nil }}
			got, err := system.saturate(usualPace, make([][]byte, 16))
			if want := 16 / batch.Seconds(); err != nil || math.Abs(got.figure()/want-1) > 1e-9 {
				t.Errorf("batches of %s: %g a second, want %g: %v", batch, got.figure(), want, err)
			}
		})
	}
}

func TestPauseDelaysEveryCallThatIsDueInIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began, broken := time.Now(), errors.New("broken")
		call := func(_ context.Context, client int) error {
			if since := time.Since(began); since >= time.Second && since < 9*time.Second {
				time.Sleep(9*time.Second - since)
			}
			if client == 7 {
				return broken
			}
			return nil
		}
		running, stop := context.WithTimeout(t.Context(), 10*time.Second-time.Millisecond)
		defer stop()
		got := target{read: call, write: call}.keepRate(running, job{Rate: 1000}, time.Sleep)
		if got.Calls < 9999 || got.Longest != 8 || got.Failed != 1 || got.Error != "broken" || min(got.Read, got.Write) < 2 {
			t.Errorf("a pause of 8 s in 10 s gives %+v", got)
		}
	})
}

func TestPauseLastsUntilAnyWriteSucceeds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		read := func(context.Context, int) error { return nil }
		write := func(_ context.Context, client int) error {
			if since := time.Since(began); since < time.Second || since >= 3*time.Second {
				return nil
			}
			time.Sleep(time.Duration(client%2) * 7 * time.Second)
			return errors.New("no leader")
		}
		running, stop := context.WithTimeout(t.Context(), 4*time.Second)
		defer stop()
		got := target{read: read, write: write}.keepRate(running, job{Rate: 1000}, time.Sleep)
		if math.Round(got.Pause) != 2 || got.Longest != 7 {
			t.Errorf("2 s in which writes fail, at once or after 7 s, give %+v", got)
		}
	})
}

func TestPauseOfATableIsDividedOnlyByAStateOfItsSize(t *testing.T) {
	column := func(of system, records int, longest float64) pauseColumn {
		return pauseColumn{system: of, records: records, events: map[string]observation{"event": {period: period{Longest: longest}}}}
	}
	got := pauseCells(pauseFigures([]row{{title: "event"}}), []pauseColumn{
		column(goMap, 10, 2), column(goTable, 10, 0.01), {system: goDisk, broken: true}, column(pythonDict, 1, 1), column(pythonTable, 10, 0.5),
	})[2]
	if want := []string{"event", "2,000 ms", "10 ms (0.005)", "not measured", "1,000 ms", "500 ms"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFailedCallFailsTheTurn(t *testing.T) {
	broken := errors.New("broken")
	if _, err := (target{call: func(int, []byte) error { return broken }}).answer("0 3600", make([][]byte, 3)); !errors.Is(err, broken) {
		t.Error(err)
	}
}

func TestEverySystemTakesEveryPlaceEquallyOften(t *testing.T) {
	var places [5][5]int
	for round := range 10 {
		for place, system := range inOrder([]int{0, 1, 2, 3, 4}, round) {
			places[system][place]++
		}
	}
	if slices.ContainsFunc(places[:], func(p [5]int) bool { return p != [5]int{2, 2, 2, 2, 2} }) {
		t.Fatal(places)
	}
}

func TestIntervalContainsTheTrueRatioDespiteDrift(t *testing.T) {
	random, contained := rand.New(rand.NewPCG(1, 2)), 0
	for range 1000 {
		r := result{turns: map[string][]turn{}}
		for range 40 {
			drift := 1 + 4*random.Float64()
			for i, name := range []string{"slow", "fast", "own"} {
				r.turns[name] = append(r.turns[name], turn{Calls: int64(i + 1), Seconds: drift * math.Exp(random.NormFloat64()/10)})
			}
		}
		q := ratio{of: "own", to: []string{"slow", "absent", "fast"}}
		if e := r.compare(q); 1.2 < e.low && e.low < 1.5 && 1.5 < e.high && e.high < 1.8 {
			contained++
		}
	}
	if contained < 940 || contained > 980 {
		t.Errorf("%d of 1,000 intervals contain the ratio", contained)
	}
	if e := estimateMedian([]float64{1, 2, 3, 4, 5}); e != (estimate{median: 3}) {
		t.Errorf("five values give %s", e)
	}
}

func TestCellsOfARow(t *testing.T) {
	rounds := func(cpu time.Duration) []turn {
		return slices.Repeat([]turn{{Calls: 1000, Seconds: 1, AllCalls: 2000, cpu: cpu}}, 6)
	}
	r := result{name: "row", title: "title", turns: map[string][]turn{"own": rounds(time.Second), "a": rounds(2 * time.Second), "b": rounds(4 * time.Second)}}
	of := table{showsCPU: true, systems: []system{{name: "own"}, {name: "a", ratioOnly: true}}, ratios: []ratio{
		{of: "own", to: []string{"a"}, omit: "another row"},
		{of: "own", to: []string{"a"}, omit: "row"},
		{of: "own", to: []string{"b", "a"}, kind: ofCPUTime},
	}}
	want := []string{"title", "1,000 (500 µs)", "1.00 (1.00–1.00)", "", "0.50 (0.50–0.50)", "6"}
	if got := of.cells([]result{r})[1]; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestSummaryNamesEveryRowThatIsNotWon(t *testing.T) {
	row := func(name string, calls ...int64) result {
		r := result{name: name, title: name, turns: map[string][]turn{}}
		for _, n := range slices.Repeat(calls, 6) {
			r.turns["own"] = append(r.turns["own"], turn{Calls: n, Seconds: 1})
			r.turns["peer"] = append(r.turns["peer"], turn{Calls: 100, Seconds: 1})
		}
		return r
	}
	results := []result{row("won", 200), row("lost", 50), row("noisy", 90, 160), row("unfair", 1)}
	got := summarize("Rows", ratio{of: "own", to: []string{"peer"}, omit: "unfair"}, results)
	want := "Rows: 0.50 to 2.00 times the rate.\n\n- Slower: lost, with 0.50.\n- A tie: noisy, with 1.20.\n"
	if got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestCostsAreShownOnlyIfAllServersAreCounted(t *testing.T) {
	some := work{Allocs: 10, Turns: 20, Messages: 30}
	turns := []turn{{AllCalls: 10, work: some}}
	clusters := []*cluster{
		{account: account{turns: turns}},
		{servers: make(processes, 2), account: account{turns: turns, serverWork: some}},
		{servers: make(processes, 2), account: account{turns: turns}},
		{account: account{turns: []turn{{AllCalls: 10, work: work{Allocs: 10}}}}},
	}
	rows := costCells("", clusters)
	first := slices.Index(rows[0], "allocs")
	for i, want := range []string{"1.00 2.00 3.00 0.00", "2.00 4.00 6.00 0.00", "– – – –", "1.00 – – –"} {
		if got := strings.Join(rows[i+1][first:first+4], " "); got != want {
			t.Errorf("cluster %d has the costs %s, want %s", i, got, want)
		}
	}
}

func TestWholeRunStaysWithinFiftyMinutes(t *testing.T) {
	const start = 2 * time.Second // of one system, with its election
	// These tables take no turns. Their durations on two cores are rounded up.
	once := map[string]time.Duration{
		"pauses": 600 * time.Second, "crashes": 80 * time.Second, "crowd": 60 * time.Second, "records": 70 * time.Second,
		"idle": 45 * time.Second, "state": 190 * time.Second, "slow": 190 * time.Second, "join": 110 * time.Second,
		"rows": 70 * time.Second,
	}
	sum := 70 * time.Second // to check the builds, to fill the fleets, and to create the baseline's large files
	for _, of := range tables {
		if of.once != nil {
			if once[of.name] == 0 {
				t.Errorf("the table %s has no budget", of.name)
			}
			sum += once[of.name]
			continue
		}
		var took time.Duration
		for _, r := range of.rows {
			p := cmp.Or(of.pace, usualPace)
			p.time = cmp.Or(r.time, p.time)
			took += (start + p.warmUp() + p.time) * time.Duration(len(of.systems))
		}
		t.Log(of.name, took)
		sum += took
	}
	t.Log("the budget is", sum)
	if sum > 50*time.Minute {
		t.Error("shorten a table, or remove a row")
	}
}

func TestComparedReleaseIsInTheListOfReleases(t *testing.T) {
	list, err := os.ReadFile("../internal/compat/releases.txt")
	if line := releaseVersion + " " + releaseCommit + "\n"; err != nil || !strings.Contains(string(list), line) {
		t.Errorf("%q is missing: %v", line, err)
	}
}

func TestOnlyConnectionsOfServersUseALink(t *testing.T) {
	for pid, want := range map[int]int{os.Getpid(): 50_000, 0: 0} {
		n := newSlowSite(site{trial: &trial{ctx: t.Context()}}, environment{rate: 1_000_000}).network
		n.pids[1] = pid
		listener, err := net.Listen("tcp", "127.0.0.1:0")
		if err != nil {
			t.Fatal(err)
		}
		address, err := n.expose(2, listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		near, err := net.Dial("tcp", address)
		if err != nil {
			t.Fatal(err)
		}
		far, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		bytes := make([]byte, 50_000)
		if err := errors.Join(failed(near.Write(bytes)), failed(io.ReadFull(far, bytes)), near.Close(), far.Close(), listener.Close()); err != nil {
			t.Fatal(err)
		}
		if got := n.takeReceived(); got != want {
			t.Errorf("server 1 is process %d: %d bytes have used the link, want %d", pid, got, want)
		}
	}
}

func TestEachDirectionOfEachLinkHasItsOwnRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := newSlowSite(site{trial: &trial{}}, environment{rate: 1000, roundTrip: 2 * time.Second}).network
		var arrivals []float64
		for _, link := range [][2]int{{1, 2}, {1, 2}, {2, 1}, {1, 3}} {
			_, at := n.schedule(link, 500)
			arrivals = append(arrivals, time.Until(at).Seconds())
		}
		if want := []float64{1.5, 2, 1.5, 1.5}; !slices.Equal(arrivals, want) {
			t.Errorf("the packets arrive after %v s, want %v", arrivals, want)
		}
	})
}

func TestSnapshotWatchCountsEachLaterSnapshotOnce(t *testing.T) {
	w := &snapshotWatch{dir: t.TempDir()}
	group := filepath.Join(w.dir, "snapshots", "0000000000000001")
	if err := os.MkdirAll(group, 0o700); err != nil {
		t.Fatal(err)
	}
	for _, step := range []struct {
		file string
		want snapshotActivity
	}{
		{"0000000000000009-00000001.snapshot", snapshotActivity{}},
		{"seals.tmp", snapshotActivity{}},
		{"0000000000000010-00000002.tmp", snapshotActivity{hasBegun: true}},
		{"seals", snapshotActivity{}},
		{"0000000000000010-00000002.snapshot", snapshotActivity{hasFinished: true}},
		{"other", snapshotActivity{}},
	} {
		if err := os.WriteFile(filepath.Join(group, step.file), make([]byte, 100), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := w.poll(); err != nil || got != step.want {
			t.Errorf("after %s: %+v, want %+v: %v", step.file, got, step.want, err)
		}
	}
	if w.count.Load() != 1 || w.bytes != 100 {
		t.Errorf("%d snapshots with %d bytes", w.count.Load(), w.bytes)
	}
}
