package apply

import "maps"

// noteDroppedByRollback records what the machine has left out of the uploaded state, which it has just restored. If this
// server has executed the backup's entries, the data was already left out before them.
func (a *Applier) noteDroppedByRollback() {
	if !a.program.IsLayer() {
		return
	}
	found, _ := a.inspectMachine() // The inspection after the rollback reports a panic.
	dropped := map[string]uint64{}
	maps.Copy(dropped, a.replay.dropped)
	maps.Copy(dropped, found.DroppedElements)
	a.upload.dropped.Store(&dropped)
}

// DroppedByRollback returns how many elements of each dropped field the backup of LastRollback had. It is safe for
// concurrent use.
func (a *Applier) DroppedByRollback() map[string]uint64 {
	if dropped := a.upload.dropped.Load(); dropped != nil {
		return *dropped
	}
	return nil
}
