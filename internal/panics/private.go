package panics

import "github.com/oarlock/oarlock/statemachine"

// privateError has a message that the application has written, and that may quote its data.
type privateError struct{ error }

func (e privateError) Unwrap() error { return e.error }

// Private marks an error whose message may quote the application's keys or values. The message stays the same, but the
// monitoring port, which has no authentication, leaves it out. Private returns nil for nil.
func Private(err error) error {
	if err == nil {
		return nil
	}
	return privateError{err}
}

// PrivateTexts returns the parts of the errors' messages that come from the application: those of panics, of a
// *statemachine.Broken, and of Private.
func PrivateTexts(errs ...error) (texts []string) {
	for _, err := range errs {
		switch e := err.(type) { //nolint:errorlint // This walks the tree itself, to find every match.
		case privateError, *panicError, *statemachine.Broken:
			texts = append(texts, e.Error())
		case interface{ Unwrap() error }:
			texts = append(texts, PrivateTexts(e.Unwrap())...)
		case interface{ Unwrap() []error }:
			texts = append(texts, PrivateTexts(e.Unwrap()...)...)
		}
	}
	return texts
}
