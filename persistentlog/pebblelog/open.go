package pebblelog

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// Log is an open store. It implements persistentlog.PersistentLog.
type Log struct {
	dir      string
	options  Options
	identity persistentlog.Identity
	fence    *pebblefence.Fence
	wal      *walFS
	fs       vfs.FS            // wraps the wal file system, and blocks all writes after the first failure
	reserve  *storedir.Reserve // nil if the file system does not report free space
	db       *pebble.DB
	lock     io.Closer
	locator  *damageLocator
	marker   *storedir.SyncMarker // guarded by writeMu
	salt     uint32               // a random nonzero value, chosen by Open and stored in every batch
	tailLost bool                 // true if this or an earlier Open found that acknowledged saves were missing

	lastSaveNumber atomic.Uint64 // the number of the newest durable save
	saves          atomic.Uint64
	savedBytes     atomic.Uint64
	readBytes      atomic.Uint64
	closed         atomic.Bool
	opened         bool // true once Open has succeeded

	// writeMu is held from adding the first record to a batch until the batch is durable. Lock writeMu before mu.
	writeMu sync.Mutex
	batch   *pebble.Batch // reused for every save; guarded by writeMu

	mu                 sync.Mutex // never held during a Pebble call that may wait for the disk
	groups             map[raft.GroupID]*groupState
	pendingCompactions map[raft.GroupID]compaction // queued by Compact and written with the next batch
}

var _ persistentlog.PersistentLog = (*Log)(nil)

// groupState is the in-memory state of a group that was loaded or saved.
type groupState struct {
	meta           *persistentlog.GroupMetadata // the group's metadata, including the changes of the batch being written
	presentRecords uint64                       // a bit set of hasHardState, hasBootstrap and hasSnapshot
}

// Open opens an existing store. It never creates one, so a server with a missing disk cannot be mistaken for a new
// server. Depending on the cause, the error may match ErrNotFormatted, ErrFormatVersion, ErrInUse, ErrTailLost or
// ErrDamaged from package persistentlog.
func Open(dir string, options Options) (_ *Log, err error) {
	if err := options.Validate(); err != nil {
		return nil, err
	}
	private := options.FS == nil
	if private {
		dir = workdir.Pin(dir)
	}
	options = options.withDefaults()
	fence := pebblefence.New(storeKind, options.Logger)
	reserve := storedir.NewReserve(options.FS, dir, options.backgroundBytes())
	wal := &walFS{FS: storedir.WithReserve(options.FS, reserve, fence.Fence), fence: fence, reserve: reserve}
	l := &Log{
		dir: dir, options: options, fence: fence, reserve: reserve, wal: wal, fs: fence.Guard(wal),
		groups: make(map[raft.GroupID]*groupState), pendingCompactions: make(map[raft.GroupID]compaction),
	}
	if err := storeKind.CheckBeforeOpen(l.fs, dir, private, options.Logger); err != nil {
		return nil, err
	}
	if l.lock, err = storeKind.Lock(options.FS, dir); err != nil {
		return nil, err
	}
	reserve.Watch(l.lock)
	if err := l.openLocked(); err != nil {
		l.closed.Store(true)
		return nil, errors.Join(fence.RootCause(err), l.closeWithTimeout())
	}
	l.opened = true
	return l, nil
}

// openLocked performs the steps of Open that require the directory lock. If it fails, the caller closes whatever it has
// opened.
func (l *Log) openLocked() error {
	identity, text, err := storeKind.ReadIdentity(l.fs, l.dir)
	if err != nil {
		return err
	}
	l.identity = identity
	if l.marker, err = storeKind.OpenSyncMarker(l.fs, l.dir, l.identity.Store, time.Now); err != nil {
		return err
	}
	_, before := l.marker.Newest()
	if l.salt, err = newSalt(); err != nil {
		return err
	}
	path := l.fs.PathJoin(l.dir, pebbleDirName)
	l.locator = &damageLocator{fs: l.fs, dir: path}
	if err := l.locator.checkManifest(); err != nil {
		return err
	}
	if err := checkWALTail(l.fs, path, before); err != nil {
		return err
	}
	if l.options.WALPrepareBytes > 0 {
		l.wal.preparer = startWALPreparer(l.wal, path, int64(l.options.WALPrepareBytes))
		l.wal.sizer = newReserveSizer(l.fs, path, l.reserve, l.options.backgroundBytes())
	}
	l.wal.guard = new(walGuard)
	pebbleOptions := l.options.pebbleOptions(l.fs, l.fence)
	pebbleOptions.ErrorIfNotExists = true // Never replace a missing database with an empty one.
	if l.db, err = openPebble(l.locator, pebbleOptions); err != nil {
		return err
	}
	if err := l.fence.Check(); err != nil {
		return err
	}
	l.batch = l.db.NewBatch(pebble.WithInitialSizeBytes(64<<10), pebble.WithMaxRetainedSizeBytes(8<<20))
	if err := l.checkStore(text); err != nil {
		return err
	}
	if err := l.checkSyncMarker(); err != nil {
		return err
	}
	if err := l.writeFirstSave(); err != nil {
		return err
	}
	l.locator.badManifest = "" // The store is complete, so a torn end of the manifest was harmless.
	return l.removeDeferredWALs()
}

// checkStore verifies that the database belongs to the identity file, and that no save before the newest one is
// missing.
func (l *Log) checkStore(identity []byte) error {
	inside, err := l.readRequiredRecord(makeKey(0, kindStore, 0))
	if err != nil {
		return err
	}
	if !bytes.Equal(inside, identity) {
		return l.damagedError(0, 0, "the database and the identity file belong to different stores")
	}
	record, err := l.readRequiredRecord(makeKey(0, kindSaveRange, 0))
	if err != nil {
		return err
	}
	all, err := parseSaveRange(record)
	if err == nil {
		err = all.checkComplete()
	}
	if err != nil {
		return l.damagedError(0, 0, "%w", err)
	}
	l.lastSaveNumber.Store(all.last)
	return nil
}

