package sim

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/internal/slowtest"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/kv"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

var (
	simRuns = flag.Int("sim.runs", 0, "number of clusters for each correct state machine, if more than 8")
	simFrom = flag.Uint64("sim.from", 1, "seed of the first of those clusters")
)

// counters is a sample user state machine, with named counters and one timer. The field fault selects a deliberate bug.
type counters struct {
	fault            string
	values           map[string]int
	Due              int64
	retainedCommands [][]byte
	unsavedCount     int
	batch            int
}

func (c *counters) names() []string {
	var all []string
	for k := range c.values {
		all = append(all, k)
	}
	if c.fault != "map order" {
		slices.Sort(all)
	}
	return all
}

func (c *counters) Apply(e statemachine.Entry) []byte {
	name := string(e.Command)
	c.values[name]++
	c.unsavedCount++
	switch c.fault {
	case "clock":
		c.values["time"] = int(time.Now().UnixNano())
	case "random":
		c.values["dice"] = rand.IntN(1000)
	case "random result":
		return fmt.Append(nil, rand.IntN(1000))
	case "keeps the command":
		c.retainedCommands = append(c.retainedCommands, e.Command)
	case "hidden state":
		return fmt.Append(nil, c.unsavedCount)
	case "panics":
		if c.values[name] == 5 {
			panic("the fifth time")
		}
	case "panics on what is cut":
		if name == "memo" {
			panic("no text")
		}
	case "broken":
		if c.values[name] == 5 {
			panic(&statemachine.Broken{Err: errors.New("lost a page")})
		}
	case "blocks":
		if c.values[name] == 5 {
			select {}
		}
	}
	if c.Due == 0 && len(name)%2 == 0 {
		c.Due = e.Time + int64(time.Second)
	}
	return fmt.Append(nil, c.values[name])
}

func (c *counters) Query(q []byte) ([]byte, error) {
	switch c.fault {
	case "Query writes":
		c.values[string(q)]++
	case "Query is random":
		return fmt.Append(nil, rand.IntN(1000)), nil
	}
	if len(q) == 0 {
		return nil, errors.New("what?")
	}
	return fmt.Append(nil, c.values[string(q)]), nil
}

func (c *counters) NextDue() (int64, bool) { return c.Due, c.Due != 0 }

func (c *counters) Expire(_ uint64, nanos int64) {
	if c.Due == 0 || c.Due > nanos {
		return
	}
	if c.fault != "is still due" {
		c.Due = 0
	}
	c.values["expired"]++
	if c.fault == "Expire is random" {
		c.values["dice"] = rand.IntN(1000)
	}
}

// liveSnapshot is a faulty snapshot that reads the live state when it is written.
type liveSnapshot struct{ counters *counters }

func (i liveSnapshot) WriteTo(w io.Writer) (int64, error) {
	n, err := w.Write(i.counters.encode())
	return int64(n), err
}
func (i liveSnapshot) Close() error { return nil }

func (c *counters) encode() []byte {
	var b bytes.Buffer
	fmt.Fprintln(&b, c.Due)
	for _, k := range c.names() {
		fmt.Fprintf(&b, "=%x %d\n", k, c.values[k])
	}
	for _, k := range c.retainedCommands {
		fmt.Fprintf(&b, "kept %x\n", k)
	}
	return b.Bytes()
}

func (c *counters) Snapshot() (statemachine.Snapshot, error) {
	switch c.fault {
	case "snapshot is live":
		return liveSnapshot{c}, nil
	case "no snapshot":
		return nil, errors.New("no room")
	}
	return statemachine.Encoded(c.encode()), nil
}

func (c *counters) Restore(r io.Reader) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	lines := strings.Split(strings.TrimSpace(string(b)), "\n")
	if c.fault == "Restore refuses" && len(lines) > 5 {
		return errors.New("too much")
	}
	if c.fault != "Restore keeps old keys" {
		clear(c.values)
	}
	if c.fault != "Restore forgets what is due" {
		if _, err := fmt.Sscan(lines[0], &c.Due); err != nil {
			return err
		}
	}
	for _, line := range lines[1:] {
		var name []byte
		var n int
		if hexed, value, ok := strings.Cut(strings.TrimPrefix(line, "="), " "); ok && line[0] == '=' {
			name, _ = hex.DecodeString(hexed)
			n, _ = strconv.Atoi(value)
		} else {
			continue
		}
		c.values[string(name)] = n
	}
	return nil
}

// hashedCounters adds StateHash to counters.
type hashedCounters struct{ *counters }

func (s hashedCounters) StateHash() uint64 {
	sum := uint64(s.Due)
	for k, v := range s.values {
		for _, b := range []byte(k) {
			v = v*31 + int(b)
		}
		mixed := (uint64(v) + 1) * 0xbf58476d1ce4e5b9
		sum += mixed ^ mixed>>31
	}
	for _, k := range s.retainedCommands {
		for _, b := range k {
			sum = sum*31 + uint64(b)
		}
	}
	return sum
}

