package apply

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// Flusher is a statemachine.DurableSyncer whose synced state may still depend on write-ahead logs. Operators delete such
// files by mistake, so the server keeps the entries that could replace them (design/snapshots.md#deleted-files).
type Flusher interface {
	// FlushDurable tries to make the state independent of those files up to entry through, and returns how far it is, at
	// most through. It runs concurrently with all other methods.
	FlushDurable(through uint64) (flushed uint64, err error)
}

// Flush returns the last entry up to through that the state machine no longer needs. The state must have been synced up to
// through. Flush may wait for the disk, and may be called from any goroutine.
func (a *Applier) Flush(through raft.Index) (raft.Index, error) {
	flusher, ok := a.machine.(Flusher)
	if !ok {
		return through, nil
	}
	flushed, err := flusher.FlushDurable(uint64(through))
	if err != nil {
		return 0, fmt.Errorf("the log is not compacted, because the state machine cannot flush entry %d: %w", through, err)
	}
	return raft.Index(flushed), nil
}
