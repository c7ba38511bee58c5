package apply

// A panic in a call that the program has not asked for, such as the snapshot of the empty state, does not stop the
// replica: the program worked before servers made that call. But the panic may have left a lock of the state machine
// locked. The next command that returns proves that it has not.

// survivedPanic is a panic that did not stop the replica, and the number of commands executed before it.
type survivedPanic struct {
	err      error
	commands uint64
}

// NoteSurvivedPanic records a panic of the machine that did not stop the replica. It is safe for concurrent use.
func (a *Applier) NoteSurvivedPanic(err error) { a.survived.Store(&survivedPanic{err, a.Commands()}) }

// SurvivedPanic returns the latest such panic, or nil if a command has returned since. It is safe for concurrent use.
func (a *Applier) SurvivedPanic() error {
	if p := a.survived.Load(); p != nil && p.commands == a.Commands() {
		return p.err
	}
	return nil
}
