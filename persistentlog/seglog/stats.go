package seglog

// Stats contains a store's current sizes and its counters, which start when the store is opened.
type Stats struct {
	Saves      uint64 // Save calls that wrote to disk
	Syncs      uint64 // syncs of segments
	SaveNumber uint64 // sequence number of the last durable save
	BytesSaved uint64 // size of the blocks passed to Save
	BytesMoved uint64 // size of the blocks that were copied to free an old segment
	BytesRead  uint64 // size of the blocks that Load and Blocks have read; blocks are always read whole

	Segments  int   // number of segment files, excluding spares
	UsedBytes int64 // bytes used in the segment files
	LiveBytes int64 // size of the blocks that are still part of the log
	Fenced    error // the failure after which the store refuses writes, or nil

	// FromReserve is the number of writes that hit a full disk and were retried using reserved space.
	FromReserve uint64
}

// Stats returns counters and sizes of the store. It may be called from any goroutine.
func (l *Log) Stats() Stats {
	s := Stats{
		Saves: l.saves.Load(), Syncs: l.syncs.Load(), SaveNumber: l.lastSaveNumber.Load(), BytesSaved: l.savedBytes.Load(),
		BytesMoved: l.movedBytes.Load(), BytesRead: l.readBytes.Load(), Fenced: l.fence.Check(),
		FromReserve: l.reserve.FullDiskWrites(),
	}
	l.writeMu.Lock() // writeMu guards usedBytes.
	defer l.writeMu.Unlock()
	l.mu.Lock()
	defer l.mu.Unlock()
	s.Segments = len(l.segments)
	for _, seg := range l.segments {
		s.UsedBytes += seg.usedBytes
		s.LiveBytes += seg.liveBytes
	}
	return s
}
