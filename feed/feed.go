// Package feed defines the items and options of a feed: the commands that a group's state machine has executed, in
// order, from a given index on. Open one with the method Feed of oarlock.Node, client.Client or server.Server:
//
//	for item, err := range node.Feed(ctx, next, feed.Options{}) {
//		if err != nil {
//			return err
//		}
//		handle(item)
//		next = item.Index + 1
//	}
//
// A feed omits retries and all other entries that did not reach the state machine. By default it also omits the commands
// that a model or a class has refused and undone. It includes neither command results nor timer events. Servers do not
// keep their log for a reader. See docs/build/feed.md.
package feed

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"

	"github.com/oarlock/oarlock/statemachine"
)

// Now is a special start index. It makes the feed begin after every command that was acknowledged before its first read.
// The indexes 0 and 1 both mean the beginning of the log.
const Now uint64 = math.MaxUint64

// Kind says what an Item is. Later versions deliver new kinds only to readers that ask for them.
type Kind uint8

const (
	// KindCommand is a command that the state machine has executed.
	KindCommand Kind = 1
	// KindRollback means that the state was replaced with that of a backup. Discard what you derived from earlier items.
	KindRollback Kind = 2
	// KindSnapshot is the whole state after the item's index. It replaces all earlier items. See Options.Snapshot.
	KindSnapshot Kind = 3
)

// String returns "command", "rollback" or "snapshot".
func (k Kind) String() string {
	switch k {
	case KindCommand:
		return "command"
	case KindRollback:
		return "rollback"
	case KindSnapshot:
		return "snapshot"
	}
	return fmt.Sprintf("kind-%d", uint8(k))
}

// Item is one element of a feed. Indexes have gaps, because not every log entry is an item.
type Item struct {
	// Entry is what the state machine received: Index, Term, Time and Command. Only KindCommand has a Command. You may
	// keep it, but must not modify it. A feed does not record levels, so Level is the highest of this library.
	statemachine.Entry
	Kind Kind
	// Chain is a hash of the log up to and including Index. See Options.Chain.
	Chain uint64
	// State is set for KindSnapshot. It yields the bytes that the state machine's Restore takes, and is valid until you
	// ask for the next item. The bytes are verified only when Read returns io.EOF. After any other error, the feed
	// continues with a new snapshot.
	State io.Reader
	// Refused is true if a model or a Python class has answered the command with an error. Unless Undone is true too, the
	// command may still have changed the state. The commands of other state machines have neither mark.
	Refused bool `json:",omitempty" msgpack:",omitempty"`
	// Undone is true if the command was refused, and has changed nothing. Such an item arrives only with Options.Undone.
	Undone bool `json:",omitempty" msgpack:",omitempty"`
}

// Options are the settings of a feed. The zero value suits most readers.
type Options struct {
	// Chain lets a resumed feed detect lost history. If you resume at an item's Index + 1, set it to that item's Chain. The
	// feed then fails with client.ErrHistoryLost if the group has lost that item and written other entries in its place. 0
	// skips this check at the start; once running, a feed always checks.
	Chain uint64
	// Snapshot makes the feed deliver an item of KindSnapshot, and continue after its index, wherever commands alone cannot
	// rebuild the state: in place of ErrGone, after a rollback, and as the first item if the feed starts from Now.
	Snapshot bool
	// Log receives a warning if no server has served the feed for 5 s, and a note when the feed continues. Default: the
	// node's logger for the feed of a node, and otherwise none.
	Log slog.Handler `json:"-" msgpack:"-"`
	// Undone makes the feed also deliver the commands that were refused and undone, as an audit trail needs.
	Undone bool `json:",omitempty" msgpack:",omitempty"`
}

// Reader reads a feed in batches. Use it in place of Feed if you handle many items at once, or need a timeout for each
// read. Only oarlock implements it, so later versions may add methods.
type Reader interface {
	// Next waits for further log entries, and returns the items among them: about 1 MiB at most, and possibly no items at
	// all. A snapshot is the only item of its batch. Next retries until ctx is done. After an error the position is
	// unchanged, and you may call Next again. Calls must not overlap.
	Next(ctx context.Context) ([]Item, error)
	// Position returns the start index and the Options.Chain with which another feed would continue this one. Do not
	// call it during Next.
	Position() (from, chain uint64)
	// Close releases the Reader's connection, and ends a pending Next. It may be called from any goroutine.
	Close()
}

var (
	// ErrGone means that the entries at the requested index are no longer available. The error is a *GoneError.
	ErrGone = errors.New("oarlock: the feed no longer reaches back")
	// ErrAhead means that the index is beyond the group's next entry, as a leader has confirmed.
	ErrAhead = errors.New("oarlock: the feed has not reached the index")
)

// GoneError reports the oldest index that is still available. It matches ErrGone.
type GoneError struct {
	// First is the lowest index from which a feed could start.
	First uint64
}

// Error names the first available index.
func (e *GoneError) Error() string {
	return fmt.Sprintf("%s: it begins at entry %d; start there, or from a snapshot", ErrGone, e.First)
}

// Unwrap returns ErrGone.
func (e *GoneError) Unwrap() error { return ErrGone }
