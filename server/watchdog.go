package server

import (
	"context"
	"fmt"
	"path"
	"runtime"
	"runtime/pprof"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/oarlock/oarlock/raft"
)

const (
	// watchdogInterval is how often the watchdog checks a busy apply queue.
	watchdogInterval = time.Second
	// The time between two samples of the goroutine stacks is at least stackSampleInterval, and at least
	// stackSampleIntervalEach for each goroutine. Samples thus take a small part of one processor in a process of any size.
	stackSampleInterval     = 10 * time.Second
	stackSampleIntervalEach = time.Millisecond
	// queueLabel is the profiler label of a goroutine that runs an apply queue. Its value is the queue's address.
	queueLabel = "oarlock.queue"
	// lockedAfterPanicTimeout is how long a state machine waits for a lock after a panic before that is reported.
	lockedAfterPanicTimeout = 3 * time.Second
)

// watchdog reports a state machine that calls into oarlock and waits, which usually means that it waits for itself
// (design/server.md#applier). It also reports a state machine that waits for a lock after a panic
// (design/backups.md#empty-state). The timer runs only while the apply queue is busy. The queue's mutex guards all fields
// but labels.
type watchdog struct {
	labels context.Context // identifies the queue's goroutine in a sample

	timer *time.Timer
	armed bool

	steps    uint64     // the queue's step count when progress was last seen
	applied  raft.Index // the last executed entry at that time
	since    time.Time  // when progress was last seen
	reported bool       // the server's status lists the problem
}

func newWatchdog(l *jobQueue) *watchdog {
	return &watchdog{labels: pprof.WithLabels(context.Background(), pprof.Labels(queueLabel, l.address()))}
}

// armWatchdog schedules the next check. The caller holds l.mu.
func (l *jobQueue) armWatchdog() {
	w := l.watchdog
	w.armed = true
	if w.timer == nil {
		w.timer = time.AfterFunc(watchdogInterval, l.checkProgress)
		return
	}
	w.timer.Reset(watchdogInterval)
}

// stopWatchdog stops the timer and clears any problem that the watchdog has reported. The caller holds l.mu.
func (l *jobQueue) stopWatchdog() {
	if w := l.watchdog; w != nil && w.armed {
		w.armed = false
		w.timer.Stop()
		l.setBlocked(nil)
	}
}

// checkProgress runs on the watchdog's timer. If the queue has not moved since the previous check, checkProgress looks
// for a blocked call on the stack of the queue's goroutine.
func (l *jobQueue) checkProgress() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.running || l.wait != nil || l.closed != nil {
		l.stopWatchdog()
		return
	}
	w, applied := l.watchdog, l.g.replica.Applier.Applied()
	if w.steps != l.steps || w.applied != applied || w.since.IsZero() {
		w.steps, w.applied, w.since = l.steps, applied, time.Now()
		l.setBlocked(nil)
	} else {
		since := w.since
		l.mu.Unlock() // unlock, so that the event loop does not wait while stacks are sampled
		calls, fresh := l.g.s.stacks.sampleAfter(since)
		l.mu.Lock()
		if l.closed != nil {
			return
		}
		switch blocked, panicked := calls[l.address()], l.g.replica.Applier.SurvivedPanic(); {
		case blocked.call != "":
			l.setBlocked(selfWaitError(l.g.id, blocked.call))
		case blocked.lock && panicked != nil && time.Since(since) >= lockedAfterPanicTimeout:
			l.setBlocked(lockedAfterPanicError(l.g.id, panicked))
		case fresh:
			l.setBlocked(nil)
		}
	}
	l.armWatchdog()
}

// lockedAfterPanicError returns the warning that a panic may have left a lock held. It must not stop the replica,
// because a slow command can have the same stack trace.
func lockedAfterPanicError(group raft.GroupID, panicked error) error {
	cause, _, _ := strings.Cut(panicked.Error(), "\n")
	return fmt.Errorf("the state machine of group %d waits for a lock that a panic may have left locked (%s); "+
		"if this lasts, restart the server, and release locks with defer", group, cause)
}

// NoteSurvivedPanic reports that the default group's state machine has panicked before the server was opened.
func (p placement) NoteSurvivedPanic(err error) {
	s := p.s
	if g := s.group(raft.DefaultGroup); g != nil {
		g.replica.Applier.NoteSurvivedPanic(err)
	}
	s.hub.publish([]Event{{Kind: EventProblem, Group: raft.DefaultGroup, Err: err}})
}

