package apply

import (
	"reflect"
	"runtime"
	"strings"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/wire"
)

// A state machine that contains a model may build its own Entry for it, without the Level. Only the call stack then tells
// that entry from one of a unit test, and an old entry from a new one (design/levels.md#entries-without-a-level).

// AtLevel runs call, which passes entries of the given level to a state machine, so that CallingLevel finds that level.
func AtLevel(level uint64, call func()) {
	if level >= wire.LevelReload {
		atLevel3(call)
	} else {
		belowLevel3(call)
	}
}

func atLevel3(call func())    { call() }
func belowLevel3(call func()) { call() }

var (
	atLevel3Name    = runtime.FuncForPC(reflect.ValueOf(atLevel3).Pointer()).Name()
	belowLevel3Name = runtime.FuncForPC(reflect.ValueOf(belowLevel3).Pointer()).Name()
	packagePrefix   = atLevel3Name[:strings.LastIndexByte(atLevel3Name, '.')+1]
)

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

// ExecutesBelowLevel3 reports whether this goroutine executes entries of a level below 3. Unlike CallingLevel, it tells them
// from a query. It takes microseconds.
func ExecutesBelowLevel3() bool {
	for name := range callingFunctions {
		if name == atLevel3Name || name == belowLevel3Name {
			return name == belowLevel3Name
		}
	}
	return false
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
