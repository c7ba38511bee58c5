package engine

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/apply"
	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// userRules are the version and the schema that were last set on a user's state machine.
type userRules struct {
	version uint64
	schema  statemachine.Schema
}

// statePoint is a point of execution at which all instances of the state machine must have equal states. The change count
// is not enough: programs may encode and hash a state differently, and activating a version or schema modifies the state
// without counting as a change.
type statePoint struct {
	count   uint64
	program int
	rules   machineRules
	level   uint64
}

func (g *userMachine) pointAt(count uint64) statePoint {
	return statePoint{count, g.program.number, machineRules{g.rules.version, hashSchema(g.rules.schema.Items)}, g.rules.schema.Level}
}

// describeProgram returns a program with the level, versions, schema and admission check that m declares.
func describeProgram(number int, m statemachine.StateMachine) program {
	p := program{number: number, schema: machinetest.Schema(m), level: apply.ProgramOf(m).LevelMax}
	if lowest, highest, declared := machinetest.Versions(m); declared {
		p.lowest, p.highest = lowest, highest
	}
	p.admits = machinetest.Admitter(m) != nil
	return p
}

// upgradeEntryBytes returns a size that suffices for any upgrade entry of the programs, apart from an initial state.
func upgradeEntryBytes(programs []program) int {
	rules := wire.Rules{Level: wire.LevelMax}
	for _, p := range programs {
		rules.Schema = append(rules.Schema, p.schema...) // During an upgrade, items of both can be active.
	}
	return len(wire.AppendRules(nil, rules)) + 2*commandBytes
}

// newUserUpgrade returns a plan that starts all servers with programs[0], and then upgrades them to programs[1], if that exists.
func newUserUpgrade(p *Plan, programs []program, r *rand.Rand) upgradePlan {
	u := upgradePlan{programs: programs, initial: []int{0}, complete: len(programs) - 1}
	at := p.Trouble / 8
	for _, k := range r.Perm(p.Servers * u.complete) {
		at += randomDuration(r, p.Trouble/time.Duration(p.Servers+1))
		u.steps = append(u.steps, upgradeStep{at: at, server: k, program: 1, downFor: randomDuration(r, 3*p.ElectionTimeoutMax)})
	}
	return u
}

// mayUpgrade reports whether the group is finalized, and has never run a version that the new program lacks.
func (g *userOracle) mayUpgrade() bool {
	u, rules := &g.world.plan.upgrade, g.world.oracle.groups[0].rules
	next := &u.programs[u.complete]
	return len(rules) > 0 && next.implements(rules[0].Version) && (next.implements(1) || rules[0].index <= 2)
}

func (g *userMachine) setVersion(active uint64) {
	g.rules.version = active
	g.oracle.callMachine(g, 0, nil, "SetVersion", func() { g.machine.(statemachine.Versioned).SetVersion(active) })
}

func (g *userMachine) setSchema(active statemachine.Schema) error {
	g.rules.schema, active.Items = active, slices.Clone(active.Items)
	return g.callUnderRules(0, "SetSchema", func() error { return g.machine.(statemachine.Typed).SetSchema(active) })
}

// tell sets the instance's schema and version, each only if its program declares one.
func (g *userMachine) tell(rules userRules) (err error) {
	if len(g.program.schema) > 0 {
		err = g.setSchema(rules.schema)
	}
	if g.program.highest > 0 {
		g.setVersion(rules.version)
	}
	return err
}

func (g *userMachine) changeSchema(count uint64, next []string) error {
	g.oracle.world.traceUser("server %d activates a schema of %d items", g.server, len(next))
	return g.callUnderRules(count, "ChangeSchema", func() error { return g.machine.(statemachine.Typed).ChangeSchema(slices.Clone(next)) })
}

func (g *userMachine) migrate(count, to uint64, e statemachine.Entry) error {
	g.oracle.world.traceUser("server %d migrates to version %d at index %d", g.server, to, e.Index)
	return g.callUnderRules(count, fmt.Sprintf("Migrate to version %d", to), func() error { return g.machine.(statemachine.Versioned).Migrate(to, e) })
}

// callUnderRules runs call, which calls SetSchema, ChangeSchema or Migrate. An error fails the run, because it would stop
// a real replica.
func (g *userMachine) callUnderRules(count uint64, what string, call func() error) error {
	var err error
	if !g.oracle.callMachine(g, count, nil, what, func() { err = call() }) {
		return errUserMachine
	}
	if err != nil {
		g.oracle.fail(checkUserActivation, g, count, nil, nil, "%s returned an error on server %d, which would stop it: %v", what, g.server, err)
	}
	return err
}

// admit runs the user's admission check on the command of call k. The simulator's own commands (probes) must enter the
// log. If the check rejects one, admit returns nil and marks it to bypass the user's state machine.
func (g *userMachine) admit(count uint64, k *op, command []byte) (refusal error) {
	lent := bytes.Clone(command)
	g.oracle.callMachine(g, count, nil, "Admit of "+formatBytes(command), func() { refusal = machinetest.Admitter(g.machine)(lent) })
	poisonBytes(lent)
	if k.client == nil {
		k.skipsUser, refusal = refusal != nil, nil
	}
	return refusal
}

// skips reports whether e must bypass the user's state machine: e is one of the simulator's own commands, and the user's
// admission check rejected it.
func (g *userMachine) skips(e statemachine.Entry) bool {
	return g.oracle.world.oracle.ops[decodeCommand(e.Command).number-1].skipsUser
}
