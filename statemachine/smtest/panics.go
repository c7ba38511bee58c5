package smtest

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// catchPanic runs call, and converts a panic into an error that names the call and the broken rule. If what is empty,
// the error contains only the text of the panic.
func catchPanic(what string, call func()) (err error) {
	defer func() {
		if p := recover(); p != nil {
			text := parts.PanicText(p)
			if what == "" {
				err = &panicError{text}
				return
			}
			err = withRule(ruleBrokenByPanic(what), &panicError{fmt.Sprintf("%s panicked, which would stop every replica: %s", what, text)})
		}
	}()
	call()
	return nil
}

// ruleBrokenByPanic returns the rule that a panic in the named call breaks.
func ruleBrokenByPanic(what string) string {
	for _, call := range []string{"Apply", "Expire"} {
		if strings.HasPrefix(what, call) {
			return ruleExecutesAll
		}
	}
	return parts.PromiseReturns
}

// panicError is the error for a recovered panic.
type panicError struct{ text string }

func (p *panicError) Error() string { return p.text }

func isPanic(err error) bool {
	var p *panicError
	return errors.As(err, &p)
}
