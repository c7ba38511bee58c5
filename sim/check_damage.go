package sim

import (
	"math/rand/v2"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// damagedCommandInterval sets how often a command is deliberately damaged: one in this many, on average.
const damagedCommandInterval = 25

// maybeDamage usually returns the command unchanged. Occasionally it returns a damaged version and records the kind of
// damage.
func (p *userPlan) maybeDamage(r *rand.Rand, command []byte) []byte {
	if r.IntN(damagedCommandInterval) > 0 {
		return command
	}
	damaged, how := parts.Damage(r, command)
	if p.damageByCommand == nil {
		p.damageByCommand = map[string]string{}
	}
	p.damageByCommand[string(damaged)] = how
	return cloneBytes(damaged)
}

// describeCommand converts an entry to a command of a finding, including the kind of damage, if any.
func (p *userPlan) describeCommand(number int, e statemachine.Entry) smtest.Command {
	c := smtest.NewCommand(number, e)
	c.Damage = p.damageByCommand[string(c.Bytes)]
	return c
}