// batchCounters adds ApplyBatch to hashedCounters.
type batchCounters struct{ hashedCounters }

func (b batchCounters) ApplyBatch(entries []statemachine.Entry, results [][]byte) {
	for i := range entries {
		results[i] = b.Apply(entries[i])
	}
	if b.fault == "batches count" {
		b.counters.batch++
		b.values["batches"] = b.counters.batch
	}
}

var machineKinds = map[string]func(fault string) statemachine.StateMachine{
	"plain":   func(fault string) statemachine.StateMachine { return newCounters(fault) },
	"summed":  func(fault string) statemachine.StateMachine { return hashedCounters{newCounters(fault)} },
	"batches": func(fault string) statemachine.StateMachine { return batchCounters{hashedCounters{newCounters(fault)}} },
}

func newCounters(fault string) *counters { return &counters{fault: fault, values: map[string]int{}} }

func counterOptions() smtest.Options {
	return smtest.Options{
		Examples:      [][]byte{[]byte("a"), []byte("bb"), []byte("ccc"), []byte("dddd")},
		QueryExamples: [][]byte{[]byte("a"), []byte("bb"), nil},
	}
}

func runClusters(t *testing.T, kind, fault string, o smtest.Options, c Clusters) *MachineReport {
	t.Helper()
	report, err := CheckClusters(func() statemachine.StateMachine { return machineKinds[kind](fault) }, o, c)
	require.NoError(t, err)
	return report
}

func TestCorrectMachinesPassInClusters(t *testing.T) {
	slowtest.Mark(t)
	runs := max(8, *simRuns)
	for kind := range machineKinds {
		report := runClusters(t, kind, "", counterOptions(), Clusters{From: *simFrom, Runs: runs})
		require.NoError(t, report.Err(), kind)
		t.Log(report.Line())
		require.Equal(t, runs, report.Runs)
		require.Greater(t, report.Changes, 8*50)
		require.Greater(t, report.Snapshots, 8)
		require.Greater(t, report.Restores, 8)
		require.Greater(t, report.Queries, 8)
		require.Empty(t, report.Unchecked)
	}
}

func TestClustersCatchBrokenMachines(t *testing.T) {
	slowtest.Mark(t)
	for _, c := range []struct{ kind, fault, check, says string }{
		{"plain", "map order", "", "hash"},
		{"plain", "clock", "the same state after the same entries", "first difference after the command at index"},
		{"plain", "random", "the same state after the same entries", "first difference after the command at index"},
		{"summed", "random", "the same state after the same entries", "first difference after the command at index"},
		{"batches", "random", "the same state after the same entries", "first difference after the command at index"},
		{"summed", "random result", "the same results of the same commands", "but returned"},
		{"summed", "hidden state", "the same results of the same commands", "but returned"},
		{"summed", "keeps the command", "", ""},
		{"plain", "panics", "every command is executed", "panicked on server"},
		{"summed", "broken", "every command is executed", "lost a page"},
		{"summed", "Query writes", "Query changes nothing, and answers the same in the same state", "changed the state of server"},
		{"plain", "Query writes", "", ""},
		{"summed", "Query is random", "Query changes nothing, and answers the same in the same state", "was answered with"},
		{"plain", "is still due", "Expire clears every timer that is due", "NextDue reports a timer that Expire should have cleared"},
		{"summed", "Expire is random", "the same state after the same entries", "first difference after Expire at index"},
		{"plain", "snapshot is live", "a snapshot is the state when it was captured, and restores to it", "produces a different state when it is restored"},
		{"summed", "snapshot is live", "a snapshot is the state when it was captured, and restores to it", "produces a different state when it is restored"},
		{"summed", "no snapshot", "a snapshot can be taken, at the latest when it is tried again", "no room"},
		{"plain", "no snapshot", "a snapshot can be taken, at the latest when it is tried again", "no room"},
		{"summed", "Restore refuses", "a snapshot is the state when it was captured, and restores to it", "cannot be restored: too much"},
		{"summed", "Restore forgets what is due", "a snapshot is the state when it was captured, and restores to it", "produces a different state"},
		{"batches", "batches count", "", "hash"},
	} {
		t.Run(c.kind+" "+c.fault, func(t *testing.T) {
			report := runClusters(t, c.kind, c.fault, counterOptions(), Clusters{Runs: 40})
			require.Len(t, report.Findings, 1)
			f := &report.Findings[0]
			t.Log(f)
			if c.check != "" {
				require.Equal(t, c.check, f.Check)
			}
			require.Contains(t, f.Text, c.says)
			require.NotContains(t, f.Check, LibraryRule)
			require.Contains(t, f.Repeat, "sim.Clusters{From: ")
			require.NotEmpty(t, f.Story)
			require.True(t, len(f.Script) > 0 || strings.Contains(f.Text, "has executed nothing"))
			require.LessOrEqual(t, len(f.Script), 40, "it was not shrunk")
		})
	}
}

