package config

import (
	"os"
	"runtime/debug"
)

// garbagePercent is the GOGC value for a process that mainly runs a server. Compared with Go's default of 100, it
// lowers memory use under heavy load by a third. It doubles the collector's work, but that work is small, because
// commands are stored in a few large buffers without pointers.
const garbagePercent = 50

// OwnProcess tunes the garbage collector for a process that mainly runs a server, like `oarlock node`. It reduces
// memory use at the cost of CPU time. It affects the whole process. It does nothing if GOGC or GOMEMLIMIT is set in the
// environment.
func OwnProcess() {
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetGCPercent(garbagePercent)
	}
}
