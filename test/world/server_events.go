//go:build linux

package world

import (
	"cmp"
	"regexp"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/test/world/internal/virtual"
)

// This file collects the few lines of the servers' logs that exceptions and scenes need as evidence.

type eventKind int

const (
	finalized eventKind = iota + 1
	becameCandidate
	becameLeader
	failedTransfer
)

// event is something that a server has logged about one group.
type event struct {
	kind      eventKind
	group     raft.GroupID
	term      raft.Term
	successor raft.ServerID // of a failed transfer

	at      moment
	server  raft.ServerID
	process *virtual.Process
}

var eventLine = regexp.MustCompile(` msg=(role|"active version"|"leadership transfer ended") .*?group=(\d+) term=(\d+)(?: peer=(\d+))?(.*)`)

// parseEvent returns the part of an event that its line contains. The result is false for any other line.
func parseEvent(line string) (e event, ok bool) {
	m := eventLine.FindStringSubmatch(line)
	if m == nil {
		return event{}, false
	}
	number := func(digits string) uint64 {
		n, _ := strconv.ParseUint(cmp.Or(digits, "0"), 10, 64) // This cannot fail: the server has printed a uint64.
		return n
	}
	e = event{group: raft.GroupID(number(m[2])), term: raft.Term(number(m[3]))}
	switch message, rest := m[1], m[5]; {
	case message == `"active version"`:
		e.kind = finalized
	case message == "role" && strings.Contains(rest, " role=candidate"):
		e.kind = becameCandidate
	case message == "role" && strings.Contains(rest, " role=leader"):
		e.kind = becameLeader
	case message == `"leadership transfer ended"` && strings.Contains(rest, " error="):
		e.kind, e.successor = failedTransfer, raft.ServerID(number(m[4]))
	}
	return e, e.kind != 0
}

// collectEvents adds the events of a process that has just started to those of its cluster.
func (w *world) collectEvents(s *server) {
	c, p := s.cluster, s.process
	p.OnLine = func(line string) {
		if e, ok := parseEvent(line); ok {
			e.at, e.server, e.process = w.Elapsed(), s.id, p
			c.events = append(c.events, e)
		}
	}
}