// memoOptions generates commands that start with "memo ". Truncating one to four bytes gives the command on which the
// fault "panics on what is cut" panics.
func memoOptions(seen *int) smtest.Options {
	return smtest.Options{Command: func(r *rand.Rand) []byte {
		*seen++
		return fmt.Appendf(nil, "memo %d", r.IntN(10))
	}}
}

func TestClustersOccasionallySendDamagedCommands(t *testing.T) {
	slowtest.Mark(t)
	made, damaged := 0, map[string]bool{}
	report, err := CheckClusters(func() statemachine.StateMachine {
		return spyMachine{newCounters(""), func(command string) {
			if len(command) != len("memo 1") || !strings.HasPrefix(command, "memo ") {
				damaged[command] = true
			}
		}}
	}, memoOptions(&made), Clusters{Runs: 4})
	require.NoError(t, err)
	require.NoError(t, report.Err())
	require.Greater(t, len(damaged), made/200)
	require.Less(t, len(damaged), made/10)

	report = runClusters(t, "plain", "panics on what is cut", memoOptions(&made), Clusters{Runs: 40})
	require.Len(t, report.Findings, 1)
	require.Equal(t, "every command is executed", report.Findings[0].Check)
	require.Equal(t, "cut", report.Findings[0].Command.Damage)
	require.Contains(t, report.Findings[0].String(), `"memo", cut`)
}

// spyMachine reports each command to a callback.
type spyMachine struct {
	*counters
	onCommand func(command string)
}

func (s spyMachine) Apply(e statemachine.Entry) []byte {
	s.onCommand(string(e.Command))
	return s.counters.Apply(e)
}

func TestBlockingMachineIsReported(t *testing.T) {
	slowtest.Mark(t)
	o := counterOptions()
	o.Timeout = 2 * time.Second
	report := runClusters(t, "summed", "blocks", o, Clusters{Runs: 5})
	require.Len(t, report.Findings, 1)
	require.Contains(t, report.Findings[0].Text, "the last call was Apply: the command at index")
}

func TestMachinesWithVaryingSnapshotBytesPass(t *testing.T) {
	slowtest.Mark(t)
	o := counterOptions()
	o.SnapshotsVary = true
	report := runClusters(t, "plain", "map order", o, Clusters{Runs: 4})
	require.NoError(t, report.Err())
	require.Contains(t, report.Unchecked[0], "implement statemachine.Hasher")
	require.NoError(t, runClusters(t, "summed", "map order", counterOptions(), Clusters{Runs: 4}).Err())
}

// durableCounters implements statemachine.Durable and counts the calls of Close.
type durableCounters struct {
	*counters
	closed *int
}

func (s durableCounters) Load() (uint64, []statemachine.Record, error) { return 0, nil, nil }

func (s durableCounters) ApplyDurable([]statemachine.Entry, [][]byte, uint64, func() []statemachine.Record) error {
	return errors.New("not in clusters")
}

func (s durableCounters) RestoreDurable(io.Reader, uint64, []statemachine.Record) error {
	return errors.New("not in clusters")
}

func (s durableCounters) Close() error {
	*s.closed++
	return nil
}

func TestDurableMachinesAreSkippedAndListedAsUnchecked(t *testing.T) {
	made, closed := 0, 0
	report, err := CheckClusters(func() statemachine.StateMachine {
		made++
		return durableCounters{newCounters(""), &closed}
	}, counterOptions(), Clusters{})
	require.NoError(t, err)
	require.Empty(t, report.Findings)
	require.Zero(t, report.Runs)
	require.Contains(t, report.Unchecked[0], "statemachine.Durable")
	require.Equal(t, made, closed)
}

// closableCounters tracks the number of instances that are still open.
type closableCounters struct {
	*counters
	open *int
}

func (c closableCounters) Close() error {
	*c.open--
	return nil
}

func TestEveryMachineOfAClusterIsClosed(t *testing.T) {
	open, made := 0, 0
	report, err := CheckClusters(func() statemachine.StateMachine {
		open++
		made++
		return closableCounters{newCounters(""), &open}
	}, counterOptions(), Clusters{Runs: 2})
	require.NoError(t, err)
	require.NoError(t, report.Err())
	require.Greater(t, made, 2*3)
	require.Zero(t, open)
}

