package engine

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// A run of a user's state machine records two traces. The full trace has every message, and is shown if oarlock breaks
// a rule. The user trace is shown if the state machine breaks a rule. It has only what the machine's author needs:
// commands, queries, snapshots and the faults around them.

// traceUser writes a line to the user trace only.
func (w *world) traceUser(format string, args ...any) {
	if w.userTrace == nil {
		return
	}
	fmt.Fprintf(w.userTrace, "%10.3f ", (w.now - startTime).Seconds())
	fmt.Fprintf(w.userTrace, format, args...)
	w.userTrace.WriteByte('\n')
}

// traceFull writes a line to the full trace only.
func (w *world) traceFull(format string, args ...any) {
	if w.fullTrace == nil {
		return
	}
	fmt.Fprintf(w.fullTrace, "%12.6f ", (w.now - startTime).Seconds())
	fmt.Fprintf(w.fullTrace, format, args...)
	w.fullTrace.WriteByte('\n')
}

// startUserTrace starts the user trace with a summary of the plan.
func (w *world) startUserTrace() {
	p := w.plan
	w.userTrace = new(strings.Builder)
	fmt.Fprintf(w.userTrace, "seed %d: %d servers, %d clients, %d calls and %d faults planned\n", p.Seed, p.Servers, len(p.Clients), len(p.Calls), len(p.Faults))
	for i := range p.Faults {
		fmt.Fprintf(w.userTrace, "  %v\n", &p.Faults[i])
	}
}

// selectedTrace returns the user trace if the user's state machine has failed, and otherwise the full trace.
func (w *world) selectedTrace() string {
	switch {
	case w.userTrace != nil && w.userOracle.failure != nil:
		return w.userTrace.String()
	case w.fullTrace != nil:
		return w.fullTrace.String()
	}
	return ""
}

// traceUserCall adds a call to the user trace, if the call reaches the user's state machine.
func (c *simClient) traceUserCall(k *op, p *Call) {
	switch {
	case k.kind < CallRead:
		c.world.traceUser("client %d, call %d: sends the command %s", c.number, k.number, formatText(p.Input))
	case k.kind < CallBarrier:
		c.world.traceUser("client %d, call %d: sends the query %s", c.number, k.number, formatText(p.Input))
	}
}

// traceUserEnd adds the end of a call to the user trace. For a command, it shows the result of the user's state
// machine.
func (k *op) traceUserEnd() {
	w, how := k.group.world, "is answered"
	switch {
	// Skip the calls whose start is not in the user trace.
	case w.userTrace == nil || k.client == nil || k.kind >= CallBarrier:
		return
	case k.err != nil:
		how = "ends with: " + firstLine(k.err)
	case k.changeNumber > 0 && k.changeNumber <= uint64(len(w.userOracle.changes)):
		how = "is answered with " + formatText(w.userOracle.changes[k.changeNumber-1].result)
	}
	w.traceUser("call %d %s", k.number, how)
}

// traceUserEvent adds elections, snapshot transfers and reported problems to the user trace.
func (w *world) traceUserEvent(h *host, e *server.Event) {
	switch {
	case e.Kind == server.EventRole && e.Role == raft.RoleLeader:
		w.traceUser("server %v becomes leader in term %d", h, e.Term)
	case e.Kind == server.EventSnapshotFetch:
		w.traceUser("server %v fetches the snapshot of index %d from server %d", h, e.Index, e.Server)
	case e.Kind == server.EventProblem:
		w.traceUser("server %v reports a problem: %s", h, firstLine(e.Err))
	}
}

// traceUserChange adds an executed command or a fired timer to the user trace.
func (g *userOracle) traceUserChange(who *userMachine, e *userEntry, result []byte, now userChange) {
	if e.skipped {
		return
	}
	what := fmt.Sprintf("fires the timers that are due by time %d, at index %d", e.Time, e.Index)
	if !e.expire {
		what = fmt.Sprintf("executes the command at index %d, %s, with the result %s", e.Index, formatText(e.Command), formatText(result))
	}
	if now.state.known {
		what += fmt.Sprintf("; its state has the hash %016x", now.state.hash)
	}
	g.world.traceUser("server %d %s", who.server, what)
}

// describeIndex describes the last index that an instance has executed, for the user trace.
func (g *userOracle) describeIndex(count uint64) string {
	if count == 0 || count > uint64(len(g.changes)) {
		return "has executed nothing"
	}
	return fmt.Sprintf("has executed everything up to index %d", g.changes[count-1].entry.Index)
}

// textBytesMax is the maximum number of bytes that formatText shows as text.
const textBytesMax = 100

// formatText returns b as quoted text if b is printable, and otherwise formats it with formatBytes.
func formatText(b []byte) string {
	part := b[:min(len(b), textBytesMax)]
	if len(b) == 0 || strings.ContainsFunc(string(part), func(r rune) bool { return r == unicode.ReplacementChar || !unicode.IsGraphic(r) }) {
		return formatBytes(b)
	}
	quoted := fmt.Sprintf("%q", part)
	if len(part) < len(b) {
		quoted += fmt.Sprintf(" … (%d bytes)", len(b))
	}
	return quoted
}
