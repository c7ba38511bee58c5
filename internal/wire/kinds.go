package wire

import (
	"errors"
	"fmt"
	"slices"

	"github.com/oarlock/oarlock/raft"
)

// A Kind identifies an error, a problem, a note or a report on which code acts, so that no code searches its text
// (design/guards.md#kinds). Most messages are only shown, and have the empty kind. The value of a kind never changes.
type Kind string

// The kinds of errors. Each refines a Code.
const (
	// KindQuarantined is the kind of ErrQuarantined.
	KindQuarantined Kind = "quarantined"
	// KindBackupAhead refuses a rollback to a backup that is ahead of the group.
	KindBackupAhead Kind = "backup_ahead"
	// KindOtherApplication refuses a rollback to a backup of another application.
	KindOtherApplication Kind = "other_application"
	// KindDefaultGroupFirst refuses a level that the leader's replica of the default group has not reached.
	KindDefaultGroupFirst Kind = "default_group_first"
	// KindMemberUnreachable refuses an upgrade because a member has not responded to the leader.
	KindMemberUnreachable Kind = "member_unreachable"
)

// The kinds of the messages in a status, and of events.
const (
	// KindStoreDamaged is the problem of a server that will replace its store.
	KindStoreDamaged Kind = "store_damaged"
	// KindNeedsBootstrap is the problem of a server that waits for MethodBootstrap.
	KindNeedsBootstrap Kind = "needs_bootstrap"
	// KindShardsStopped is the problem of a server on which replicas of shards have failed.
	KindShardsStopped Kind = "shards_stopped"
	// KindStopping announces a shutdown. It is listed with the problems, but needs no operator.
	KindStopping Kind = "stopping"
	// KindEarlyWrites means that the program has refused writes to a table that is not active yet.
	KindEarlyWrites Kind = "early_writes"
	// KindMaybeNotEmpty is the note that Restore may have kept old data during a rollback.
	KindMaybeNotEmpty Kind = "maybe_not_empty"
	// KindDroppedData is the report that a backup was restored without the data of a field.
	KindDroppedData Kind = "dropped_data"
	// KindResolved is the event that a problem has ended.
	KindResolved Kind = "resolved"
)

// KindCannotOpen returns the kind of the problem that a server cannot open its replica of a shard.
func KindCannotOpen(group raft.GroupID) Kind { return Kind(fmt.Sprintf("cannot_open_%d", group)) }

// Mark returns an error of this kind that wraps err, and has its text. The empty kind returns err itself.
func (k Kind) Mark(err error) error {
	if k == "" {
		return err
	}
	return &markedError{err, k}
}

type markedError struct {
	error
	kind Kind
}

// Unwrap returns the error that was marked.
func (e *markedError) Unwrap() error { return e.error }

// KindOf returns the kind of the first marked error in the tree of err.
func KindOf(err error) Kind {
	if marked, ok := errors.AsType[*markedError](err); ok {
		return marked.kind
	}
	return ""
}

// Kinds lists those messages of a status that have a kind. The messages themselves stay lists of strings, which every
// client can read. It is no map, because the monitoring port removes the application's texts only from values.
type Kinds []kindOfText

type kindOfText struct {
	Kind Kind   `msgpack:"kind"`
	Text string `msgpack:"text"`
}

// Add records the kind of a message, if it has one, and returns its text.
func (k *Kinds) Add(message error) string {
	text := message.Error()
	k.add(KindOf(message), text)
	return text
}

func (k *Kinds) add(kind Kind, text string) {
	if kind != "" && k.Of(text) == "" {
		*k = append(*k, kindOfText{kind, text})
	}
}

// Of returns the kind of a message of the same status.
func (k *Kinds) Of(text string) Kind {
	if at := slices.IndexFunc(*k, func(one kindOfText) bool { return one.Text == text }); at >= 0 {
		return (*k)[at].Kind
	}
	return ""
}
