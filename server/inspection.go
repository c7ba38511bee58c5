package server

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server/internal/compare"
)

// inspection acts on what a statemachine.Inspector reports. It also makes such a machine start from snapshots, because
// a new release may execute old entries differently (decision 108).
type inspection struct {
	basePart
	isLayer  bool
	isLossy  bool     // the machine reports that a snapshot cannot keep its state
	problems []string // the machine's problems that the status lists
	dropped  []string // the active fields that the program drops

	rulesChange raft.Index // the latest change of the rules for which a snapshot was requested
	refused     raft.Index // the latest snapshot that a member could not fetch
	// hasFirstSchema is true once the program is known to have exactly the schema of the logged initial state.
	hasFirstSchema bool
}

func (p *inspection) load(*raft.State) error {
	p.isLayer = p.r.applier.Program().IsLayer()
	return nil
}

func (p *inspection) turn(time.Duration) {
	if !p.isLayer {
		return
	}
	r := p.r
	found := r.applier.Inspection()
	p.dropped, p.isLossy = found.Dropped, len(found.Problems) > 0
	if all := slices.Concat(found.Problems, found.CallProblems); !slices.Equal(p.problems, all) {
		p.listProblems(all)
	}
	if at := r.applier.LastRulesChange(); at > p.rulesChange && at <= r.applied {
		p.rulesChange = at
		r.snapshots.suggest(at)
	}
}

// listProblems replaces the machine's problems in the status. They name no group, so that the status and the log show a
// problem of all shards once.
func (p *inspection) listProblems(problems []string) {
	r := p.r
	name := func(text string) string { return fmt.Sprintf("state machine %d: %s", r.group.ID, text) }
	for _, text := range problems {
		problem := errors.New(text)
		if !r.shared.problems.hasMessage(text) {
			r.emitEvent(Event{Kind: EventProblem, Err: problem})
		}
		r.setProblem(name(text), problem)
	}
	for _, text := range p.problems {
		if !slices.Contains(problems, text) {
			r.setProblem(name(text), nil)
		}
	}
	p.problems = problems
}

// refresh inspects a layer again, and then calls finish. For any other machine, it calls finish at once.
func (p *inspection) refresh(finish func()) {
	if !p.isLayer {
		finish()
		return
	}
	applier := p.r.applier
	p.r.addJob(&funcJob{
		what: "inspect the state", lane: queueApply,
		run: func() error { applier.Inspect(); return nil },
		then: func(now time.Duration, j *funcJob) {
			p.r.fail(j.failure)
			p.turn(now)
			finish()
		},
	})
}

// trustsSnapshots reports whether a snapshot is as good as the log. With a problem, it may lose what the log keeps.
func (p *inspection) trustsSnapshots() bool {
	return !p.isLossy && len(p.r.quarantine.differences) == 0
}

// noteMessage records a snapshot that a member could not fetch.
func (p *inspection) noteMessage(m *raft.Message) {
	if m.WantSnapshot && m.Type == raft.MessageAppendResponse {
		p.refused = max(p.refused, m.PrevIndex)
	}
}

// sendsSnapshotFirst reports whether a member with an empty log should get the snapshot instead of the log.
func (p *inspection) sendsSnapshotFirst() bool {
	r, newest := p.r, p.r.snapshots.newestIndex
	if !p.isLayer || r.retention.compacted > 0 || !r.snapshots.hasFile() || !p.trustsSnapshots() || r.CheckServable(newest) != nil {
		return false
	}
	if r.wayBack.isLost() {
		return false
	}
	if p.refused == newest && !r.snapshots.running && r.snapshots.deadline() > r.now {
		return false // The snapshot is damaged, and no new one is coming.
	}
	rules := r.applier.Rules()
	if rules.Initial != wire.InitialLogged {
		return rules.Finalized()
	}
	p.hasFirstSchema = p.hasFirstSchema || slices.Equal(rules.Schema, r.applier.Program().Schema)
	return !p.hasFirstSchema
}

// attributesAdvice ends the text of a difference in statemachine.Inspection.AttributeHash.
const attributesAdvice = "an attribute that is not a field of the state has different values; if it is a cache or belongs " +
	"to one server, name it in local=[...]; otherwise change it only in deterministic commands"

// compareAttributes lists a problem while another replica has the same state, but different attributes.
func (p *inspection) compareAttributes(own *wire.CheckReport, reports []wire.CheckReport) {
	var others []raft.ServerID
	for i := range reports {
		other := &reports[i]
		canCompare := own.Build == other.Build || own.Declared && other.Declared
		if canCompare && compare.SameState(own, other) && attributesDiffer(own.AttributeHash, other.AttributeHash) {
			others = append(others, other.Replica.Server)
		}
	}
	var problem error
	if slices.Sort(others); len(others) > 0 {
		problem = fmt.Errorf("this server differs from %s: %s", compare.ServersText(others), attributesAdvice)
	}
	p.r.checks.reportProblem("attributes", problem)
}

func attributesDiffer(a, b uint64) bool { return a != 0 && b != 0 && a != b }