// setBlocked reports a blocked state machine as a problem of the server, or clears that problem if err is nil. The caller
// holds l.mu.
func (l *jobQueue) setBlocked(err error) {
	if err != nil || l.watchdog.reported {
		l.watchdog.reported = err != nil
		l.g.s.SetProblem(fmt.Sprintf("blocked call in the state machine of group %d", l.g.id), err)
	}
}

// address identifies the queue among those of all servers in the process.
func (l *jobQueue) address() string { return fmt.Sprintf("%p", l) }

func selfWaitError(group raft.GroupID, call string) error {
	return fmt.Errorf("the state machine of group %d is blocked in %s: a call from inside Apply, Query, Read or a Completion "+
		"waits for itself if it needs the same group; make the call after that function has returned, or on another "+
		"goroutine without waiting for it", group, call)
}

// stackSampler shares one sample of all goroutine stacks among the groups of a server.
type stackSampler struct {
	mu    sync.Mutex
	taken time.Time
	calls map[string]blockedQueue
}

// blockedQueue describes what the goroutine of a job queue waits for.
type blockedQueue struct {
	call string // the public method of oarlock in which the goroutine is blocked, or empty
	lock bool   // whether the goroutine waits for a mutex, or for a channel used as one
}

// sampleAfter returns the result of findBlockedCalls from a time after since. If the previous sample is older than that,
// and it is too early for a new one, fresh is false.
func (s *stackSampler) sampleAfter(since time.Time) (calls map[string]blockedQueue, fresh bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.taken) >= max(stackSampleInterval, time.Duration(runtime.NumGoroutine())*stackSampleIntervalEach) {
		s.taken, s.calls = time.Now(), findBlockedCalls()
	}
	if !s.taken.After(since) {
		return nil, false
	}
	return s.calls, true
}

// findBlockedCalls returns what the goroutine of each blocked job queue waits for, keyed by the queue's address.
// It reads the goroutine profile, because runtime.Stack stops the whole process until it has printed every stack.
func findBlockedCalls() map[string]blockedQueue {
	var profile strings.Builder
	_ = pprof.Lookup("goroutine").WriteTo(&profile, 1) // A strings.Builder never fails.
	calls := make(map[string]blockedQueue)
	// A record begins with the lines `1 @ 0x47d3ae 0x41538f` and `# labels: {"key":"value"}`.
	previous := ""
	for line := range strings.Lines(profile.String()) {
		if _, rest, ok := strings.Cut(line, `"`+queueLabel+`":"`); ok {
			queue, _, _ := strings.Cut(rest, `"`)
			if blocked := parseBlockedCall(previous); blocked != (blockedQueue{}) {
				calls[strings.Clone(queue)] = blocked
			}
		}
		previous = line
	}
	return calls
}

// parseBlockedCall examines the program counters of one goroutine, innermost first. The result describes the outermost
// public method above jobQueue.run, which is the one that the application called.
func parseBlockedCall(line string) (blocked blockedQueue) {
	var stack []uintptr
	_, counters, _ := strings.Cut(line, "@")
	for field := range strings.FieldsSeq(counters) {
		if counter, err := strconv.ParseUint(field, 0, 64); err == nil {
			stack = append(stack, uintptr(counter))
		}
	}
	frames := runtime.CallersFrames(stack)
	frame, more := frames.Next()
	waits := frame.Function == "runtime.gopark"
	for more {
		method, public := publicMethod(frame.Function)
		frame, more = frames.Next()
		if public {
			blocked.call = fmt.Sprintf("%s, called at %s:%d", method, frame.File, frame.Line)
		}
		switch frame.Function {
		case "runtime.chansend", "sync.(*Mutex).Lock", "sync.(*RWMutex).Lock", "sync.(*RWMutex).RLock":
			blocked.lock = true
		case modulePath + "/server.findBlockedCalls": // Close was called from the queue, and has given up waiting for it.
			waits = true
		case modulePath + "/server.(*jobQueue).run":
			if waits {
				return blocked
			}
		}
	}
	return blockedQueue{} // The goroutine is running, or has only inherited the label.
}

// publicMethod returns a name such as "server.Server.Propose" if a function is an exported method of an exported type in
// one of the packages through which an application reaches a group.
func publicMethod(function string) (string, bool) {
	if !strings.HasPrefix(function, modulePath) {
		return "", false
	}
	name := path.Base(strings.NewReplacer("(*", "", ")", "", "[...]", "").Replace(function))
	parts := strings.Split(name, ".")
	exported := func(s string) bool { return s != "" && 'A' <= s[0] && s[0] <= 'Z' }
	isExportedMethod := len(parts) == 3 && exported(parts[1]) && exported(parts[2])
	return name, isExportedMethod && slices.Contains([]string{"oarlock", "server", "client", "config", "slim"}, parts[0])
}
