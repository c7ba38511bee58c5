package apply

import (
	"context"
	"reflect"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/statemachine"
)

// Some code gets no level: a table in a variable, or a model for which its wrapper has built an Entry. So the Applier marks
// the call stack in its calls of a state machine, and lists the old entries that it is executing
// (design/upgrades.md#code-without-a-level).

// AtLevel runs call, which passes entries of the given level to a state machine, so that CallingLevel finds that level.
func AtLevel(level uint64, call func()) {
	if level >= wire.LevelReload {
		atLevel3(call)
	} else {
		belowLevel3(call)
	}
}

// underLevel is AtLevel for any other call, including that of a timer. It does not mark level 3, because a wrapped model
// would then rise at another entry than under 0.11.0.
func underLevel(level uint64, call func()) {
	if level >= wire.LevelReload {
		call()
	} else {
		belowLevel3(call)
	}
}

// executing is AtLevel, and also lists entries below level 3 for ExecutesOldEntry.
func executing(level uint64, entries []statemachine.Entry, call func()) {
	if level >= wire.LevelReload {
		atLevel3(call)
	} else {
		executeOld(entries, call)
	}
}

func atLevel3(call func())    { call() }
func belowLevel3(call func()) { call() }

var (
	atLevel3Name    = runtime.FuncForPC(reflect.ValueOf(atLevel3).Pointer()).Name()
	belowLevel3Name = runtime.FuncForPC(reflect.ValueOf(belowLevel3).Pointer()).Name()
	packagePrefix   = atLevel3Name[:strings.LastIndexByte(atLevel3Name, '.')+1]
)

// An entryKey tells an entry from those of the other groups in this process. Cluster time counts nanoseconds.
type entryKey struct {
	index uint64
	time  int64
}

// oldEntries counts the replicas that are executing each entry below level 3.
var oldEntries = struct {
	sync.Mutex
	counts map[entryKey]int
}{counts: map[entryKey]int{}}

func executeOld(entries []statemachine.Entry, call func()) {
	keys := make([]entryKey, len(entries)) // The machine may change the entries.
	for i, e := range entries {
		keys[i] = entryKey{e.Index, e.Time}
	}
	countOldEntries(keys, 1)
	defer countOldEntries(keys, -1)
	belowLevel3(call)
}

func countOldEntries(keys []entryKey, change int) {
	oldEntries.Lock()
	defer oldEntries.Unlock()
	for _, key := range keys {
		oldEntries.counts[key] += change
		if oldEntries.counts[key] == 0 {
			delete(oldEntries.counts, key)
		}
	}
}

// ExecutesOldEntry reports whether any goroutine is executing an entry below level 3 with this index and cluster time.
func ExecutesOldEntry(index uint64, time int64) bool {
	oldEntries.Lock()
	defer oldEntries.Unlock()
	return oldEntries.counts[entryKey{index, time}] > 0
}

// A groupCounter counts the open Appliers, and their calls of Execute, which may outlast them.
type groupCounter struct{ atomic.Int64 }

var openGroups groupCounter

func (c *groupCounter) countUntilDone(ctx context.Context) {
	c.Add(1)
	context.AfterFunc(ctx, func() { c.Add(-1) })
}

func (c *groupCounter) defaultLevel(newest uint64) uint64 {
	if c.Load() > 0 {
		return wire.LevelUnknown
	}
	return newest
}

// DefaultLevel returns the level for code that finds none. That is wire.LevelUnknown while this process runs a group, for
// which any goroutine may work. Otherwise it is the given newest level.
func DefaultLevel(newest uint64) uint64 { return openGroups.defaultLevel(newest) }

// hasProgram is set by ProgramOf, which precedes every call of a state machine. Until then, no stack needs a walk.
var hasProgram atomic.Bool

// CallingLevel returns the level that the entries in execution on this goroutine have at least. It returns 0 if this package
// has not called its caller. It takes microseconds.
func CallingLevel() (level uint64) {
	for name := range callingFunctions {
		if name == atLevel3Name {
			return wire.LevelReload
		}
		if strings.HasPrefix(name, packagePrefix) {
			level = 1
		}
	}
	return level
}

// LevelWithoutState returns the level for a table that belongs to no model. All levels below 3 count as 2. It takes
// microseconds.
func LevelWithoutState(newest uint64) uint64 {
	for name := range callingFunctions {
		if name == belowLevel3Name {
			return wire.LevelReload - 1
		}
		if name == atLevel3Name {
			return wire.LevelReload
		}
	}
	return DefaultLevel(newest)
}

// callingFunctions yields the names on the call stack, from the caller of the function that loops over it outwards.
func callingFunctions(yield func(string) bool) {
	if !hasProgram.Load() {
		return
	}
	const ownFrames = 3 // runtime.Callers, this function and the one that loops
	callers := make([]uintptr, 64)
	count := runtime.Callers(ownFrames, callers)
	for count == len(callers) {
		callers = make([]uintptr, 4*len(callers))
		count = runtime.Callers(ownFrames, callers)
	}
	frames := runtime.CallersFrames(callers[:count])
	for more := true; more; {
		var frame runtime.Frame
		if frame, more = frames.Next(); !yield(frame.Function) {
			return
		}
	}
}
