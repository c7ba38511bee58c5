package smtest

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/statemachine"
	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// Report is the result of Check. It can be encoded as JSON.
type Report struct {
	// Checks is the number of checked rules, Commands the number of commands.
	Checks   int `json:"checks"`
	Commands int `json:"commands"`
	// Final is the hash of the state after the last command, in hexadecimal, or empty if there is none. It must be the
	// same in every process, on every machine and in every version of the program that runs in one cluster. Compare it
	// with a fixed value in a test, to find dependencies on the environment.
	Final string `json:"final,omitempty"`
	// Findings are the broken rules. There are none if the state machine has passed.
	Findings []Finding `json:"findings,omitempty"`
	// Unchecked says what could not be checked, and how to change that.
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

// Finding is a rule that the state machine breaks.
type Finding struct {
	// Check is the rule.
	Check string `json:"check"`
	// Text says what happened instead.
	Text string `json:"text"`
	// Command is the command that triggered the problem, or nil.
	Command *Command `json:"command,omitempty"`
	// Hashes are the hashes of two states that should be equal, in hexadecimal. It is empty if the states do not differ.
	Hashes []string `json:"hashes,omitempty"`
	// Script has the few commands that reproduce the problem, in order.
	Script []Command `json:"script,omitempty"`
	// Repeat has the options that reproduce the problem, as Go code.
	Repeat string `json:"repeat,omitempty"`
	// Story says what happened in a simulated cluster, one line for each event. It is empty for Check.
	Story string `json:"story,omitempty"`
}

// Command is a command that was part of a check.
type Command struct {
	Number int    `json:"number"` // its place in the script, from 0
	Index  uint64 `json:"index"`
	Term   uint64 `json:"term"`
	Time   int64  `json:"time"` // cluster time in nanoseconds
	Bytes  []byte `json:"-"`
	Hex    string `json:"hex"`
	// Text is the command as a quoted string, if all its bytes are printable.
	Text string `json:"text,omitempty"`
	// Damage says how the suite damaged the command, or is empty.
	Damage string `json:"damage,omitempty"`
}

// NewCommand returns a Command for an entry, with its position in the script.
func NewCommand(number int, e statemachine.Entry) Command {
	return Command{
		Number: number, Index: e.Index, Term: e.Term, Time: e.Time, Bytes: append([]byte{}, e.Command...),
		Hex: fmt.Sprintf("%x", e.Command), Text: parts.Printable(e.Command),
	}
}

// String returns the command in one line.
func (c Command) String() string {
	text := fmt.Sprintf("command %d (index %d, time %d): %s", c.Number, c.Index, c.Time, parts.Shown(c.Bytes))
	if c.Damage != "" {
		text += ", " + c.Damage
	}
	return text
}

// How many commands of a script String shows: those at its end, where runs part, and a few at its beginning.
const (
	scriptFirst = 4
	scriptLast  = 16
)

// String returns the finding as a short text, without the story.
func (f *Finding) String() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%s: %s", f.Check, f.Text)
	if len(f.Hashes) == 2 && !strings.Contains(f.Text, f.Hashes[0]) {
		fmt.Fprintf(&b, "\n  hashes %s and %s", f.Hashes[0], f.Hashes[1])
	}
	if len(f.Script) > 0 {
		fmt.Fprintf(&b, "\n  seen with %s:", count(len(f.Script), "command"))
		left := len(f.Script) - scriptFirst - scriptLast
		for i, c := range f.Script {
			switch {
			case left <= 0 || i < scriptFirst || i >= scriptFirst+left:
				fmt.Fprintf(&b, "\n    %s", c)
			case i == scriptFirst:
				fmt.Fprintf(&b, "\n    … %s between: the finding's Script has all of them", count(left, "more command"))
			}
		}
	}
	if f.Repeat != "" {
		fmt.Fprintf(&b, "\n  again with %s", f.Repeat)
	}
	return b.String()
}

func count(n int, what string) string {
	if n == 1 {
		return "1 " + what
	}
	return fmt.Sprintf("%d %ss", n, what)
}

// located is an error that happened at a command, with the two states that differ if it is about that. Its text is the
// error's.
type located struct {
	step   step
	hashes []string
	err    error
}

func (l *located) Error() string { return l.err.Error() }
func (l *located) Unwrap() error { return l.err }

// here says that an error happened at this command. What is inside and says more precisely where stays.
func (s step) here(err error) error {
	var inner *located
	if err == nil || errors.As(err, &inner) {
		return err
	}
	return &located{step: s, err: err}
}

// parted is an error about two states after this command, or about the results of it.
func (s step) parted(err error, a, b state) error {
	return &located{step: s, err: err, hashes: hashesOf(a, b)}
}

// apart is an error about two states that no single command is to blame for.
type apart struct {
	hashes []string
	err    error
}

func (a *apart) Error() string { return a.err.Error() }
func (a *apart) Unwrap() error { return a.err }

// finding describes an error of a check.
func (s *suite) finding(c check, err error) Finding {
	f := Finding{Check: c.promise(err), Text: err.Error(), Repeat: fmt.Sprintf("smtest.Options{Seed: %d}", s.options.Seed)}
	var at *located
	var between *apart
	switch {
	case errors.As(err, &at):
		command := at.step.command()
		f.Command, f.Hashes = &command, at.hashes
	case errors.As(err, &between):
		f.Hashes = between.hashes
	}
	if !c.whole && !isStuck(err) && f.Check != parts.PromiseFactory {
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
