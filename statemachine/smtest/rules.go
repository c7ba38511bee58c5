package smtest

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/internal/machinetest"
)

// Names of the rules whose violation more than one check can detect. Errors carry the rule's name, so that a finding
// names the right rule whichever check produced it.
const (
	ruleDeterministic = "the same commands give the same results and state"
	ruleExecutesAll   = "every command is executed"
	ruleByteOwnership = "bytes are borrowed and given away as documented"
	ruleExpireClears  = "Expire clears every timer that is due"
	ruleResultBound   = "no result is longer than ResultBytesMax"
	ruleAtomicStorage = "storage keeps index, records and state together"
	ruleActivation    = machinetest.PromiseActivation
)

// ruleError attaches the name of a broken rule to an error, without changing the error's text.
type ruleError struct {
	name string
	err  error
}

func (p *ruleError) Error() string { return p.err.Error() }
func (p *ruleError) Unwrap() error { return p.err }

// withRule attaches a rule to err. If err already has a rule, that rule is kept.
func withRule(name string, err error) error {
	var inner *ruleError
	if err == nil || errors.As(err, &inner) {
		return err
	}
	return &ruleError{name, err}
}

func hasRule(err error) bool {
	var p *ruleError
	return errors.As(err, &p)
}

// brokenRule returns the rule attached to err, or else the check's own rule.
func (c check) brokenRule(err error) string {
	if p, ok := errors.AsType[*ruleError](err); ok {
		return p.name
	}
	return c.name
}

// errSnapshotRefused means that Snapshot returned an error. A state machine is expected to do that once it has become
// unusable.
var errSnapshotRefused = errors.New("Snapshot returned an error")

func snapshotRefusedError(err error) error {
	return withRule(machinetest.PromiseSnapshot, fmt.Errorf("%w on every attempt: %w", errSnapshotRefused, err))
}

// refusedSnapshotsMax is the number of snapshots in a row that may be refused before the suite stops retrying each one.
// By then the state machine evidently takes no snapshots, and its calls may be slow.
const refusedSnapshotsMax = 5

// isSnapshotRefused reports whether the state machine refused a snapshot. That is allowed during a run, as long as the
// snapshot at the end of the run succeeds.
func isSnapshotRefused(err error) bool { return errors.Is(err, errSnapshotRefused) }

// catchPanic runs call, and converts a panic into an error that names the call and the broken rule. If what is empty,
// the error contains only the text of the panic.
func catchPanic(what string, call func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			text := machinetest.PanicText(p)
			if what == "" {
				err = &panicError{text}
				return
			}
			err = withRule(ruleBrokenByPanic(what), &panicError{fmt.Sprintf("%s panicked, which would %s: %s", what, machinetest.PanicEffect(what, "stop every replica"), text)})
		}
	}()
	call()
	return nil
}

// ruleBrokenByPanic returns the rule that a panic in the named call breaks.
func ruleBrokenByPanic(what string) string {
	for _, call := range []string{"Apply", "Expire"} {
		if strings.HasPrefix(what, call) {
			return ruleExecutesAll
		}
	}
	return machinetest.PromiseReturns
}

// panicError is the error for a recovered panic.
type panicError struct{ text string }

func (p *panicError) Error() string { return p.text }

func isPanic(err error) bool {
	var p *panicError
	return errors.As(err, &p)
}