// writeFirstSave writes an empty save, so that an unwritable store fails now and not at the first vote. It skips one
// save number, which a torn save may have used. It also syncs the new salt to both slots of the sync marker, before any
// client data is written with that salt.
func (l *Log) writeFirstSave() error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	seen, _ := l.marker.Newest() // seen exceeds lastSaveNumber only if saves were lost.
	number := max(l.lastSaveNumber.Load(), seen) + 2
	if err := l.writeBatch(number, nil); err != nil {
		return err
	}
	if err := errors.Join(l.marker.Record(number, l.salt), l.marker.Sync()); err != nil {
		l.fence.Fail("record the save in", l.marker.Path(), err)
	}
	return l.fence.Check()
}

// checkSyncMarker compares the last save in the database with the sync marker. If acknowledged saves are missing, the
// store still opens, and Load reports the loss to every group.
func (l *Log) checkSyncMarker() error {
	lost, err := l.marker.CheckAndRecordLoss(l.damageLocation(), l.lastSaveNumber.Load())
	if err != nil {
		l.fence.Fail("record the save in", l.marker.Path(), err)
		return err
	}
	if lost != nil {
		l.tailLost = true
		l.options.Logger.Error("acknowledged saves are missing at the end of the log", "error", lost)
	}
	return nil
}

// readRequiredRecord returns a small record without its checksum. A missing record counts as damage.
func (l *Log) readRequiredRecord(k recordKey) (record []byte, err error) {
	value, closer, err := l.db.Get(k[:])
	if err != nil {
		g, kind, at, _ := parseKey(k[:])
		if errors.Is(err, pebble.ErrNotFound) {
			return nil, l.damagedError(g, at, "record of kind %#x is missing", uint8(kind))
		}
		return nil, l.readError(g, at, err)
	}
	defer func() { err = errors.Join(err, closer.Close()) }()
	record, err = verifyChecksum(k[:], value)
	if err != nil {
		g, kind, at, _ := parseKey(k[:])
		return nil, l.damagedError(g, at, "record of kind %#x: %w", uint8(kind), err)
	}
	return bytes.Clone(record), nil
}

// Identity implements persistentlog.PersistentLog.
func (l *Log) Identity() (persistentlog.Identity, error) { return l.identity, nil }

// SaveNumber returns the sequence number of the last durable save. Numbers increase with each save and are never
// reused.
func (l *Log) SaveNumber() uint64 { return l.lastSaveNumber.Load() }

// openPebble opens the database. Some kinds of damage make Pebble panic, and openPebble converts such a panic to an
// error.
func openPebble(s *damageLocator, options *pebble.Options) (*pebble.DB, error) {
	db, err := pebblefence.Open(s.dir, options)
	if err != nil {
		return nil, s.wrapOpenError(err)
	}
	return db, nil
}

func recoveryAdvice(err error) string {
	if errors.Is(pebblefence.MapError(err), persistentlog.ErrDamaged) {
		return storedir.DamagedAdvice
	}
	return ""
}

// damageLocation returns the path for an error about the whole database: the manifest if it is damaged, and otherwise
// the directory.
func (l *Log) damageLocation() string {
	if l.locator != nil && l.locator.badManifest != "" {
		return l.locator.badManifest
	}
	return l.dir
}

// damagedError returns an ErrDamaged that includes the group and index (if nonzero), the location and recovery advice.
// If the store has already stopped after a disk failure, it returns that failure instead.
func (l *Log) damagedError(g raft.GroupID, index raft.Index, format string, args ...any) error {
	return l.fence.RootCause(storedir.Damaged(l.damageLocation(), g, index, format, args...))
}

// readError wraps an error that Pebble returned from a read.
func (l *Log) readError(g raft.GroupID, index raft.Index, err error) error {
	mapped := pebblefence.MapError(err)
	if errors.Is(mapped, persistentlog.ErrDamaged) {
		return l.fence.RootCause(storedir.Damaged(l.locator.locateFile(err), g, index, "%w", pebblefence.FirstLine(err)))
	}
	return l.fence.RootCause(fmt.Errorf("pebblelog: group %d index %d in %s: %w", g, index, l.dir, err))
}

// Close implements persistentlog.PersistentLog. It waits at most Options.CloseTimeout for the disk. On timeout, the
// error lists the file system calls that are still in progress. A second Close does nothing.
func (l *Log) Close() error {
	if l.closed.Swap(true) {
		return nil
	}
	return l.closeWithTimeout()
}

func (l *Log) closeWithTimeout() error {
	return l.fence.CloseWithTimeout(l.dir, l.options.CloseTimeout, l.closeFiles)
}

func (l *Log) closeFiles() error {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	healthy := l.fence.Check() == nil
	if l.opened && healthy {
		// Write any pending compactions. Ignore the error here: the fence records it, and is checked below.
		_ = l.writeBatch(l.lastSaveNumber.Load()+1, nil)
	}
	l.wal.preparer.close()
	errs := []error{l.closePebble()}
	if l.marker != nil {
		errs = append(errs, l.marker.Close(healthy))
	}
	errs = append(errs, l.lock.Close())
	if healthy {
		errs = append(errs, l.fence.Check())
	}
	return l.fence.WrapCloseError(l.dir, errors.Join(errs...))
}

func (l *Log) closePebble() (err error) {
	if l.db == nil {
		return nil
	}
	if l.batch != nil {
		err = l.batch.Close()
	}
	return errors.Join(err, l.fence.Close(l.db))
}
