package series

import (
	"fmt"
	"log/slog"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/oarlock/oarlock/raft"
)

// alarms collects the log lines of one process run on which operators alert.
type alarms struct {
	server    raft.ServerID
	release   int
	uncovered bool // see rollout.uncovered

	mu    sync.Mutex
	lines []string
}

// Write receives one line of the log.
func (a *alarms) Write(line []byte) (int, error) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if text := string(line); strings.Contains(text, "msg=trouble") {
		a.lines = append(a.lines, text)
	}
	return len(line), nil
}

func (a *alarms) take() (lines []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	lines, a.lines = a.lines, nil
	return lines
}

// newLogger returns the logger for a server that is about to start.
func (o *rollout) newLogger(id raft.ServerID) *slog.Logger {
	a := &alarms{server: id, release: o.runs[id], uncovered: o.uncovered[id]}
	o.alarms = append(o.alarms, a)
	return slog.New(slog.NewTextHandler(a, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// requireNoAlarm fails if a server has logged a problem for which neither its program nor a fault gives a reason.
func (o *rollout) requireNoAlarm() {
	synctest.Wait()
	for _, a := range o.alarms {
		for _, line := range a.take() {
			matches := func(pattern string) bool { return regexp.MustCompile(pattern).MatchString(line) }
			require.True(o.t, slices.ContainsFunc(o.reasons(a), matches), "violation: a false alarm of server %d in release %d: %s",
				a.server, a.release, line)
		}
	}
}

// reasons returns the patterns of the true reports that a process run may log.
func (o *rollout) reasons(a *alarms) (patterns []string) {
	p, previous := o.series[a.release], o.series[max(a.release-1, 0)]
	if a.uncovered {
		patterns = append(patterns, "a new program has executed entries")
	}
	if p.lossy {
		patterns = append(patterns, "Shouted has a text encoding method")
	}
	if o.usedHistory {
		patterns = append(patterns, "the backup's entries take initial values from this program")
		for release := range a.release {
			patterns = append(patterns, o.earlyWrites(release)...)
		}
	}
	for _, f := range p.dropped[len(previous.dropped):] {
		patterns = append(patterns, `the snapshot at \d+ lacks \S+`+f.stored)
	}
	if len(p.commands) < len(previous.commands) {
		patterns = append(patterns, "this program lacks the active command")
	}
	return append(patterns, o.earlyWrites(a.release)...)
}

// earlyWrites returns the patterns of the notes about new fields that a release writes to before they are active.
func (o *rollout) earlyWrites(release int) (patterns []string) {
	p, previous := o.series[release], o.series[max(release-1, 0)]
	for _, f := range p.fields {
		if previous.field(f.stored) == nil && p.versions[len(previous.versions)-1].writes(f.stored) {
			patterns = append(patterns, fmt.Sprintf(writtenNote, f.stored), fmt.Sprintf(discardedNote, f.stored))
		}
	}
	return patterns
}
