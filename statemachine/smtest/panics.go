package smtest

import (
	"errors"
	"fmt"
	"strings"

	"github.com/oarlock/oarlock/statemachine/smtest/parts"
)

// catchPanic turns a panic of the machine into an error that names the call and the promise. Without a name it only says what it was.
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

// ruleBrokenByPanic is the one that a panic of a call breaks.
func ruleBrokenByPanic(what string) string {
	for _, call := range []string{"Apply", "Expire"} {
		if strings.HasPrefix(what, call) {
			return ruleExecutesAll
		}
	}
	return parts.PromiseReturns
}

// panicError is what a panic becomes.
type panicError struct{ text string }

func (p *panicError) Error() string { return p.text }

func isPanic(err error) bool {
	var p *panicError
	return errors.As(err, &p)
}
