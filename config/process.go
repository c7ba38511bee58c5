package config

import (
	"os"
	"runtime/debug"
)

// garbagePercent is how much garbage, in percent of what is live, a member's process collects before it is cleared
// away. Go's own choice is 100; at half of that a storm takes a third less memory, and the collector's work, which is
// small because commands are few large pieces without pointers, doubles.
const garbagePercent = 50

// OwnProcess tunes the garbage collector for a process that mainly runs a server, like `oarlock node`. It reduces
// memory use at the cost of CPU time. It affects the whole process. It does nothing if GOGC or GOMEMLIMIT is set in the
// environment.
func OwnProcess() {
	if os.Getenv("GOGC") == "" && os.Getenv("GOMEMLIMIT") == "" {
		debug.SetGCPercent(garbagePercent)
	}
}
