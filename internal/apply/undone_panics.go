package apply

import (
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/raft"
)

// PanicSurvivor is a layer that undoes a command or timer whose function hits a runtime error (design/tables.md#panics).
type PanicSurvivor interface {
	// TakePanic returns the first such panic since its last call, or nil. It follows each command and each call of Expire.
	// New calls it too, which tells the layer that its panics are reported.
	TakePanic() error
}

// UndonePanics describes the entries of this process run in which a PanicSurvivor has undone a function.
type UndonePanics struct {
	Count uint64
	Last  raft.Index
	Bugs  []UndoneBug // one for each place in the code
}

// UndoneBug is the latest panic at one place in the application's code.
type UndoneBug struct {
	Place string
	Index raft.Index
	Err   error // has the stack
}

type panicWatch struct {
	survivor PanicSurvivor // may be nil
	found    atomic.Pointer[UndonePanics]
}

// UndonePanics returns the panics so far. It is safe for concurrent use.
func (a *Applier) UndonePanics() UndonePanics {
	if found := a.panics.found.Load(); found != nil {
		return *found
	}
	return UndonePanics{}
}

// findPanic must follow the execution of the last accepted entry.
func (a *Applier) findPanic() {
	if a.panics.survivor == nil {
		return
	}
	if err := a.panics.survivor.TakePanic(); err != nil {
		a.recordPanic(err)
	}
}

func (a *Applier) recordPanic(err error) {
	found := a.UndonePanics()
	found.Count, found.Last = found.Count+1, a.index
	bug := UndoneBug{panics.Place(err), a.index, err}
	found.Bugs = append(slices.DeleteFunc(slices.Clone(found.Bugs), func(b UndoneBug) bool { return b.Place == bug.Place }), bug)
	a.panics.found.Store(&found)
	a.gaps.Panics = true
}
