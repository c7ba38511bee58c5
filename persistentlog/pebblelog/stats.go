package pebblelog

// Stats contains a store's current sizes and its counters, which start when the store is opened.
type Stats struct {
	Saves      uint64 // Save calls that wrote to disk
	Syncs      uint64 // syncs of the write-ahead log
	SaveNumber uint64 // sequence number of the last durable save
	BytesSaved uint64 // size of the blocks passed to Save
	BytesRead  uint64 // bytes of blocks and memberships read by Load and Blocks, which read whole blocks

	MemtableBytes    int64 // memory used by memtables, including those still held by readers
	CacheBytes       int64 // memory used by the block cache
	WALBytes         int64 // disk space of the write-ahead log, including files kept for reuse
	DiskBytes        int64 // disk space of the whole database
	Tables           int64 // number of table files
	MemtablesWaiting int64 // memtables waiting to be flushed; Save blocks rather than create a third
	Fenced           error // the failure after which the store refuses writes, or nil

	// FromReserve is the number of writes that hit a full disk and were retried using reserved space.
	FromReserve uint64
}

// Stats returns counters and sizes of the store. It may be called from any goroutine.
func (l *Log) Stats() Stats {
	s := Stats{
		Saves: l.saves.Load(), Syncs: l.wal.syncs.Load(), SaveNumber: l.lastSaveNumber.Load(), BytesSaved: l.savedBytes.Load(),
		BytesRead: l.readBytes.Load(), Fenced: l.fence.Check(),
		FromReserve: l.reserve.FullDiskWrites(),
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
