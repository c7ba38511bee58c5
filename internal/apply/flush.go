package apply

import (
	"fmt"

	"github.com/oarlock/oarlock/raft"
)

// Flusher is a statemachine.DurableSyncer whose synced state may still depend on write-ahead logs. Operators delete such
// files by mistake, so the server keeps the entries that could replace them (design/storage.md#deleted-files).
type Flusher interface {
	// FlushDurable makes the state up to entry through independent of those files, unless the disk is too full for that. It
	// runs concurrently with all other methods.
	FlushDurable(through uint64) error
}

// Flush must precede the deletion of the entries up to through, whose state must have been synced. It may wait for the disk,
// and may be called from any goroutine.
func (a *Applier) Flush(through raft.Index) error {
	flusher, ok := a.machine.(Flusher)
	if !ok {
		return nil
	}
	if err := flusher.FlushDurable(uint64(through)); err != nil {
		return fmt.Errorf("the log is not compacted, because the state machine cannot flush entry %d: %w", through, err)
	}
	return nil
}
