package engine

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/statemachine"
)

// program is one release of the simulated application.
type program struct {
	number          int    // its position in upgradePlan.programs
	lowest, highest uint64 // range of supported versions; zero if it declares none
	schema          []string
	admits          bool
	level           uint64 // the highest level of rules; 0 stands for wire.LevelMax
	keepsLevel      bool   // it stands for a release whose levels do not rise by themselves
	layer           bool   // the machine is a statemachine.Inspector
}

func (p *program) implements(version uint64) bool {
	return max(p.lowest, 1) <= version && version <= max(p.highest, 1)
}

func (p *program) levelMax() uint64 { return cmp.Or(p.level, wire.LevelMax) }

// machineRules is a version and a schema: either those last set on a machine, or those that its state conforms to.
type machineRules struct {
	version uint64 // 0 if the program declares no versions
	schema  uint64 // a hash of the items; 0 if there are none
}

func hashSchema(items []string) (h uint64) {
	for _, item := range items {
		h = mixHash(h, uint64(len(item)))
		for i := range len(item) {
			h = mixHash(h, uint64(item[i]))
		}
	}
	return h
}

// view returns a group's rules as the program receives them: the version and the schema, each only if the program
// declares one.
func (p *program) view(r wire.Rules) (v machineRules) {
	if p.highest > 0 {
		v.version = r.Version
	}
	if len(p.schema) > 0 {
		v.schema = hashSchema(r.Schema)
	}
	return v
}

// viewVersion returns a state's version as this program sees it; another program may have written the state. A program
// that declares no versions sees version 1 as 0.
func (p *program) viewVersion(version uint64) uint64 {
	if version > 1 {
		return version
	}
	return min(p.highest, 1)
}

// Versions implements statemachine.Versioned.
func (m *machine) Versions() (lowest, highest uint64) { return m.program.lowest, m.program.highest }

// SetVersion implements statemachine.Versioned.
func (m *machine) SetVersion(active uint64) {
	m.told.version = active
	if !m.program.implements(active) {
		m.failRules("is told version %d, which its program lacks", active)
	}
	if m.user != nil {
		m.user.setVersion(active)
	}
}

// Migrate implements statemachine.Versioned.
func (m *machine) Migrate(to uint64, e statemachine.Entry) error {
	if active := m.oracle.rulesAfter(raft.Index(e.Index)).Version; to != m.rules.version+1 || to > active {
		m.failRules("migrates a state of version %d to version %d at entry %d, where the active version is %d", m.rules.version, to, e.Index, active)
	}
	m.rules.version = to
	if m.count > 0 {
		m.oracle.world.countSituation(sawMigration)
	}
	if m.user != nil {
		return m.user.migrate(m.count, to, e)
	}
	return nil
}

// LevelMax implements apply.Binding.
func (m *machine) LevelMax() uint64 { return m.program.levelMax() }

// Inspects implements apply.Binding.
func (m *machine) Inspects() bool { return m.program.layer }

// Inspect implements statemachine.Inspector.
func (m *machine) Inspect() statemachine.Inspection { return statemachine.Inspection{} }

// Schema implements statemachine.Typed.
func (m *machine) Schema() []string { return m.program.schema }

// SetSchema implements statemachine.Typed.
func (m *machine) SetSchema(active statemachine.Schema) error {
	m.told.schema, m.toldLevel = hashSchema(active.Items), active.Level
	if active.Legacy != (active.Level == 0) || active.Level > m.program.levelMax() {
		m.failRules("is told level %d (legacy: %t), and its program has level %d", active.Level, active.Legacy, m.program.levelMax())
	}
	if m.user != nil {
		return m.user.setSchema(active)
	}
	return nil
}

// ChangeSchema implements statemachine.Typed.
func (m *machine) ChangeSchema(next []string) error {
	m.rules.schema = hashSchema(next)
	if m.user != nil {
		return m.user.changeSchema(m.count, next)
	}
	return nil
}

func (m *machine) failRules(format string, args ...any) {
	m.oracle.world.fail(checkRules, "server %d group %d %s", m.server, m.oracle.group, fmt.Sprintf(format, args...))
}

// checkTold checks that the version and schema from SetVersion and SetSchema match those of the machine's state.
func (m *machine) checkTold(what string) {
	if m.told != m.rules {
		m.failRules("%s with a state of the rules %+v, but was told %+v", what, m.rules, m.told)
	}
}

// checkRulesAt checks that the machine has the version and schema that the committed log prescribes at index.
func (m *machine) checkRulesAt(index uint64) {
	m.checkTold("executes an entry")
	want := m.oracle.rulesAfter(raft.Index(index))
	if m.rules != m.program.view(want) || len(m.program.schema) > 0 && m.toldLevel != want.Level || want.Initial == wire.InitialDue {
		m.failRules("executes entry %d under the rules %+v at level %d, but the log has %+v", index, m.rules, m.toldLevel, want)
	}
}

// checkLevelOf checks that an entry tells the machine the level that the committed log prescribes.
func (m *machine) checkLevelOf(e statemachine.Entry) {
	if want := max(m.oracle.rulesAfter(raft.Index(e.Index)).Level, 1); e.Level != want {
		m.failRules("gets entry %d with level %d, but the log has level %d", e.Index, e.Level, want)
	}
}

// admission is the result of the leader's admission check for one command.
type admission struct {
	program  *program
	rules    machineRules
	rejected bool
}

var errNotAdmitted = errors.New("sim: the program rejects this command")

// AdmitsCommands implements apply.BatchAdmitter. It reports whether the running program has an admission check.
func (m *machine) AdmitsCommands() bool { return m.program.admits }

// AdmitBatch implements apply.BatchAdmitter. Which commands it rejects depends on the release. It accepts probes (the
// simulator's own commands), because the checks of the recovery phase need their log entries.
func (m *machine) AdmitBatch(commands [][]byte, refusals []error) {
	w := m.oracle.world
	m.checkNotOnTrial("admits a command")
	for i, body := range commands {
		k := w.oracle.ops[decodeCommand(body).number-1]
		if m.user != nil {
			refusals[i] = m.user.admit(m.count, k, body[commandBytes:])
		} else if k.client != nil && int(k.number)%16 <= m.program.number/2 {
			refusals[i] = errNotAdmitted
		}
		if refusals[i] != nil {
			w.countSituation(sawRejected)
		}
		m.admitted[k.number] = admission{m.program, m.told, refusals[i] != nil}
	}
}

// Application implements statemachine.Identified.
func (m *machine) Application() (name, version string) { return m.oracle.world.plan.application, "" }

// supports reports whether a server running p allows its group to change from the version and schema in was to those in next.
func (p *program) supports(was, next wire.Rules) bool {
	has := func(item string) bool { return slices.Contains(p.schema, item) }
	lacksAdded := slices.ContainsFunc(next.Schema, func(item string) bool { return !has(item) && !slices.Contains(was.Schema, item) })
	hasRemoved := slices.ContainsFunc(was.Schema, func(item string) bool { return has(item) && !slices.Contains(next.Schema, item) })
	return p.levelMax() >= next.Level && p.implements(next.Version) && !lacksAdded && !hasRemoved
}
