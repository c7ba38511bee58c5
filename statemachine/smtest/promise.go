package smtest

import (
	"errors"
	"fmt"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// Promises that no check is about alone. An error that breaks one of them says so, whichever check came upon it.
const (
	ruleDeterministic = "the same commands give the same results and state"
	ruleExecutesAll   = "every command is executed"
	ruleByteOwnership = "bytes are borrowed and given away as documented"
	ruleExpireClears  = "Expire clears every timer that is due"
	ruleResultBound   = "no result is longer than ResultBytesMax"
	ruleAtomicStorage = "storage keeps index, records and state together"
)

// ruleError is an error that breaks a promise of a name. Its text is the error's.
type ruleError struct {
	name string
	err  error
}

func (p *ruleError) Error() string { return p.err.Error() }
func (p *ruleError) Unwrap() error { return p.err }

// withRule says which promise an error breaks. What is inside and says so itself stays.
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

// brokenRule is the one that an error of a check breaks.
func (c check) brokenRule(err error) string {
	var p *ruleError
	if errors.As(err, &p) {
		return p.name
	}
	return c.name
}

// errSnapshotRefused is a machine that will not take a snapshot: what is expected of one that is not to be used any more.
var errSnapshotRefused = errors.New("Snapshot returned an error")

func snapshotRefusedError(err error) error {
	return withRule(parts.PromiseSnapshot, fmt.Errorf("%w on every attempt: %w", errSnapshotRefused, err))
}

// refusedSnapshotsMax is how many snapshots in a row may be refused, each as often as it was tried, until one is tried once only: a machine
// that takes none at all is known by then, and its calls may be slow.
const refusedSnapshotsMax = 5

// isSnapshotRefused reports whether there is no snapshot because the machine refused one. It may, as long as it takes one later, and is
// held to that in the end of a run.
func isSnapshotRefused(err error) bool { return errors.Is(err, errSnapshotRefused) }
