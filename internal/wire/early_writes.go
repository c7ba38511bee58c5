package wire

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// EarlyWriteCause is part of CheckStatus.ReplayDiffers if the program has refused early writes. `oarlock state replace` looks
// for it, also in the status of 0.9.0, so it must not change.
const EarlyWriteCause = "to a table that is not active yet"

// LosesWritesError refuses to replace the state of target with that of a leader which has refused early writes.
func LosesWritesError(leader, target raft.ServerID) error {
	return fmt.Errorf("%w: at the latest check, the leader, server %d, had refused writes %s, and server %d had completed them, "+
		"so the replacement would lose them: start the previous program on every server, and run `oarlock verify`; force the "+
		"replacement only to accept that loss", ErrRejected, leader, EarlyWriteCause, target)
}
