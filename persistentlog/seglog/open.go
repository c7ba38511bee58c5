package seglog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// storeKind distinguishes this log's directories from those of other logs.
var storeKind = storedir.Kind{Name: "seglog", Title: storefile.TitleSegments, Version: FormatVersion}

// Log is an open store. It implements persistentlog.PersistentLog.
type Log struct {
	dir, segmentDir string // the store's directory, and its subdirectory for segments
	options         Options
	identity        persistentlog.Identity
	fence           *storedir.Fence
	fs              vfs.FS
	reserve         *storedir.Reserve // disk space held back for a full disk; nil if free space cannot be measured
	lock            io.Closer
	marker          *storedir.SyncMarker
	tailLost        bool // true if this or an earlier Open found that acknowledged saves were missing
	spares          *sparePool
	metadataOf      func(raft.GroupID) *persistentlog.GroupMetadata // returns a group's metadata; requires mu

	lastSaveNumber atomic.Uint64 // the number of the newest durable save
	saves          atomic.Uint64
	syncs          atomic.Uint64
	savedBytes     atomic.Uint64
	movedBytes     atomic.Uint64
	readBytes      atomic.Uint64
	unreadable     atomic.Pointer[[]persistentlog.Unreadable] // blocks that could not be read for copying to a new segment; one per group
	closed         atomic.Bool
	opened         bool // true once Open has succeeded

	// writeMu is held from adding the first item to a batch until the batch is durable and applied. Lock writeMu before
	// mu.
	writeMu sync.Mutex
	batch   batchBuilder
	direct  directAppender
	cleaner cleaner

	// mu guards the state that readers see: the result of all durable saves, minus the entries that Compact has removed
	// since. mu is never held during a file system call.
	mu                 sync.Mutex
	groups             map[raft.GroupID]*groupState
	segments           []*segment     // in ascending order; new batches go to the last one
	pendingCompactions []raft.GroupID // the groups whose compaction is not yet recorded in a batch
}

var _ persistentlog.PersistentLog = (*Log)(nil)

// groupState is the in-memory state of one group.
type groupState struct {
	meta              *persistentlog.GroupMetadata
	index             blockIndex
	compactionPending bool // true if the group is listed in Log.pendingCompactions
}

// Format creates a store in dir, which must be empty or not exist. If identity.Store is zero, the store gets a random
// id. The error matches ErrFormatted if there is already a store, and ErrInUse if another process uses the directory.
// If Format is interrupted, call it again.
func Format(dir string, identity persistentlog.Identity, options Options) (err error) {
	if err := options.Validate(); err != nil {
		return err
	}
	options = options.withDefaults()
	if identity, err = storeKind.NewIdentity(identity); err != nil {
		return err
	}
	lock, err := storeKind.Claim(options.FS, dir, segmentDirName, storedir.SyncMarkerName)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := writeNewStore(dir, identity, options); err != nil {
		return fmt.Errorf("seglog: cannot format %s: %w", dir, err)
	}
	return nil
}

// writeNewStore creates the files of an empty store. The identity file is renamed into place last, because a directory
// without that file is not a store.
func writeNewStore(dir string, identity persistentlog.Identity, options Options) (err error) {
	f := options.FS
	if err := storedir.WriteFile(f, dir, storedir.IdentityTempName, storeKind.EncodeIdentity(identity)); err != nil {
		return err
	}
	segments := f.PathJoin(dir, segmentDirName)
	if err := f.RemoveAll(segments); err != nil && !isNotExist(err) {
		return err
	}
	if err := f.MkdirAll(segments, storedir.DirMode); err != nil {
		return err
	}
	if err := storedir.SyncDir(f, dir); err != nil {
		return err
	}
	salt, err := newSalt(options.Random)
	if err != nil {
		return err
	}
	seg := &segment{number: 1, salt: salt, path: f.PathJoin(segments, segmentName(1))}
	if options.PrepareSegments > 0 {
		if err := storedir.WriteZeros(f, seg.path, options.nextCapacity(0), true, nil); err != nil {
			return err
		}
	}
	if err := seg.openForWrite(f); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, seg.close()) }()
	b := make([]byte, headerSize)
	segmentHeader{number: 1, salt: salt, store: identity.Store}.encode(b)
	b = beginBatch(b)
	sum := finishBatch(b[headerSize:], salt, headerSize, 1, batchCheckpoint, 0)
	if _, err := seg.file.WriteAt(b, 0); err != nil {
		return err
	}
	if err := seg.file.Sync(); err != nil {
		return err
	}
	if err := storedir.SyncDir(f, segments); err != nil {
		return err
	}
	if err := storedir.CreateSyncMarker(f, dir, identity.Store, 1, sum); err != nil {
		return err
	}
	return storedir.FinishFormat(f, dir)
}

