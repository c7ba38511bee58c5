// Package threadtest tells a test whether its goroutine is locked to a thread.
package threadtest

import (
	"bytes"
	"runtime"
)

// Locked reports whether the calling goroutine is locked to its thread, which the first line of its stack trace shows.
func Locked() bool {
	trace := make([]byte, 256)
	first, _, _ := bytes.Cut(trace[:runtime.Stack(trace, false)], []byte("\n"))
	return bytes.Contains(first, []byte("locked to thread"))
}
