package sim

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/sim/internal/engine"
	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// Clusters sets how many simulated clusters run a state machine. The zero value suits most tests.
type Clusters struct {
	// From is the seed of the first cluster (0 means 1), and each further cluster has the next seed. A seed determines
	// everything in a cluster: the number of servers, the commands, the crashes and faults, and their times.
	From uint64
	// Runs is the number of clusters. 0 means 20, which takes a few seconds.
	Runs int
	// ShrinkRuns is the maximum number of extra runs spent on reducing a failure to a smaller example. 0 means 150, and
	// a negative value disables shrinking.
	ShrinkRuns int
}

// Validate returns an error for the first invalid setting.
func (c Clusters) Validate() error {
	if c.Runs < 0 {
		return fmt.Errorf("sim: Clusters.Runs is %d, but must not be negative", c.Runs)
	}
	return nil
}

func (c Clusters) withDefaults() Clusters {
	if c.From == 0 {
		c.From = 1
	}
	if c.Runs == 0 {
		c.Runs = 20
	}
	if c.ShrinkRuns == 0 {
		c.ShrinkRuns = 150
	}
	return c
}

// MachineReport is the result of the checks of a state machine. It can be written as JSON.
type MachineReport struct {
	// Alone is the report of package smtest, which tests the state machine without a cluster. It is nil if that suite
	// did not run.
	Alone *smtest.Report `json:"alone,omitempty"`
	// Findings lists all rule violations, starting with those in Alone. It is empty if the state machine passed. If
	// Finding.Check begins with LibraryRule, the bug is in oarlock and not in the state machine.
	Findings []smtest.Finding `json:"findings,omitempty"`
	// Unchecked lists what could not be checked and how to enable those checks.
	Unchecked []string `json:"unchecked,omitempty"`

	// The following fields are totals over all clusters. Changes counts executed commands and calls to Expire. Each
	// change is counted once per cluster, although every server executes it.
	Runs      int           `json:"runs"`
	Changes   int           `json:"changes"`
	Queries   int           `json:"queries"`
	Snapshots int           `json:"snapshots"`
	Restores  int           `json:"restores"`
	Faults    int           `json:"faults"`
	Virtual   time.Duration `json:"virtual_nanos"`
}

// Line returns a one-line summary of the totals.
func (r *MachineReport) Line() string {
	return fmt.Sprintf("%d clusters, %d changes, %d queries, %d snapshots, %d restores, %d faults in %.0f virtual seconds: %d findings",
		r.Runs, r.Changes, r.Queries, r.Snapshots, r.Restores, r.Faults, r.Virtual.Seconds(), len(r.Findings))
}

// Err returns nil if the machine has passed, and otherwise an error with all findings in its text.
func (r *MachineReport) Err() error {
	return (&smtest.Report{Findings: r.Findings}).Err()
}

// LibraryRule is the prefix of Finding.Check when oarlock itself violated a rule. Such a finding is a bug in oarlock,
// not in your state machine. Please report it to the authors of oarlock.
const LibraryRule = "a rule of oarlock's own: "

// T receives the results of Check. *testing.T implements it.
type T = smtest.T

// Check tests a state machine. It first runs the checks of package smtest. If they pass, it runs the machine in
// simulated clusters, whose servers crash, restart and restore snapshots while clients retry their commands. Each
// broken rule is one error of t, with the failing command, both hashes, a short script that reproduces it, and the
// seed. factory and options are the same as for smtest.Run.
//
//	func TestMachine(t *testing.T) {
//		sim.Check(t, func() statemachine.StateMachine { return mine.New() }, smtest.Options{
//			Examples: [][]byte{[]byte("put a 1"), []byte("delete a")},
//		}, sim.Clusters{})
//	}
func Check(t T, factory func() statemachine.StateMachine, options smtest.Options, clusters Clusters) {
	t.Helper()
	report, err := CheckMachine(factory, options, clusters)
	if err != nil {
		t.Errorf("%v", err)
		return
	}
	for i := range report.Findings {
		f := &report.Findings[i]
		t.Errorf("sim: %s", f)
		if f.Story != "" {
			t.Logf("sim: trace of the failed run:\n%s", lastLines(f.Story, loggedTraceLines))
		}
	}
	for _, what := range report.Unchecked {
		t.Logf("sim: not checked: %s", what)
	}
	t.Logf("sim: %s", report.Line())
}

