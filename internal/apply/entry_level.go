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
		call()
	}
}

func atLevel3(call func()) { call() }

var (
	atLevel3Name  = runtime.FuncForPC(reflect.ValueOf(atLevel3).Pointer()).Name()
	packagePrefix = atLevel3Name[:strings.LastIndexByte(atLevel3Name, '.')+1]
)

// hasProgram is set by ProgramOf, which precedes every call of a state machine. Until then, CallingLevel saves its walk.
var hasProgram atomic.Bool

// CallingLevel returns the level that the entries in execution on this goroutine have at least. It returns 0 if this package
// has not called its caller. It takes microseconds.
func CallingLevel() (level uint64) {
	if !hasProgram.Load() {
		return 0
	}
	const ownFrames = 2 // runtime.Callers and this function
	callers := make([]uintptr, 64)
	count := runtime.Callers(ownFrames, callers)
	for count == len(callers) {
		callers = make([]uintptr, 4*len(callers))
		count = runtime.Callers(ownFrames, callers)
	}
	frames := runtime.CallersFrames(callers[:count])
	for more := true; more; {
		var frame runtime.Frame
		frame, more = frames.Next()
		if frame.Function == atLevel3Name {
			return wire.LevelReload
		}
		if strings.HasPrefix(frame.Function, packagePrefix) {
			level = 1
		}
	}
	return level
}
