package smtest

import (
	"bytes"
	"math/bits"
	"slices"

	"github.com/oarlock/oarlock/statemachine"
)

// One command in ten of a script is damaged at random, which may miss the input that makes a state machine panic. One
// run therefore appends systematic damage to the script: prefixes of a few commands of each kind, and those commands
// with single bytes changed.
const (
	damagedCommandsMax    = 400 // total number of appended commands
	damagedPerKindMax     = 3   // number of commands of each kind that are damaged
	prefixesPerCommandMax = 24
	flipsPerCommandMax    = 8
)

// undamagedCommand returns the command as it was generated.
func (s step) undamagedCommand() []byte {
	if s.damage != "" {
		return s.original
	}
	return s.entry.Command
}

// commandKind classifies a command by its first byte and its approximate length, which distinguish the kinds in most
// formats.
func commandKind(command []byte) [2]int {
	if len(command) == 0 {
		return [2]int{}
	}
	return [2]int{1 + int(command[0]), bits.Len(uint(len(command)))}
}

// newDamagedSteps creates the damaged commands that follow the script. It covers one command of every kind before it
// uses a second command of any kind.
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

// damagedVariants returns prefixes of a command, and copies of the command with one byte changed. For a short command,
// it returns all prefixes.
func damagedVariants(command []byte) (damaged []step) {
	// Most formats put their essential fields first, so try every short prefix.
	dense := min(len(command), prefixesPerCommandMax*2/3)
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

// evenlySpaced returns at most limit evenly spaced numbers below n, including n-1.
func evenlySpaced(n, limit int) (list []int) {
	few := min(n, limit)
	for i := range few {
		list = append(list, n*(i+1)/few-1)
	}
	return list
}

// executeDamagedCommands executes the script and then the damaged commands. After a failure, it extends the script up
// to the failing command.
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