func TestCommandsOfAnySizeFitIntoAPlan(t *testing.T) {
	slowtest.Mark(t)
	const inputBytesMax = 2 << 20 // about as much as the commands of one cluster may have
	for _, size := range []int{0, 200_000} {
		o := smtest.Options{
			Command: func(r *rand.Rand) []byte { return kv.Put([]byte{byte('a' + r.IntN(8))}, make([]byte, size)) },
			Query:   func(*rand.Rand) []byte { return kv.Scan(nil, nil, 5) },
		}
		report, err := CheckClusters(func() statemachine.StateMachine { return kv.New() }, o, Clusters{From: 3, Runs: 2})
		require.NoError(t, err)
		require.NoError(t, report.Err(), "%d bytes", size)
		require.Greater(t, report.Changes, min(100, inputBytesMax/(1+size)))
	}
}

// recorder is a T that records errors and log lines.
type recorder struct{ errors, logs []string }

func (r *recorder) Helper() {}
func (r *recorder) Errorf(format string, args ...any) {
	r.errors = append(r.errors, fmt.Sprintf(format, args...))
}

func (r *recorder) Logf(format string, args ...any) {
	r.logs = append(r.logs, fmt.Sprintf(format, args...))
}

func TestCheckRunsTheMachineAloneAndThenInClusters(t *testing.T) {
	slowtest.Mark(t)
	var r recorder
	Check(&r, func() statemachine.StateMachine { return kv.New() }, smtest.Options{Examples: [][]byte{
		kv.Put([]byte("a"), []byte("1")), kv.Append([]byte("b"), []byte("2")), kv.Delete([]byte("a")), kv.PutExpiring([]byte("c"), nil, 1e9),
	}, QueryExamples: [][]byte{kv.Get([]byte("a")), kv.HashOf()}}, Clusters{Runs: 3})
	require.Empty(t, r.errors)
	require.Contains(t, r.logs[len(r.logs)-1], "sim: 3 clusters, ")

	r = recorder{}
	Check(&r, func() statemachine.StateMachine { return newCounters("random") }, counterOptions(), Clusters{Runs: 3})
	require.Len(t, r.errors, 1)
	require.Contains(t, r.errors[0], "sim: the same commands give the same results and state: first difference")
	require.Contains(t, strings.Join(r.logs, "\n"), "clusters, because the machine already fails without a cluster")
}

func TestSeedOfAFindingReproducesIt(t *testing.T) {
	first := runClusters(t, "summed", "hidden state", counterOptions(), Clusters{ShrinkRuns: -1}).Findings[0]
	var from uint64
	_, err := fmt.Sscanf(first.Repeat, "sim.Clusters{From: %d, Runs: 1}", &from)
	require.NoError(t, err)
	again := runClusters(t, "summed", "hidden state", counterOptions(), Clusters{From: from, Runs: 1, ShrinkRuns: -1}).Findings[0]
	require.Equal(t, first, again)
}

func TestAMachineReportCanBeWrittenAsJSON(t *testing.T) {
	raw, err := json.Marshal(runClusters(t, "summed", "random", counterOptions(), Clusters{Runs: 2, ShrinkRuns: -1}))
	require.NoError(t, err)
	var back MachineReport
	require.NoError(t, json.Unmarshal(raw, &back))
	require.Len(t, back.Findings, 1)
	require.Len(t, back.Findings[0].Hashes, 2)
}

func TestInvalidClusterSettingsAreRejected(t *testing.T) {
	_, err := CheckMachine(func() statemachine.StateMachine { return kv.New() }, smtest.Options{}, Clusters{Runs: -1})
	require.ErrorContains(t, err, "Clusters.Runs is -1")
	_, err = CheckClusters(func() statemachine.StateMachine { return kv.New() }, smtest.Options{Timeout: -1}, Clusters{})
	require.ErrorContains(t, err, "Timeout")
	report, err := CheckClusters(func() statemachine.StateMachine { return nil }, smtest.Options{}, Clusters{})
	require.NoError(t, err)
	require.ErrorContains(t, report.Err(), "the state machine factory returned")
}

// failingQueryMachine returns an error for every query.
type failingQueryMachine struct{ *counters }

func (failingQueryMachine) Query([]byte) ([]byte, error) { return nil, errors.New("never") }

func TestAlwaysFailingQueriesAreReportedOnce(t *testing.T) {
	slowtest.Mark(t)
	factory := func() statemachine.StateMachine { return failingQueryMachine{newCounters("")} }
	for _, check := range []func(func() statemachine.StateMachine, smtest.Options, Clusters) (*MachineReport, error){CheckMachine, CheckClusters} {
		o := counterOptions()
		o.SnapshotsUnchecked = true
		report, err := check(factory, o, Clusters{Runs: 2})
		require.NoError(t, err)
		reported := 0
		for _, what := range report.Unchecked {
			if strings.HasPrefix(what, `results of queries: all queries failed, the last one with "never"`) {
				reported++
			}
		}
		require.Equal(t, 1, reported, "%v", report)
	}
}
