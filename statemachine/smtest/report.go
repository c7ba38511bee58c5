package smtest

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/internal/machinetest"
	"github.com/oarlock/oarlock/statemachine"
)

// Report is the result of Check. It can be encoded as JSON.
type Report struct {
	// Checks is the number of rules checked, and Commands is the number of commands used.
	Checks   int `json:"checks"`
	Commands int `json:"commands"`
	// Final is the hexadecimal hash of the state after the last command, or empty if no hash is available. It must be
	// identical across all processes, hosts and program versions in a cluster. Compare it with a constant in a test to
	// detect dependencies on the environment.
	Final string `json:"final,omitempty"`
	// Findings lists the rule violations. It is empty if the state machine passed.
	Findings []Finding `json:"findings,omitempty"`
	// Unchecked lists what could not be checked and how to enable those checks.
	Unchecked []string `json:"unchecked,omitempty"`
}

// Err returns an error with all findings, or nil if there are none.
func (r *Report) Err() error {
	all := make([]error, len(r.Findings))
	for i := range r.Findings {
		all[i] = errors.New(r.Findings[i].String())
	}
	return errors.Join(all...)
}

// Finding describes a rule that the state machine violates.
type Finding struct {
	// Check is the name of the violated rule.
	Check string `json:"check"`
	// Text describes the violation.
	Text string `json:"text"`
	// Command is the command that triggered the problem, or nil.
	Command *Command `json:"command,omitempty"`
	// Hashes are the hashes of two states that should be equal, in hexadecimal. It is empty if the states do not
	// differ.
	Hashes []string `json:"hashes,omitempty"`
	// Script is a short sequence of commands that reproduces the problem.
	Script []Command `json:"script,omitempty"`
	// Repeat is Go source code for the options that reproduce the problem.
	Repeat string `json:"repeat,omitempty"`
	// Story is the event trace of a simulated cluster, one event per line. It is empty in findings from smtest.Check.
	Story string `json:"story,omitempty"`
}

// Command is a command that was part of a check.
type Command struct {
	Number int    `json:"number"` // zero-based position in the command sequence
	Index  uint64 `json:"index"`
	Term   uint64 `json:"term"`
	Time   int64  `json:"time"` // cluster time in nanoseconds
	Bytes  []byte `json:"-"`
	Hex    string `json:"hex"`
	// Text is the command as a quoted string, if all its bytes are printable.
	Text string `json:"text,omitempty"`
	// Damage describes how the suite deliberately corrupted the command. It is empty for an unmodified command.
	Damage string `json:"damage,omitempty"`
}

// NewCommand returns the Command for entry e. number is its position in the command sequence.
func NewCommand(number int, e statemachine.Entry) Command {
	return Command{
		Number: number, Index: e.Index, Term: e.Term, Time: e.Time, Bytes: append([]byte{}, e.Command...),
		Hex: fmt.Sprintf("%x", e.Command), Text: machinetest.Printable(e.Command),
	}
}

// String formats the command on one line.
func (c Command) String() string {
	text := fmt.Sprintf("command %d (index %d, time %d): %s", c.Number, c.Index, c.Time, machinetest.Shown(c.Bytes))
	if c.Damage != "" {
		text += ", " + c.Damage
	}
	return text
}

// The numbers of commands that Finding.String shows from the start and from the end of a script. The end matters most,
// because the runs diverge there.
const (
	shownFirstCommands = 4
	shownLastCommands  = 16
)

// String returns a short description of the finding, without the event trace in Story.
func (f *Finding) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", f.Check, f.Text)
	if len(f.Hashes) == 2 && !strings.Contains(f.Text, f.Hashes[0]) {
		fmt.Fprintf(&b, "\n  hashes %s and %s", f.Hashes[0], f.Hashes[1])
	}
	if len(f.Script) > 0 {
		fmt.Fprintf(&b, "\n  seen with %s:", formatCount(len(f.Script), "command"))
		left := len(f.Script) - shownFirstCommands - shownLastCommands
		for i, c := range f.Script {
			switch {
			case left <= 0 || i < shownFirstCommands || i >= shownFirstCommands+left:
				fmt.Fprintf(&b, "\n    %s", c)
			case i == shownFirstCommands:
				fmt.Fprintf(&b, "\n    … %s omitted: the finding's Script has all of them", formatCount(left, "more command"))
			}
		}
	}
	if f.Repeat != "" {
		fmt.Fprintf(&b, "\n  again with %s", f.Repeat)
	}
	return b.String()
}

func formatCount(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// stepError attaches the failing step to an error, and the hashes of two states if they differ. It does not change the
// error's text.
type stepError struct {
	step   step
	hashes []string
	err    error
}

func (l *stepError) Error() string { return l.err.Error() }
func (l *stepError) Unwrap() error { return l.err }

// wrapError attaches this step to err. If err already has a step, that more precise location is kept.
func (s step) wrapError(err error) error {
	var inner *stepError
	if err == nil || errors.As(err, &inner) {
		return err
	}
	return &stepError{step: s, err: err}
}

// divergenceError returns the error for two runs whose results or states differ after this step.
func (s step) divergenceError(err error, a, b state) error {
	return &stepError{step: s, err: err, hashes: differingHashes(a, b)}
}

// divergedStatesError reports two different states when no single command is known to be the cause.
type divergedStatesError struct {
	hashes []string
	err    error
}

func (a *divergedStatesError) Error() string { return a.err.Error() }
func (a *divergedStatesError) Unwrap() error { return a.err }

// buildFinding converts the error of a check into a Finding.
func (s *suite) buildFinding(c check, err error) Finding {
	f := Finding{Check: c.brokenRule(err), Text: err.Error(), Repeat: fmt.Sprintf("smtest.Options{Seed: %d}", s.options.Seed)}
	var at *stepError
	var between *divergedStatesError
	switch {
	case errors.As(err, &at):
		command := at.step.command()
		f.Command, f.Hashes = &command, at.hashes
	case errors.As(err, &between):
		f.Hashes = between.hashes
	}
	if !c.needsWholeScript && !isUnfinished(err) && f.Check != machinetest.PromiseFactory {
		for _, st := range s.script {
			f.Script = append(f.Script, st.command())
		}
	}
	return f
}

func (s step) command() Command {
	c := NewCommand(s.number, s.entry)
	c.Damage = s.damage
	return c
}