func newSalt(random io.Reader) (uint64, error) {
	var b [8]byte
	if _, err := io.ReadFull(random, b[:]); err != nil {
		return 0, fmt.Errorf("generate segment salt: %w", err)
	}
	return binary.BigEndian.Uint64(b[:]) | 1, nil // The salt is never zero, because unused files contain zeros.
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
	l := &Log{
		dir: dir, segmentDir: options.FS.PathJoin(dir, segmentDirName), options: options,
		fence: storeKind.NewFence(options.Logger), groups: make(map[raft.GroupID]*groupState),
	}
	l.reserve = storedir.NewReserve(options.FS, dir, backgroundBytes(int64(options.SegmentBytes)))
	l.fs = storedir.WithReserve(options.FS, l.reserve, l.fence)
	l.metadataOf = func(id raft.GroupID) *persistentlog.GroupMetadata {
		if g := l.groups[id]; g != nil {
			return g.meta
		}
		return nil
	}
	if err := storeKind.CheckBeforeOpen(l.fs, dir, private, options.Logger); err != nil {
		return nil, err
	}
	if l.lock, err = storeKind.Lock(l.fs, dir); err != nil {
		return nil, err
	}
	l.reserve.Watch(l.lock)
	if err := l.openLocked(); err != nil {
		l.closed.Store(true)
		return nil, errors.Join(err, l.closeWithTimeout())
	}
	l.watchNewest(l.newestSegment())
	l.opened = true
	return l, nil
}

// openLocked performs the steps of Open that require the directory lock. If it fails, the caller closes whatever
// openLocked has opened.
func (l *Log) openLocked() (err error) {
	if l.identity, _, err = storeKind.ReadIdentity(l.fs, l.dir); err != nil {
		return err
	}
	if l.marker, err = storeKind.OpenSyncMarker(l.fs, l.dir, l.identity.Store, l.options.Now); err != nil {
		return err
	}
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	return l.recoverLog()
}

// Identity implements persistentlog.PersistentLog.
func (l *Log) Identity() (persistentlog.Identity, error) { return l.identity, nil }

// SaveNumber returns the sequence number of the last durable save. Numbers increase with each save and are never
// reused.
func (l *Log) SaveNumber() uint64 { return l.lastSaveNumber.Load() }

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
	healthy := l.opened && !l.fence.Failed()
	if healthy && len(l.pendingCompactions) > 0 {
		// Ignore the error here: l.fence records it, and l.fence.Check returns it below.
		_ = l.writeBatch(nil)
	}
	l.spares.close()
	errs := []error{l.direct.close()}
	for _, seg := range l.segments {
		errs = append(errs, seg.close())
	}
	if l.marker != nil {
		o := l.fence.Begin("close", l.marker.Path())
		errs = append(errs, l.marker.Close(healthy && !l.fence.Failed()))
		l.fence.End(o)
	}
	errs = append(errs, l.lock.Close())
	if healthy {
		errs = append(errs, l.fence.Check())
	}
	return l.fence.WrapCloseError(l.dir, errors.Join(errs...))
}

// checkUsable returns an error if the log is closed or has stopped after a failure.
func (l *Log) checkUsable() error {
	if l.closed.Load() {
		return fmt.Errorf("%w: %s", persistentlog.ErrClosed, l.dir)
	}
	return l.fence.Check()
}

// damagedError returns an ErrDamaged that includes the segment directory and recovery advice.
func (l *Log) damagedError(format string, args ...any) error {
	return storedir.Damaged(l.segmentDir, 0, 0, format, args...)
}
