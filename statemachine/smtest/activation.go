package smtest

import (
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// groupRules are the active version and schema of a group.
type groupRules struct {
	version uint64
	schema  statemachine.Schema
}

// firstActivation is the entry with which a new group activates its first version and schema. Scripts start after it.
var firstActivation = statemachine.Entry{Index: 2, Term: 1}

// declaredRules asks the state machine for its versions and schema. It returns the rules that apply to an empty state
// (empty), and the rules that a group activates if all members run this program (own).
func (m *subject) declaredRules() (empty, own groupRules, err error) {
	m.suite.recordCall("Versions or Schema")
	err = catchPanic("Versions or Schema", func() {
		empty.version, own.version, m.versioned = machinetest.Versions(m.machine)
		empty.schema.Legacy, own.schema.Items = true, machinetest.Schema(m.machine)
		m.typed, own.schema.Level = own.schema.Items != nil, apply.ProgramOf(m.machine).LevelMax
	})
	if err == nil && (empty.version == 0 || empty.version > own.version) {
		err = withRule(ruleActivation, fmt.Errorf("Versions returned %d and %d, but the lowest version must be at least 1, and not above the highest", empty.version, own.version))
	}
	return empty, own, err
}

// followsRules reports whether the state machine has declared versions or a schema.
func (m *subject) followsRules() bool { return m.versioned || m.typed }

// joinGroup executes the first entry of a new group on an empty state machine. That entry activates the rules in first
// or, if first is nil, the machine's own highest version and schema.
func (m *subject) joinGroup(first *groupRules) error {
	empty, own, err := m.declaredRules()
	if first != nil {
		own = *first
	}
	m.rules = own
	if err != nil || !m.followsRules() {
		return err
	}
	if err := m.tell(empty); err != nil {
		return err
	}
	return m.activate(own, firstActivation)
}

// tell passes the active schema and version to the state machine's SetSchema and SetVersion, if it uses them.
func (m *subject) tell(rules groupRules) error {
	m.rules = rules
	if t, ok := m.machine.(statemachine.Typed); ok && m.typed {
		schema := rules.schema
		schema.Items = slices.Clone(schema.Items)
		if err := m.callUnderRules("SetSchema", func() error { return t.SetSchema(schema) }); err != nil {
			return err
		}
	}
	if v, ok := m.machine.(statemachine.Versioned); ok && m.versioned {
		return m.callUnderRules("SetVersion", func() error { v.SetVersion(rules.version); return nil })
	}
	return nil
}

// activate moves the state machine to the version and schema in next at entry e. It makes the same calls as a server would.
func (m *subject) activate(next groupRules, e statemachine.Entry) error {
	if !m.followsRules() {
		return nil
	}
	defer apply.PinThread(m.durable)()
	if t, ok := m.machine.(statemachine.Typed); ok && m.typed && next.schema.Items != nil && !slices.Equal(next.schema.Items, m.rules.schema.Items) {
		err := m.tell(groupRules{m.rules.version, statemachine.Schema{Items: m.rules.schema.Items, Level: next.schema.Level}})
		if err == nil {
			err = m.callUnderRules("ChangeSchema", func() error { return t.ChangeSchema(slices.Clone(next.schema.Items)) })
		}
		if err != nil {
			return err
		}
	}
	err := m.tell(groupRules{m.rules.version, next.schema})
	e.Level = m.level()
	for v, ok := m.machine.(statemachine.Versioned); ok && err == nil && m.rules.version < next.version; {
		to := m.rules.version + 1
		migrate := func() (err error) {
			apply.AtLevel(e.Level, func() { err = v.Migrate(to, e) })
			return err
		}
		if err = m.callUnderRules(fmt.Sprintf("Migrate to version %d", to), migrate); err == nil {
			err = m.tell(groupRules{to, next.schema})
		}
	}
	m.now = e.Time
	if err != nil || m.durable == nil {
		return err
	}
	return m.callUnderRules("ApplyDurable after an activation", func() error { return m.applyDurable(nil, nil, e.Index, nil) })
}

// callUnderRules runs call and converts a panic into an error. It reports an error from call as a violation of
// ruleActivation, because that error would stop a real replica.
func (m *subject) callUnderRules(what string, call func() error) error {
	m.suite.recordCall(what)
	var failed error
	if err := catchPanic(what, func() { failed = call() }); err != nil || failed == nil {
		return err
	}
	return withRule(ruleActivation, fmt.Errorf("%s returned an error, which would stop the replica: %w", what, failed))
}

// resume sets the active version and schema on a reopened state machine, given the index that Load returned. It returns
// the index of the last script entry in the storage, or 0 if there is no such entry.
func (m *subject) resume(index uint64) (uint64, error) {
	if _, _, err := m.declaredRules(); err != nil {
		return 0, err
	}
	switch active := m.rules; {
	case !m.followsRules():
		return index, nil
	case index == 0:
		return 0, m.joinGroup(&active)
	case index == firstActivation.Index:
		return 0, m.tell(active)
	default:
		return index, m.tell(active)
	}
}

// problems returns the problems that a server would list for the state machine after a state check and a snapshot.
func (m *subject) problems() (problems []string, err error) {
	if program := apply.ProgramOf(m.machine); !program.IsLayer() {
		return nil, nil
	}
	if _, err := m.snapshot(); err != nil && !isSnapshotRefused(err) {
		return nil, err
	}
	m.suite.recordCall("Inspect")
	err = catchPanic("Inspect", func() {
		found := m.machine.(statemachine.Inspector).Inspect()
		problems = slices.Concat(found.Problems, found.CallProblems)
	})
	return problems, err
}

// admits reports whether a leader with this state machine would append the command.
func (m *subject) admits(st step) (bool, error) {
	admit := machinetest.Admitter(m.machine)
	if admit == nil {
		return true, nil
	}
	what, lent := "Admit of "+st.String(), slices.Clone(st.entry.Command)
	m.suite.recordCall(what)
	var refusal error
	err := catchPanic(what, func() { refusal = admit(lent) })
	if err == nil && !slices.Equal(lent, st.entry.Command) {
		err = withRule(ruleByteOwnership, fmt.Errorf("%s changed the bytes of the command", what))
	}
	m.poisonBytes(lent)
	return refusal == nil, st.wrapError(err)
}

// execute executes a command, and the clock entry after it if a timer is due.
func (m *subject) execute(st step) ([]byte, error) {
	result, err := m.apply(st)
	if err == nil {
		_, err = m.expireIfDue(st)
	}
	return result, st.wrapError(err)
}

// checkAdmission checks that calling Admit before each command changes no result or state. That is required because only
// the leader calls Admit.
func (s *suite) checkAdmission() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	if machinetest.Admitter(m.machine) == nil {
		return nil
	}
	for i, st := range s.script {
		if _, err := m.admits(st); err != nil {
			return err
		}
		if _, err := m.play(s.script[i:i+1], &s.reference); err != nil {
			return fmt.Errorf("commands behave differently after Admit: %w", err)
		}
	}
	got, err := m.finalState()
	if err != nil {
		return err
	}
	return s.reference.final.compare(got, "calls of Admit changed the final state")
}
