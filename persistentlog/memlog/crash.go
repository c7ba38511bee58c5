package memlog

import (
	"fmt"
	"math/rand/v2"

	"github.com/oarlock/oarlock/raft"
)

// HoldSyncs makes Save and Compact return without making their changes durable. The changes become durable at the next
// Sync; until then, a simulated crash can lose them. Destroy and Close call Sync implicitly.
func (l *Log) HoldSyncs() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.startHoldingSyncs()
}

// Sync makes all changes so far durable. After a failed write it does nothing.
func (l *Log) Sync() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.failure == nil {
		l.syncAll()
	}
}

// CrashCopy returns a new log with the data that would survive a power failure now: all durable data, plus a prefix of
// the unsynced updates whose length is chosen by seed. The original log is unchanged. To simulate a crash, stop using
// the original and continue with the copy.
func (l *Log) CrashCopy(seed uint64) *Log {
	l.mu.RLock()
	defer l.mu.RUnlock()
	kept := l.current
	if l.synced != nil {
		kept = l.synced
	}
	c := New(l.identity)
	for id, g := range kept {
		c.current[id] = g.clone()
	}
	survive := rand.New(rand.NewPCG(seed, 0)).IntN(len(l.unsynced) + 1)
	for _, change := range l.unsynced[:survive] {
		change.applyTo(c.current)
	}
	return c
}

// Reopen simulates a process restart: it returns a new log with the durable data of l. Close l first.
func (l *Log) Reopen() (*Log, error) {
	l.mu.RLock()
	closed := l.closed
	l.mu.RUnlock()
	if !closed {
		return nil, fmt.Errorf("memlog: cannot reopen: the log is still open: close it first, or take a CrashCopy")
	}
	return l.CrashCopy(0), nil
}

func (l *Log) startHoldingSyncs() {
	if l.synced != nil {
		return
	}
	l.synced = make(map[raft.GroupID]*groupState, len(l.current))
	for id, g := range l.current {
		l.synced[id] = g.clone()
	}
}

func (l *Log) syncAll() {
	for _, c := range l.unsynced {
		c.applyTo(l.synced)
	}
	l.unsynced = nil
}

// Call selects a method for Fail.
type Call uint8

const (
	// CallSave selects Save. As on a real disk, the first updates of a failed Save may survive a crash.
	CallSave Call = 1
	// CallBlocks selects Blocks. The failure stops the log only if the error matches ErrDamaged.
	CallBlocks Call = 2
	// CallCompact selects Compact.
	CallCompact Call = 3
	// CallDestroy selects Destroy. A failed Destroy leaves the group's data intact.
	CallDestroy Call = 4
)

type scheduledFault struct {
	callsLeft int // the calls left until the failure; 1 means the next call
	err       error
}

// Fail makes the nth call to a method from now fail with err, once. Pass n = 1 for the next call, or n = 0 to cancel an
// earlier Fail. After a failed write, all further writes return an error that matches both ErrFenced and err.
func (l *Log) Fail(call Call, n int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n <= 0 {
		delete(l.faults, call)
		return
	}
	if l.faults == nil {
		l.faults = make(map[Call]*scheduledFault)
	}
	l.faults[call] = &scheduledFault{callsLeft: n, err: err}
}

func (l *Log) takeFault(call Call) error {
	f, ok := l.faults[call]
	if !ok {
		return nil
	}
	f.callsLeft--
	if f.callsLeft > 0 {
		return nil
	}
	delete(l.faults, call)
	return f.err
}
