//go:build unix

package main

import "syscall"

// canSuspend is true on systems that can suspend and resume a process with signals.
const canSuspend = true

var stopSignal, resumeSignal = syscall.SIGSTOP, syscall.SIGCONT
