package apply

// A server makes some calls to the state machine on its own initiative, such as the snapshot of the empty state. A panic
// in such a call does not stop the replica, so that programs that predate the call keep working. But the panic may have
// left a lock of the state machine held. That is ruled out once a later command returns.

// survivedPanic is a panic that did not stop the replica, and the number of commands executed before it.
type survivedPanic struct {
	err      error
	commands uint64
}

// NoteSurvivedPanic records a panic of the machine that did not stop the replica. It is safe for concurrent use.
func (a *Applier) NoteSurvivedPanic(err error) { a.survived.Store(&survivedPanic{err, a.Commands()}) }

// SurvivedPanic returns the latest panic passed to NoteSurvivedPanic, or nil if a command has returned since. It is safe
// for concurrent use.
func (a *Applier) SurvivedPanic() error {
	if p := a.survived.Load(); p != nil && p.commands == a.Commands() {
		return p.err
	}
	return nil
}
