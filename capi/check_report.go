//go:build cgo

package main

import (
	"errors"
	"fmt"
	"time"

	"github.com/oarlock/oarlock/sim"
	"github.com/oarlock/oarlock/statemachine/smtest"
)

// checkReport is the JSON report of a check. A C struct would have to grow with each kind of finding.
type checkReport struct {
	Findings  []checkFinding `json:"findings"`
	Unchecked []string       `json:"unchecked"` // the rules that could not be checked, and how to enable them
	Checks    int            `json:"checks"`    // the number of rules that were checked
	Commands  int            `json:"commands"`  // the number of commands in one run
	Final     string         `json:"final"`     // the state hash after the last command, as in smtest.Report
	// The remaining fields are totals over all simulated clusters.
	Clusters  int           `json:"clusters"`
	Changes   int           `json:"changes"`
	Queries   int           `json:"queries"`
	Snapshots int           `json:"snapshots"`
	Restores  int           `json:"restores"`
	Faults    int           `json:"faults"`
	Virtual   time.Duration `json:"virtual_nanos"`
}

// checkFinding is a finding with the seed that reproduces it. Seed is the simulated cluster's seed if Clustered is set,
// and otherwise the command generator's seed.
type checkFinding struct {
	smtest.Finding
	Seed      uint64 `json:"seed"`
	Clustered bool   `json:"clustered"`
	Whole     string `json:"whole"` // the whole finding as text, without the trace
}

func (r *checkReport) addFinding(f smtest.Finding, seed uint64, clustered bool) {
	f.Check, f.Text, f.Story = translateToC(f.Check), translateToC(f.Text), translateToC(f.Story)
	f.Repeat = fmt.Sprintf("seed=%d", seed)
	if clustered {
		f.Repeat = fmt.Sprintf("clusters_from=%d, clusters=1", seed)
	}
	r.Findings = append(r.Findings, checkFinding{f, seed, clustered, f.String()})
}

func (r *checkReport) addUnchecked(what string) {
	what = translateToC(what)
	for _, known := range r.Unchecked {
		if known == what {
			return
		}
	}
	r.Unchecked = append(r.Unchecked, what)
}

// addStandalone adds the results of the check that calls the state machine directly.
func (r *checkReport) addStandalone(from *smtest.Report, seed uint64) {
	r.Checks, r.Commands, r.Final = from.Checks, from.Commands, from.Final
	for i := range from.Findings {
		r.addFinding(from.Findings[i], seed, false)
	}
	for _, what := range from.Unchecked {
		r.addUnchecked(what)
	}
}

// addCluster adds the results of one simulated cluster.
func (r *checkReport) addCluster(from *sim.MachineReport, seed uint64) {
	for i := range from.Findings {
		r.addFinding(from.Findings[i], seed, true)
	}
	for _, what := range from.Unchecked {
		r.addUnchecked(what)
	}
	r.Clusters += from.Runs
	r.Changes += from.Changes
	r.Queries += from.Queries
	r.Snapshots += from.Snapshots
	r.Restores += from.Restores
	r.Faults += from.Faults
	r.Virtual += from.Virtual
}

// err returns nil if the state machine passed, and otherwise an error that lists the findings.
func (r *checkReport) err() error {
	if len(r.Findings) == 0 {
		return nil
	}
	all := make([]error, len(r.Findings))
	for i := range r.Findings {
		all[i] = errors.New(r.Findings[i].Whole)
	}
	return fmt.Errorf("%w: %w", errCheckFailed, errors.Join(all...))
}
