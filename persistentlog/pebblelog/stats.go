package pebblelog

// Stats has counters since the store was opened, and its current sizes.
type Stats struct {
	Saves      uint64 // calls of Save that wrote
	Syncs      uint64 // syncs of the write-ahead log
	SaveNumber uint64 // number of the newest durable save
	BytesSaved uint64 // size of the blocks passed to Save
	BytesRead  uint64 // size of the blocks and memberships that Load and Blocks have read; blocks are always read whole

	MemtableBytes    int64 // memory of memtables, including those that readers still hold
	CacheBytes       int64 // memory of the block cache
	WALBytes         int64 // disk space of the write-ahead log, including files kept for reuse
	DiskBytes        int64 // disk space of the whole database
	Tables           int64 // files of flushed data
	MemtablesWaiting int64 // memtables waiting to be flushed; a Save that would make a third one waits
	Fenced           error // the failure after which the store refuses writes, or nil

	// FromReserve is how many writes found the disk full and were repeated with room from the reserve.
	FromReserve uint64
}

// Stats returns counters and sizes of the store. It may be called from any goroutine.
func (l *Log) Stats() Stats {
	s := Stats{
		Saves: l.saves.Load(), Syncs: l.fs.syncs.Load(), SaveNumber: l.number.Load(), BytesSaved: l.savedBytes.Load(),
		BytesRead: l.readBytes.Load(), Fenced: l.fence.Check(),
		FromReserve: l.reserve.Shorts(),
	}
	if l.closed.Load() {
		return s
	}
	m := l.db.Metrics()
	s.MemtableBytes = int64(m.MemTable.Size + m.MemTable.ZombieSize)
	s.CacheBytes = m.BlockCache.Size
	s.WALBytes = int64(m.WAL.PhysicalSize + m.WAL.ObsoletePhysicalSize)
	s.DiskBytes = int64(m.DiskSpaceUsage())
	for i := range m.Levels {
		s.Tables += m.Levels[i].TablesCount
	}
	s.MemtablesWaiting = m.MemTable.Count - 1
	return s
}
