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

// DroppedByRollback is like DroppedFromBackup, for the backup of LastRollback. It is safe for concurrent use.
func (a *Applier) DroppedByRollback() map[string]uint64 {
	if dropped := a.upload.dropped.Load(); dropped != nil {
		return *dropped
	}
	return nil
}

// DroppedFromBackup returns what the machine has left out of a backup, which this Applier has restored and executed since
// New. A field with data in the snapshot has the number of its elements. A field that was only active for the entries has
// zero, because nobody knows what they would have stored in it, or moved out of it.
func (a *Applier) DroppedFromBackup() map[string]uint64 {
	dropped := map[string]uint64{}
	for _, field := range a.Gaps().Dropped {
		dropped[field] = 0
	}
	maps.Copy(dropped, a.Inspection().DroppedElements)
	return dropped
}

// DroppedByReplay returns DroppedFromBackup of the backup that was executed for the open upload.
func (a *Applier) DroppedByReplay() map[string]uint64 { return a.replay.dropped }
