package wire

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// SessionIDMin is the lower bound of the random session ids that a leader chooses. The ids are below 2 * SessionIDMin, so
// a float64 represents them exactly.
const SessionIDMin = 1 << 52

// Seen describes what a client has already observed of a group. The client may send it with a barrier request, so that
// the server can detect lost entries (ErrHistoryLost).
type Seen struct {
	Index   raft.Index // the highest log index that the client has seen in any response
	Session uint64
	Token   uint64 // from ClientSession; if it is 0, Session is ignored
}

// seenParams is the number of parameters that Seen adds to a barrier.
const seenParams = 3

// HistoryLostAdvice ends the text of every ErrHistoryLost.
const HistoryLostAdvice = "the servers were probably started from an old copy of their disks; read again what you have written or cached"

// HistoryLostError returns an ErrHistoryLost for a client that has seen the index seen, although a confirmed leader has
// only reached the lower index last.
func HistoryLostError(seen, last raft.Index) error {
	return fmt.Errorf("%w: this client has seen entry %d, but the group is at entry %d: %s", ErrHistoryLost, seen, last, HistoryLostAdvice)
}
