package sim

import (
	"math/rand/v2"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// damagedCommandInterval is how many commands of a cluster there are for one that no client should have sent.
const damagedCommandInterval = 25

// maybeDamage returns the command, or now and then something damaged in its place, and remembers how.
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

// describeCommand is a command of a finding, with what was done to it.
func (p *userPlan) describeCommand(number int, e statemachine.Entry) smtest.Command {
	c := smtest.NewCommand(number, e)
	c.Damage = p.damageByCommand[string(c.Bytes)]
	return c
}
