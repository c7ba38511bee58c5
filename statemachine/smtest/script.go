package smtest

import (
	"bytes"
	"fmt"
	"math/rand/v2"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// step is one command of the script.
type step struct {
	number   int
	entry    statemachine.Entry
	damage   string // the kind of damage; empty for an undamaged command
	original []byte // the command before it was damaged
}

func (s step) String() string {
	text := fmt.Sprintf("command %d (index %d, time %d, %s", s.number, s.entry.Index, s.entry.Time, machinetest.Shown(s.entry.Command))
	if s.damage != "" {
		text += ", " + s.damage
	}
	return text + ")"
}

// clockIndex returns the index for a clock entry after this step. The script always leaves that index free.
func (s step) clockIndex() uint64 { return s.entry.Index + 1 }

// newScript generates the commands of a run. As in a real log, indexes have gaps, terms increase, and cluster time
// sometimes stands still and sometimes jumps.
func newScript(o Options) []step {
	r := rand.New(rand.NewPCG(o.Seed, 0))
	steps := make([]step, o.Commands)
	entry := statemachine.Entry{Index: 1, Term: 1}
	for i := range steps {
		entry.Index += 2 + uint64(r.IntN(4)/3)
		switch r.IntN(8) {
		case 0:
			entry.Time += r.Int64N(3_600_000_000_000)
		case 1, 2, 3:
			entry.Time += r.Int64N(1_000)
		case 4:
			entry.Term += uint64(r.IntN(2))
		}
		entry.Command = bytes.Clone(o.command(r))
		steps[i] = step{number: i, entry: entry}
		if r.IntN(10) == 0 {
			steps[i].original = entry.Command
			steps[i].entry.Command, steps[i].damage = machinetest.Damage(r, entry.Command)
		}
	}
	return steps
}

// Generators returns the command and query generators configured by o.
func (o Options) Generators() (command, query func(r *rand.Rand) []byte) { return o.command, o.query }

func (o Options) command(r *rand.Rand) []byte {
	switch {
	case o.Command != nil:
		return machinetest.Generate("Command", o.Command, r)
	case len(o.Examples) > 0:
		return mixExamples(r, o.Examples)
	}
	return machinetest.RandomBytes(r, 33)
}

func (o Options) query(r *rand.Rand) []byte {
	switch {
	case o.Query != nil:
		return machinetest.Generate("Query", o.Query, r)
	case len(o.QueryExamples) > 0:
		return mixExamples(r, o.QueryExamples)
	}
	return o.command(r)
}

// mixExamples returns one of the examples. One time in three, it joins the start of one example to the end of another
// instead.
func mixExamples(r *rand.Rand, examples [][]byte) []byte {
	one := examples[r.IntN(len(examples))]
	if r.IntN(3) > 0 {
		return one
	}
	other := examples[r.IntN(len(examples))]
	cut := r.IntN(len(one) + 1)
	return append(bytes.Clone(one[:cut]), other[min(cut, len(other)):]...)
}

// queriesMax is the number of queries that a suite generates.
const queriesMax = 200

// newQueries generates n queries, and damages some of them. It also returns those that it has not damaged.
func newQueries(o Options, n int) (queries, intact [][]byte) {
	r := rand.New(rand.NewPCG(o.Seed, 1))
	queries = make([][]byte, n)
	for i := range queries {
		queries[i] = bytes.Clone(o.query(r))
		if r.IntN(8) == 0 {
			queries[i], _ = machinetest.Damage(r, queries[i])
		} else {
			intact = append(intact, queries[i])
		}
	}
	return queries, intact
}
