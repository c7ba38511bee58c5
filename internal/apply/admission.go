package apply

import (
	"fmt"
	"slices"
	"strings"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// BatchAdmitter is the form of statemachine.Admitter for front ends in which each call is expensive.
type BatchAdmitter interface {
	// AdmitsCommands reports whether AdmitBatch must be called. It must always return the same value.
	AdmitsCommands() bool
	// AdmitBatch sets refusals[i] to the reason why commands[i] must not enter the log, or leaves it nil.
	AdmitBatch(commands [][]byte, refusals []error)
}

// PeerWatcher is a layer whose admission depends on the programs of the other members.
type PeerWatcher interface {
	// SetPeerSchemas precedes each batch of calls of Admit. It passes the schemas that members have reported, except those that
	// equal the program's. The outer slice is valid only during the call.
	SetPeerSchemas(schemas [][]string)
}

// SetPeerSchemas forwards to a state machine that is a PeerWatcher.
func (a *Applier) SetPeerSchemas(schemas [][]string) {
	if watcher, ok := a.machine.(PeerWatcher); ok {
		watcher.SetPeerSchemas(schemas)
	}
}

// admitterOf returns the admission check of a state machine, or nil if it has none.
func admitterOf(m statemachine.StateMachine) BatchAdmitter {
	if b, ok := m.(BatchAdmitter); ok {
		if !b.AdmitsCommands() {
			return nil
		}
		return b
	}
	if one, ok := m.(statemachine.Admitter); ok {
		return singleAdmitter{one}
	}
	return nil
}

// singleAdmitter adapts an Admitter to BatchAdmitter.
type singleAdmitter struct{ machine statemachine.Admitter }

// AdmitsCommands implements BatchAdmitter.
func (singleAdmitter) AdmitsCommands() bool { return true }

// AdmitBatch implements BatchAdmitter.
func (s singleAdmitter) AdmitBatch(commands [][]byte, refusals []error) {
	for i, command := range commands {
		refusals[i] = s.admit(command)
	}
}

// admit calls Admit, and turns any panic but a *statemachine.Broken into a refusal. That is safe because Admit changes
// no state. If the panic stopped this replica, a retry of the command would stop the next leader too.
func (s singleAdmitter) admit(command []byte) (refusal error) {
	defer func() {
		switch value := recover().(type) {
		case nil:
		case *statemachine.Broken:
			panic(value)
		default:
			refusal = panics.NewError(value)
		}
	}()
	return s.machine.Admit(command)
}

// Admits reports whether the state machine checks commands before they enter the log. It is safe for concurrent use.
func (a *Applier) Admits() bool { return a.admitter != nil }

// Admit checks commands that are not in the log yet, and sets refusals[i] if commands[i] is rejected. After an error
// the replica must stop.
func (a *Applier) Admit(commands []wire.Command, refusals []error) (err error) {
	defer panics.Recover(func() string { return "admit commands" }, &err)
	if a.restoreErr != nil {
		return a.restoreErr
	}
	a.admitted = a.admitted[:0]
	for _, c := range commands {
		a.admitted = append(a.admitted, c.Command)
	}
	underLevel(a.level(), func() { a.admitter.AdmitBatch(a.admitted, refusals) })
	clear(a.admitted)
	for i, why := range refusals {
		switch {
		case why == nil:
		case a.hasResult(commands[i]):
			refusals[i] = nil // Admit the retry of an executed command, so that it gets the cached result.
		default:
			// Do not wrap the reason: if it matched ErrUnknown or ErrBusy, the caller would misread the command's outcome.
			refusals[i] = fmt.Errorf("%w: %s", wire.ErrRejected, why.Error())
			if a.namesInactiveCommand(why.Error()) {
				refusals[i] = InactiveCommandError{refusals[i]}
			}
		}
	}
	return nil
}

// InactiveCommandError is the rejection of a command that the program has, but whose name is not active yet.
type InactiveCommandError struct{ error }

// Unwrap returns the rejection, which matches wire.ErrRejected.
func (e InactiveCommandError) Unwrap() error { return e.error }

// namesInactiveCommand allows for a machine that wraps a layer, and puts its own words before the layer's.
func (a *Applier) namesInactiveCommand(reason string) bool {
	return slices.ContainsFunc(a.Inspection().InactiveCommands, func(text string) bool { return strings.HasSuffix(reason, text) })
}

// hasResult reports whether a command has been executed, and its session still has the result.
func (a *Applier) hasResult(c wire.Command) bool {
	s, ok := a.sessions.byID[c.Session]
	if ok {
		_, ok = s.findResult(c.Sequence)
	}
	return ok
}
