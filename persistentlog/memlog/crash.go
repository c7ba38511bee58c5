package memlog

import (
	"fmt"
	"math/rand/v2"

	"github.com/oarlock/oarlock/raft"
)

// HoldSyncs makes Save and Compact return before their changes are durable, until Sync is called. A simulated crash
// loses changes that are not durable. Destroy and Close call Sync themselves.
func (l *Log) HoldSyncs() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.hold()
}

// Sync makes all changes so far durable. After a failed write it does nothing.
func (l *Log) Sync() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.fence == nil {
		l.sync()
	}
}

// CrashCopy returns a new log with the data that a power failure would leave now: everything that is durable, and some
// of the later updates, in order. seed determines how many. The original log does not change. To simulate a crash, do
// not use it any more.
func (l *Log) CrashCopy(seed uint64) *Log {
	l.mu.RLock()
	defer l.mu.RUnlock()
	kept := l.now
	if l.synced != nil {
		kept = l.synced
	}
	c := New(l.identity)
	for id, g := range kept {
		c.now[id] = g.clone()
	}
	survive := rand.New(rand.NewPCG(seed, 0)).IntN(len(l.unsynced) + 1)
	for _, change := range l.unsynced[:survive] {
		change.applyTo(c.now)
	}
	return c
}

// Reopen returns a new log with the durable data of this one, which must be closed, like a restarted process.
func (l *Log) Reopen() (*Log, error) {
	l.mu.RLock()
	closed := l.closed
	l.mu.RUnlock()
	if !closed {
		return nil, fmt.Errorf("memlog: reopen: the log is still open: close it first, or take a CrashCopy")
	}
	return l.CrashCopy(0), nil
}

func (l *Log) hold() {
	if l.synced != nil {
		return
	}
	l.synced = make(map[raft.GroupID]*group, len(l.now))
	for id, g := range l.now {
		l.synced[id] = g.clone()
	}
}

func (l *Log) sync() {
	for _, c := range l.unsynced {
		c.applyTo(l.synced)
	}
	l.unsynced = nil
}

// Call selects a method for Fail.
type Call uint8

const (
	// CallSave is Save. After a crash, the first updates of a failed Save may be there, as on a real disk.
	CallSave Call = 1
	// CallBlocks is Blocks. The log stops only if the error matches ErrDamaged.
	CallBlocks Call = 2
	// CallCompact is Compact.
	CallCompact Call = 3
	// CallDestroy is Destroy. The group keeps its data.
	CallDestroy Call = 4
)

type fault struct {
	in  int // calls until it strikes, 1 is the next one
	err error
}

// Fail makes the nth call of a method from now fail with err, once. 1 is the next call, and 0 cancels an earlier Fail.
// After a failed write, all further writes fail with an error that matches ErrFenced and err.
func (l *Log) Fail(call Call, n int, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n <= 0 {
		delete(l.faults, call)
		return
	}
	if l.faults == nil {
		l.faults = make(map[Call]*fault)
	}
	l.faults[call] = &fault{in: n, err: err}
}

func (l *Log) takeFault(call Call) error {
	f, ok := l.faults[call]
	if !ok {
		return nil
	}
	if f.in--; f.in > 0 {
		return nil
	}
	delete(l.faults, call)
	return f.err
}
