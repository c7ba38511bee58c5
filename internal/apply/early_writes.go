package apply

import (
	"slices"
	"sync/atomic"

	"github.com/oarlock/oarlock/raft"
)

// EarlyWrites bounds the entries in which a layer has refused a write to a table that is not active yet
// (design/tables.md#early-writes). It is zero if the current state does not depend on such an entry, or if all tables have
// become active since.
//
// A layer only counts those writes, so the bounds are as exact as the batches.
type EarlyWrites struct {
	First, Last raft.Index
	FirstTimer  raft.Index // like First, for the writes of timers
}

// Exist reports whether there was an early write.
func (w EarlyWrites) Exist() bool { return w.First != 0 }

// earlyWriteWatch turns the layer's count of early writes into EarlyWrites.
type earlyWriteWatch struct {
	found       atomic.Pointer[EarlyWrites]
	count       uint64     // the layer's count after the entry index
	timerCount  uint64     // rises with count if a timer has made the write
	expireCount uint64     // the early writes during calls of Expire, which the layer may have counted for timers too
	index       raft.Index // the last entry that found covers
}

// EarlyWrites returns the early writes of all finished calls to Execute. It is safe for concurrent use.
func (a *Applier) EarlyWrites() EarlyWrites {
	if found := a.early.found.Load(); found != nil {
		return *found
	}
	return EarlyWrites{}
}

// InactiveTables returns the schema items of the program's tables that are not active. It is safe for concurrent use.
func (a *Applier) InactiveTables() []string {
	if found := a.inspection.Load(); found != nil {
		return found.InactiveTables
	}
	return nil
}

// findEarlyWrites asks the layer about the entries since its last call. It costs nothing unless a table is inactive.
func (a *Applier) findEarlyWrites() {
	if len(a.InactiveTables()) == 0 {
		return
	}
	first, countBefore, timersBefore := a.early.index+1, a.early.count, a.early.timerCount
	if a.checks.lastExecution >= first {
		a.Inspect()
	}
	a.watchEarlyWritesFromHere()
	if a.early.count == countBefore {
		return
	}
	found := a.EarlyWrites()
	if !found.Exist() {
		found.First = first
	}
	if found.FirstTimer == 0 && a.early.timerCount != timersBefore {
		found.FirstTimer = first
	}
	found.Last = a.checks.lastExecution
	a.early.found.Store(&found)
	a.gaps.EarlyWrites = true
}

// expire fires the machine's timers at a clock entry. Any early write in that call is a timer's, even if the layer does not
// know that, as in a Python class that an application has given timers.
func (a *Applier) expire(i raft.Index) {
	if len(a.InactiveTables()) == 0 {
		a.callExpire(i)
		return
	}
	a.Inspect()
	before := a.Inspection().EarlyWrites
	a.callExpire(i)
	a.Inspect()
	a.early.expireCount += a.Inspection().EarlyWrites - before
}

// watchEarlyWritesFromHere must follow the inspection of a replaced state. The layer may have counted the writes of a
// backup's entries, which are not part of this log.
func (a *Applier) watchEarlyWritesFromHere() {
	found := a.Inspection()
	a.early.count, a.early.timerCount, a.early.index = found.EarlyWrites, found.EarlyTimerWrites+a.early.expireCount, a.index
}

func (a *Applier) forgetEarlyWrites() { a.early.found.Store(nil) }

// ActivatesTable reports whether a sorted schema has a table of the program that is not active now. It is safe for
// concurrent use.
func (a *Applier) ActivatesTable(schema []string) bool {
	return slices.ContainsFunc(a.InactiveTables(), func(item string) bool {
		_, has := slices.BinarySearch(schema, item)
		return has
	})
}

func (a *Applier) activatesAllTables(schema []string) bool {
	return firstMissing(a.InactiveTables(), schema) == ""
}