// CheckMachine is like Check, but returns a report. Rule violations are listed in the report; an error is returned only
// for invalid settings. Unless options.Inline is set, the state machines run on goroutines other than the caller's. The
// simulated clusters call only one state machine at a time.
func CheckMachine(factory func() statemachine.StateMachine, options smtest.Options, clusters Clusters) (*MachineReport, error) {
	if err := clusters.Validate(); err != nil {
		return nil, err
	}
	alone, err := smtest.Check(factory, options)
	if err != nil {
		return nil, err
	}
	if len(alone.Findings) > 0 {
		unchecked := append([]string{"clusters, because the machine already fails without a cluster"}, alone.Unchecked...)
		return &MachineReport{Alone: alone, Findings: alone.Findings, Unchecked: unchecked}, nil
	}
	report, err := CheckClusters(factory, options, clusters)
	if err != nil {
		return nil, err
	}
	report.Alone = alone
	for _, what := range alone.Unchecked {
		report.addUnchecked(what)
	}
	return report, nil
}

// CheckClusters is like CheckMachine, but skips the smtest checks. It stops at the first finding. It uses the options
// that generate commands and queries, as well as Previous, SnapshotsVary, Inline and Timeout. Here, Timeout limits the
// real time that one cluster may take.
func CheckClusters(factory func() statemachine.StateMachine, options smtest.Options, clusters Clusters) (*MachineReport, error) {
	if err := errors.Join(options.Validate(), clusters.Validate()); err != nil {
		return nil, err
	}
	if factory == nil {
		return nil, errors.New("sim: factory is nil: pass a function that returns a new machine")
	}
	clusters = clusters.withDefaults()
	checker, report := engine.NewChecker(factory, options, clusters.ShrinkRuns), new(MachineReport)
	probe := checker.Probe()
	if probe.Finding != nil {
		report.Findings = append(report.Findings, *probe.Finding)
	}
	if probe.Unchecked != "" {
		report.addUnchecked(probe.Unchecked)
	}
	if !probe.Runnable {
		return report, nil
	}
	var failedQueries int
	var lastQueryError error
	for k := uint64(0); k < uint64(clusters.Runs) && len(report.Findings) == 0; k++ {
		seed := clusters.From + k
		cluster, err := checker.RunSeed(seed)
		if err != nil {
			return nil, err
		}
		report.addCluster(seed, cluster)
		failedQueries += cluster.FailedQueries
		if cluster.LastQueryError != nil {
			lastQueryError = cluster.LastQueryError
		}
	}
	if report.Queries > 0 && failedQueries >= report.Queries {
		report.addUnchecked(machinetest.Unanswered(lastQueryError))
	}
	return report, nil
}

// addCluster adds the totals and the finding of the cluster that seed has generated.
func (r *MachineReport) addCluster(seed uint64, c *engine.ClusterResult) {
	if c.Finished {
		r.Runs++
	}
	r.Changes += c.Changes
	r.Queries += c.Queries
	r.Snapshots += c.Snapshots
	r.Restores += c.Restores
	r.Faults += c.Faults
	r.Virtual += c.Virtual
	if c.Finding == nil {
		return
	}
	f := *c.Finding
	f.Repeat = fmt.Sprintf("sim.Clusters{From: %d, Runs: 1}", seed)
	if c.IsLibraryBug {
		f.Check = LibraryRule + f.Check
	}
	r.Findings = append(r.Findings, f)
}

// addUnchecked adds an item to Unchecked, unless an item with the same text before the colon is already listed.
func (r *MachineReport) addUnchecked(what string) {
	name, _, _ := strings.Cut(what, ":")
	for _, known := range r.Unchecked {
		if before, _, _ := strings.Cut(known, ":"); before == name {
			return
		}
	}
	r.Unchecked = append(r.Unchecked, what)
}

// loggedTraceLines is the number of lines from the end of a trace that Check logs.
const loggedTraceLines = 60

// lastLines returns the last n lines of a text.
func lastLines(text string, n int) string {
	lines := strings.Split(strings.TrimRight(text, "\n"), "\n")
	if len(lines) > n {
		lines = append([]string{"  … the beginning is in Finding.Story"}, lines[len(lines)-n:]...)
	}
	return strings.Join(lines, "\n")
}
