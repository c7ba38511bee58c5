package smtest

import (
	"bytes"
	"math/bits"
	"slices"

	"github.com/oarlock/oarlock/statemachine"
)

// Chance damages one command in ten of a script, and may miss the one that a machine panics on. So the script is followed, once,
// by prefixes of a few commands of each kind, and by these commands with single bytes changed.
const (
	damagedCommandsMax    = 400 // commands of all kinds
	damagedPerKindMax     = 3   // commands of a kind that are damaged
	prefixesPerCommandMax = 24  // of a command
	flipsPerCommandMax    = 8   // of a command
)

// undamagedCommand is the command as it was made.
func (s step) undamagedCommand() []byte {
	if s.damage != "" {
		return s.original
	}
	return s.entry.Command
}

// commandKind tells commands apart by what tells them apart in most formats: the first byte, and about how long they are.
func commandKind(command []byte) [2]int {
	if len(command) == 0 {
		return [2]int{}
	}
	return [2]int{1 + int(command[0]), bits.Len(uint(len(command)))}
}

// newDamagedSteps makes the damaged commands that follow the script, of every kind one before there is a second one of any.
func newDamagedSteps(script []step) []step {
	var rounds [damagedPerKindMax][]step
	seen := map[[2]int]int{}
	for _, st := range script {
		command := st.undamagedCommand()
		if n := seen[commandKind(command)]; n < damagedPerKindMax {
			rounds[n] = append(rounds[n], damagedVariants(command)...)
			seen[commandKind(command)] = n + 1
		}
	}
	var cuts []step
	for _, round := range rounds {
		for _, i := range evenlySpaced(len(round), damagedCommandsMax-len(cuts)) {
			cuts = append(cuts, round[i])
		}
	}
	before := script[len(script)-1]
	for i := range cuts {
		command := cuts[i].entry.Command
		cuts[i].number, cuts[i].entry = before.number+1, before.entry
		cuts[i].entry.Index, cuts[i].entry.Command = before.entry.Index+2, command
		before = cuts[i]
	}
	return cuts
}

// damagedVariants returns the prefixes of a command, all of a short one, and the command with single bytes changed.
func damagedVariants(command []byte) (damaged []step) {
	dense := min(len(command), prefixesPerCommandMax*2/3) // what formats cannot do without comes first
	for i := range dense {
		damaged = append(damaged, damagedStep(command, command[:i], "cut"))
	}
	for _, i := range evenlySpaced(len(command)-dense, prefixesPerCommandMax-dense) {
		damaged = append(damaged, damagedStep(command, command[:dense+i], "cut"))
	}
	for k, at := range evenlySpaced(len(command), flipsPerCommandMax) {
		changed := bytes.Clone(command)
		changed[at] ^= []byte{0xff, 0x80, 0x01}[k%3]
		damaged = append(damaged, damagedStep(command, changed, "with a changed byte"))
	}
	return damaged
}

func damagedStep(sound, command []byte, how string) step {
	return step{entry: statemachine.Entry{Command: command}, damage: how, original: sound}
}

// evenlySpaced returns at most limit numbers below n, evenly, the last one among them.
func evenlySpaced(n, limit int) (list []int) {
	few := min(n, limit)
	for i := range few {
		list = append(list, n*(i+1)/few-1)
	}
	return list
}

// executeDamagedCommands gives a machine the script and what follows it. If that fails, the script is lengthened to there.
func (s *suite) executeDamagedCommands() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	m.skipsPoisoning = true
	all := slices.Concat(s.script, s.damagedSteps)
	for i, st := range all {
		_, err := m.apply(st)
		if err == nil {
			_, err = m.expireIfDue(st)
		}
		if err != nil {
			s.script = all[:i+1]
			return st.wrapError(err)
		}
	}
	return nil
}
