// Package panics turns panics of the application and of plug-ins into errors, so that they never end the process.
package panics

import (
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/oarlock/oarlock/statemachine"
)

// errPanic marks what was thrown by the application or by a part.
var errPanic = errors.New("panic")

// panicError is a panic of the application or of a part, recovered. Its text is one line, because everybody who waits for the
// replica receives it, clients too; the stack is for logs. It does not match what was thrown: an application that panics with
// ErrClosed has not closed the server.
type panicError struct {
	value  any
	frames []runtime.Frame // the calls that led to the panic, the innermost first, without those of Go's runtime
}

// framesMax is how many calls of a stack are kept.
const framesMax = 64

// NewError takes what recover returned. It is called by the deferred function that recovers, or by one that it calls.
func NewError(value any) error {
	calls := make([]uintptr, framesMax)
	frames := runtime.CallersFrames(calls[:runtime.Callers(1, calls)])
	e := &panicError{value: value}
	for thrown, more := false, true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		if thrown && !strings.HasPrefix(f.Function, "runtime.") {
			e.frames = append(e.frames, f)
		}
		thrown = thrown || f.Function == "runtime.gopanic"
	}
	return e
}

// Error returns the panic value and the location of the panic.
func (e *panicError) Error() string {
	text := strings.ReplaceAll(fmt.Sprintf("%v: %v", errPanic, e.value), "\n", "; ")
	if len(e.frames) > 0 {
		text += ", in " + formatFrame(e.frames[0])
	}
	return text
}

// Is reports whether target is errPanic.
func (e *panicError) Is(target error) bool { return target == errPanic }

// Stack returns the panic's stack trace, one frame per line, innermost frame first.
func (e *panicError) Stack() string {
	lines := make([]string, len(e.frames))
	for i, f := range e.frames {
		lines[i] = formatFrame(f)
	}
	return strings.Join(lines, "\n")
}

func formatFrame(f runtime.Frame) string {
	return fmt.Sprintf("%s at %s:%d", f.Function, f.File, f.Line)
}

// Recover turns a panic into an error, so that what a plug-in throws never reaches the host's process. what names the
// thing that was done. A machine that gives a reason of its own by statemachine.Broken needs no stack.
func Recover(what func() string, err *error) {
	switch r := recover().(type) {
	case nil:
	case *statemachine.Broken:
		*err = fmt.Errorf("%s: %w", what(), r)
	default:
		*err = fmt.Errorf("%s: %w", what(), NewError(r))
	}
}
