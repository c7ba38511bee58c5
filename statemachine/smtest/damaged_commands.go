package smtest

import (
	"bytes"
	"errors"
	"fmt"
	"math/bits"
	"slices"
	"time"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// Limits on the damaged commands that are appended to a script. The script itself damages one command in ten at random,
// which may miss the input that makes a state machine panic. The appended commands are systematic: prefixes of a few
// commands of each kind, and copies of those commands with one byte changed.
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

// commandKind guesses a command's type from its first byte and its approximate length. That is enough for most encodings.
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

// restoreDamaged takes a snapshot after each damaged command, restores it into a new state machine, and executes the
// command again on both. Damaged commands often contain data that a snapshot format cannot represent, such as invalid
// UTF-8. After a failure, the script is extended up to the failing command.
func (s *suite) restoreDamaged() error {
	m, err := s.newSubject()
	if err != nil {
		return err
	}
	defer m.close()
	if m.durable != nil {
		return nil // Skip this check, because a new storage for each command would be too slow.
	}
	all, until := slices.Concat(s.script, s.damagedSteps), time.Now().Add(s.options.Timeout/4)
	for i := range all {
		st := all[i]
		st.number, st.entry.Index = i, uint64(4+4*i) // Leave index gaps for a clock entry and for the repeated command.
		if _, err = m.apply(st); err == nil {
			_, err = m.expireIfDue(st)
		}
		if err == nil && st.damage != "" && time.Now().Before(until) {
			err = s.restoreAndRepeat(m, st)
		}
		if err != nil {
			s.script, s.failedAt = all[:i+1], failurePoint{part: "damaged"}
			return all[i].wrapError(fmt.Errorf("after executing %s, restoring a snapshot and executing the command again: %w", all[i], err))
		}
	}
	return nil
}

// restoreAndRepeat restores a new state machine from a snapshot of m, whose last step was st. It then executes st again
// on both, and compares them.
func (s *suite) restoreAndRepeat(m *subject, st step) error {
	stream, err := m.snapshot()
	if isSnapshotRefused(err) {
		return nil
	}
	if err != nil {
		return err
	}
	restored, err := s.newSubject()
	if err != nil {
		return err
	}
	defer restored.close()
	failed, err := restored.restore(bytes.NewReader(stream), st.clockIndex(), nil)
	if err = errors.Join(err, failed); err != nil {
		return err
	}
	st.entry.Index += 2
	restored.now = m.now
	var results [2][]byte
	var states [2]state
	for i, of := range []*subject{m, restored} {
		if results[i], err = of.apply(st); err != nil {
			return err
		}
		if states[i], err = of.captureState(); err != nil {
			return err
		}
	}
	if !bytes.Equal(results[0], results[1]) {
		return st.divergenceError(fmt.Errorf("its result is %s, but in a run without the restore it is %s", machinetest.Shown(results[1]), machinetest.Shown(results[0])), states[0], states[1])
	}
	return states[0].compare(states[1], "restoring the snapshot leads to a different state")
}
