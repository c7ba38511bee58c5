package monitor

import (
	"errors"
	"fmt"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
	"github.com/oarlock/oarlock/server"
)

// sentence capitalizes the first letter of text, and makes it end with a full stop.
func sentence(text string) string {
	first, size := utf8.DecodeRuneInString(text)
	return string(unicode.ToUpper(first)) + strings.TrimSuffix(text[size:], ".") + "."
}

// describeEvent describes an event in one sentence. self is the id of the server on which the event occurred.
func describeEvent(e server.Event, self raft.ServerID) string {
	text := describeKind(e, self)
	if e.Err != nil && !errors.Is(e.Err, server.ErrClosed) {
		text += ": " + strings.TrimPrefix(e.Err.Error(), "resolved: ") // describeKind has said that.
	}
	return sentence(text)
}

func describeKind(e server.Event, self raft.ServerID) string {
	either := func(condition bool, then, otherwise string) string {
		if condition {
			return then
		}
		return otherwise
	}
	switch failed := e.Err != nil; e.Kind {
	case server.EventRole:
		return describeRole(e)
	case server.EventLeader:
		leader := either(e.Server == self, "this server", fmt.Sprintf("server %d", e.Server))
		return either(e.Server == 0, "this server lost its leader", fmt.Sprintf("%s is the leader of term %d", leader, e.Term))
	case server.EventMembership:
		return either(e.Index == 0, "the initial membership took effect", fmt.Sprintf("entry %d changed the membership", e.Index))
	case server.EventSnapshot:
		return fmt.Sprintf("this server saved a snapshot at entry %d", e.Index)
	case server.EventSnapshotFetch:
		return fmt.Sprintf("this server began to fetch the snapshot at entry %d from server %d", e.Index, e.Server)
	case server.EventInstalled:
		return fmt.Sprintf("this server installed the snapshot at entry %d", e.Index)
	case server.EventCompacted:
		return fmt.Sprintf("this server deleted its log up to entry %d", e.Index)
	case server.EventDropped:
		return fmt.Sprintf("this server discarded a message from server %d", e.Server)
	case server.EventProblem:
		return either(wire.KindOf(e.Err) == wire.KindResolved, "a problem ended", "a problem occurred")
	case server.EventFenced:
		return either(errors.Is(e.Err, server.ErrClosed), "this server was closed", "this server stopped after a failure")
	case server.EventDroppedEvents:
		return fmt.Sprintf("%d events are missing here, because they came too fast", e.Dropped)
	case server.EventSlowApply:
		return either(failed, "the state machine hangs",
			fmt.Sprintf("the state machine took %v for the entries up to %d", e.Elapsed.Round(time.Millisecond), e.Index))
	case server.EventChangeEnded:
		return fmt.Sprintf("the membership change ended with entry %d", e.Index)
	case server.EventChangeAborted:
		return "the membership change was aborted"
	case server.EventTransferEnded:
		target := either(e.Server == 0, "", fmt.Sprintf(" to server %d", e.Server))
		return "the transfer of leadership" + target + either(failed, " was not confirmed", " succeeded")
	case server.EventRemoved:
		return "this server was removed"
	case server.EventRollback:
		return fmt.Sprintf("entry %d rolled the state back to a backup", e.Index)
	case server.EventDifference:
		return either(failed, "a state check found a difference", "the replicas agree again")
	case server.EventQuarantine:
		return either(failed, "this server was quarantined", "the quarantine of this server ended")
	case server.EventUpgrade:
		return fmt.Sprintf("version %d of the application is active, at level %d", e.Version, e.Level)
	}
	return e.Kind.String()
}

func describeRole(e server.Event) string {
	switch e.Role {
	case raft.RoleLeader:
		return fmt.Sprintf("this server won the election of term %d", e.Term)
	case raft.RoleCandidate:
		return fmt.Sprintf("this server started the election of term %d", e.Term)
	case raft.RolePreCandidate:
		return "this server asked the others whether it could win an election"
	}
	return fmt.Sprintf("this server became a follower in term %d", e.Term)
}
