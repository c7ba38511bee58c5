package wire

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// SessionIDMin is the lowest id that a leader draws for a session. Such ids are below 2 * SessionIDMin, so a double holds
// them exactly.
const SessionIDMin = 1 << 52

// Seen is what a client knows of a group's history: the optional parameters of a barrier.
type Seen struct {
	Index   raft.Index // the highest index that any response has reflected
	Session uint64
	Token   uint64 // from ClientSession; if it is 0, Session is ignored
}

// seenParams is the number of parameters that Seen adds to a barrier.
const seenParams = 3

// HistoryLostAdvice ends the text of every ErrHistoryLost.
const HistoryLostAdvice = "the servers were probably started from an old copy of their disks; read again what you have written or cached"

// HistoryLostError returns the ErrHistoryLost for a client that has seen a later entry than a confirmed leader has.
func HistoryLostError(seen, last raft.Index) error {
	return fmt.Errorf("%w: this client has seen entry %d, but the group is at entry %d: %s", ErrHistoryLost, seen, last, HistoryLostAdvice)
}
