// Package panics turns panics of the application and of plug-ins into errors, so that they never end the process.
package panics

import (
	"errors"
	"fmt"
	"reflect"
	"runtime"
	"strings"

	"github.com/oarlock/oarlock/statemachine"
)

// errPanic matches every recovered panic.
var errPanic = errors.New("panic")

// panicError is a recovered panic. Its message is a single line, because every waiting caller receives it, including
// remote clients. The stack is only for logs. The error does not wrap the panic value: an application that panics with
// ErrClosed has not closed the server.
type panicError struct {
	value  any
	frames []runtime.Frame // the stack of the panic, innermost first, without the Go runtime's frames
}

// framesMax is the maximum number of stack frames that are kept.
const framesMax = 64

// NewError converts the result of recover into an error. Call it from the deferred function, while the stack of the
// panic still exists.
func NewError(value any) error {
	calls := make([]uintptr, framesMax)
	frames := runtime.CallersFrames(calls[:runtime.Callers(1, calls)])
	e := &panicError{value: value}
	for thrown, more := false, true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		thrown = thrown && f.Function != repeatName
		if thrown && !strings.HasPrefix(f.Function, "runtime.") {
			e.frames = append(e.frames, f)
		}
		thrown = thrown || f.Function == "runtime.gopanic"
	}
	return e
}

// Repeat continues a recovered panic. Call it from the deferred function. NewError then finds the original place.
func Repeat(value any) { panic(value) }

var repeatName = runtime.FuncForPC(reflect.ValueOf(Repeat).Pointer()).Name()

// Error returns the panic value and the location of the panic.
func (e *panicError) Error() string {
	text := strings.ReplaceAll(fmt.Sprintf("%v: %v", errPanic, e.value), "\n", "; ")
	if len(e.frames) > 0 {
		text += ", in " + formatFrame(e.place())
	}
	return text
}

// module is the import path of oarlock's root package.
var module = strings.TrimSuffix(reflect.TypeFor[panicError]().PkgPath(), "/internal/panics")

// place returns the innermost frame. If the application has called a table wrongly, it returns that call instead.
func (e *panicError) place() runtime.Frame {
	for _, f := range e.frames {
		isModel := strings.HasPrefix(f.Function, module+".") || strings.HasPrefix(f.Function, module+"/internal/typed.")
		switch {
		case isModel:
		case strings.HasPrefix(f.Function, module+"/internal/"):
			return e.frames[0]
		default:
			return f
		}
	}
	return e.frames[0]
}

// Place returns the function and the line of a recovered panic, or "" if err has none.
func Place(err error) string {
	if e, ok := errors.AsType[*panicError](err); ok && len(e.frames) > 0 {
		return formatFrame(e.place())
	}
	return ""
}

// Happened reports whether err comes from a recovered panic.
func Happened(err error) bool { return errors.Is(err, errPanic) }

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

// Recover recovers a panic and stores it in *err, prefixed with the result of what(). It must be deferred directly. A
// *statemachine.Broken carries its own reason, so no stack trace is added to it.
func Recover(what func() string, err *error) {
	switch r := recover().(type) {
	case nil:
	case *statemachine.Broken:
		*err = fmt.Errorf("%s: %w", what(), r)
	default:
		*err = fmt.Errorf("%s: %w", what(), NewError(r))
	}
}
