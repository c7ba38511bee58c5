package raft

import "fmt"

// ReasonError adds a detailed reason to one of this package's errors. errors.Is matches both Err and Reason.
type ReasonError struct {
	Err    error // Err is an error of this package, such as ErrChangeUnsafe.
	Reason error // Reason gives the details, without the text of Err.
}

// Error returns the messages of Err and Reason, separated by a colon.
func (e *ReasonError) Error() string { return e.Err.Error() + ": " + e.Reason.Error() }

// Unwrap returns Err and Reason.
func (e *ReasonError) Unwrap() []error { return []error{e.Err, e.Reason} }

// withReason adds a formatted reason to an error of this package.
func withReason(err error, format string, args ...any) error {
	return &ReasonError{Err: err, Reason: fmt.Errorf(format, args...)}
}
