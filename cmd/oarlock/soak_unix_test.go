//go:build unix

package main

import "syscall"

// canSuspend is true on systems that can suspend and resume a process with signals.
const canPause = true

var stopSignal, goOnSignal = syscall.SIGSTOP, syscall.SIGCONT
