package machinetest

import (
	"errors"
	"fmt"
	"runtime"
	"strings"

	"github.com/oarlock/oarlock/statemachine"
)

// PanicText formats a recovered panic value with its source location.
func PanicText(p any) string {
	var broken *statemachine.Broken
	if err, ok := p.(error); ok && errors.As(err, &broken) {
		return broken.Error()
	}
	if at := panicLocation(); at != "" {
		return fmt.Sprintf("%v, at %s", p, at)
	}
	return fmt.Sprint(p)
}

// PanicEffect describes, for an error message, what a panic in the named call would do on a server. It returns "fail the
// call" for Query and Admit, and the text in stop for all other calls.
func PanicEffect(call, stop string) string {
	if strings.HasPrefix(call, "Query") || strings.HasPrefix(call, "Admit") {
		return "fail the call"
	}
	return stop
}

// The prefixes of function names in this module, and in the two packages that call state machines.
const (
	modulePrefix = "github.com/oarlock/oarlock/"
	smtestPrefix = modulePrefix + "statemachine/smtest."
	enginePrefix = modulePrefix + "sim/internal/engine."
)

// panicLocation returns the file and line of the current panic. It prefers the innermost frame outside the runtime, the
// standard library and this module. If there is none, it uses the innermost frame outside the runtime.
func panicLocation() string {
	callers := make([]uintptr, 200)
	frames := runtime.CallersFrames(callers[:runtime.Callers(1, callers)])
	place, standard, begun := "", "", false
	for {
		f, more := frames.Next()
		switch {
		case f.Function == "runtime.gopanic":
			begun, place = true, ""
			standard, _ = strings.CutSuffix(f.File, "runtime/panic.go")
		case !begun || strings.HasPrefix(f.Function, "runtime."):
		case strings.HasPrefix(f.Function, smtestPrefix) || strings.HasPrefix(f.Function, enginePrefix):
			if place != "" {
				return place
			}
			place = formatFrame(f) // The panic is in smtest or the simulator itself, such as in a machine of their tests.
		case standard != "" && strings.HasPrefix(f.File, standard):
			if place == "" {
				place = formatFrame(f)
			}
		case !strings.HasPrefix(f.Function, modulePrefix):
			return formatFrame(f)
		case place == "" || standard != "" && strings.HasPrefix(place, standard):
			place = formatFrame(f)
		}
		if !more {
			return place
		}
	}
}

func formatFrame(f runtime.Frame) string { return fmt.Sprintf("%s:%d", f.File, f.Line) }
