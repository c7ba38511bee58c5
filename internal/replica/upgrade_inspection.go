package replica

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/replica/compare"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// inspection acts on what a statemachine.Inspector reports. It also makes such a machine start from snapshots, because
// a new release may execute old entries differently (design/upgrades.md#replays).
type inspection struct {
	basePart
	isLayer  bool
	problems []string // the machine's problems that the status lists
	halts    []string // the same for its fills, which do not harm a snapshot
	dropped  []string // the active fields that the program drops

	callProblems, notes, advice []string // the machine's texts that the status shows as notes
	unhashed                    []string // what the state hash leaves out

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
	p.relist(&r.shared.Problems, p.problems, found.Problems)
	p.relist(&r.shared.Notes, p.callProblems, found.CallProblems)
	p.relist(&r.shared.Notes, p.notes, found.Notes)
	p.relistUnlogged(&r.shared.Notes, p.advice, found.Advice)
	p.advice = found.Advice
	var halts []string
	for _, fill := range found.Fills {
		if fill.Problem != "" {
			halts = append(halts, fill.Problem)
		}
	}
	p.relist(&r.shared.Problems, p.halts, halts)
	p.halts = halts
	p.dropped, p.problems = found.Dropped, found.Problems
	p.callProblems, p.notes = found.CallProblems, found.Notes
	if !slices.Equal(p.unhashed, found.Unhashed) {
		p.relist(&r.shared.Notes, unhashedNotes(p.unhashed), unhashedNotes(found.Unhashed))
		p.unhashed = found.Unhashed
	}
	if at := r.applier.LastRulesChange(); at > p.rulesChange && at <= r.applied {
		p.rulesChange = at
		r.snapshots.suggest(at)
	}
}

// unhashedNotesMax keeps the reports of a check small.
const unhashedNotesMax = 16

// unhashedNotes describes statemachine.Inspection.Unhashed for the operator.
func unhashedNotes(parts []string) (notes []string) {
	for i, part := range parts {
		if i == unhashedNotesMax {
			return append(notes, fmt.Sprintf("the state checks do not compare %d more parts of the state", len(parts)-i))
		}
		notes = append(notes, "the state checks do not compare "+part)
	}
	return notes
}

// relist replaces the machine's texts in a list of the status, and logs the new ones. They name no group, so that the
// status and the log show a problem of all shards once.
func (p *inspection) relist(list *ProblemSet, before, after []string) {
	if slices.Equal(before, after) {
		return
	}
	for i, text := range after {
		if !list.hasMessage(text) && !slices.Contains(after[:i], text) {
			p.r.emitEvent(Event{Kind: EventProblem, Err: panics.Private(errors.New(text))})
		}
	}
	p.relistUnlogged(list, before, after)
}

func (p *inspection) relistUnlogged(list *ProblemSet, before, after []string) {
	if slices.Equal(before, after) {
		return
	}
	group := p.r.group.ID
	name := func(text string) string { return fmt.Sprintf("state machine %d: %s", group, text) }
	for _, text := range after {
		list.SetForGroup(group, name(text), panics.Private(errors.New(text)))
	}
	for _, text := range before {
		if !slices.Contains(after, text) {
			list.Set(name(text), nil)
		}
	}
}

// refresh inspects a layer again, and then calls finish. For any other machine, it calls finish at once.
func (p *inspection) refresh(finish func()) {
	if !p.isLayer {
		finish()
		return
	}
	applier := p.r.applier
	p.r.addJob(&funcJob{
		what: "inspect the state", lane: LaneApply,
		run: func() error { applier.Inspect(); return nil },
		then: func(now time.Duration, j *funcJob) {
			p.r.fail(j.failure)
			p.turn(now)
			finish()
		},
	})
}

// trustsSnapshots reports whether a snapshot is as good as the log. With a problem or a difference, it may lose what the log keeps.
// But the seals explain a difference between builds, and the last server with the trusted one must save the only right state.
func (p *inspection) trustsSnapshots() bool {
	r := p.r
	isHidden := func(d wire.Difference) bool { return d.Kind == wire.DifferenceHidden }
	isExplained := r.answers.isPossible() && !r.quarantine.findings.DiffersWithinBuild() && !slices.ContainsFunc(r.quarantine.differences, isHidden)
	return len(p.problems) == 0 && (len(r.quarantine.differences) == 0 || isExplained)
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
	if r.quarantine.findings.ReplayFrom != 0 {
		return true // The log leads to a state that an operator has discarded.
	}
	if !p.isLayer {
		return false
	}
	if r.retention.compacted > 0 {
		return false // The log lacks the first entries, so the member gets a snapshot anyway.
	}
	hasSoundSnapshot := r.snapshots.hasFile() && p.trustsSnapshots() && r.CheckServable(newest) == nil
	if !hasSoundSnapshot {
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
	p.hasFirstSchema = p.hasFirstSchema || slices.Equal(rules.Schema, r.applier.Program().SchemaUnder(rules))
	return !p.hasFirstSchema
}

// attributesAdvice ends the text of a difference in statemachine.Inspection.AttributeHash.
const attributesAdvice = "an attribute that is not a field of the state has different values; if a new program has changed its " +
	"initial value, start the previous program; if it is a cache or belongs to one server, name it in local=[...]; " +
	"otherwise change it only in deterministic commands"

// compareAttributes lists a problem while another replica has the same state, but different attributes.
func (p *inspection) compareAttributes(own *wire.CheckReport, reports []wire.CheckReport) {
	var problem error
	if others := compare.WithOtherAttributes(own, reports); len(others) > 0 {
		problem = fmt.Errorf("this server differs from %s: %s", wire.NameServers(others), attributesAdvice)
	}
	p.r.checks.reportProblem("attributes", problem)
}
