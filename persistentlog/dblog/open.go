package dblog

import (
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/workdir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

var storeKind = storedir.Kind{Name: "dblog", Title: storefile.TitleDatabase, Version: 1}

// databaseDirName is the subdirectory of the store that is passed as Place.Dir.
const databaseDirName = "database"

// Options are the settings of a log.
type Options struct {
	// Logger is used to log failures. Default: nothing is logged.
	Logger *slog.Logger
	// FS overrides the file system, for tests. Default: the operating system's file system.
	FS vfs.FS
}

func (o Options) withDefaults() Options {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.FS == nil {
		o.FS = storedir.PrivateFS(vfs.Default)
	}
	return o
}

// Log is an open store. It implements persistentlog.PersistentLog.
type Log struct {
	dir      string
	identity persistentlog.Identity
	fence    *storedir.Fence
	lock     io.Closer

	mu     sync.Mutex // guards the fields below, and is held during calls to the database
	db     Database
	marker *storedir.SyncMarker
	head   headRecord
	groups map[raft.GroupID]*groupState
	closed bool
}

var _ persistentlog.PersistentLog = (*Log)(nil)

// groupState is the in-memory state of one group.
type groupState struct {
	meta                       *persistentlog.GroupMetadata
	endChecksum, stateChecksum uint32 // the checksums of the group's stored records
}

func databasePlace(f vfs.FS, dir string, store raft.StoreID, create bool) Place {
	return Place{Dir: f.PathJoin(dir, databaseDirName), Name: hex.EncodeToString(store[:]), Create: create}
}

// Format creates a store in dir, which must be empty or not exist. If identity.Store is zero, the store gets a random
// id. The error matches ErrFormatted if there is already a store. If Format is interrupted, call it again.
func Format(dir string, identity persistentlog.Identity, open Opener, options Options) (err error) {
	f := options.withDefaults().FS
	if identity, err = storeKind.NewIdentity(identity); err != nil {
		return err
	}
	lock, err := storeKind.Claim(f, dir, databaseDirName, storedir.SyncMarkerName)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	place := databasePlace(f, dir, identity.Store, true)
	for _, step := range []func() error{
		func() error {
			return storedir.WriteFile(f, dir, storedir.IdentityTempName, storeKind.EncodeIdentity(identity))
		},
		func() error { return f.RemoveAll(place.Dir) },
		func() error { return f.MkdirAll(place.Dir, storedir.DirMode) },
		func() error {
			return createDatabase(open, place, headRecord{store: identity.Store, number: 1}.encode())
		},
		func() error { return storedir.SyncDir(f, place.Dir) },
		func() error { return storedir.CreateSyncMarker(f, dir, identity.Store, 1, 0) },
		func() error { return storedir.FinishFormat(f, dir) },
	} {
		if err := step(); err != nil {
			return fmt.Errorf("dblog: cannot format %s: %w", dir, err)
		}
	}
	return nil
}

// createDatabase creates the database and writes its first record. An interrupted Format of the same store may already
// have written that record.
func createDatabase(open Opener, place Place, first Record) (err error) {
	db, err := open(place)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, db.Close()) }()
	found, err := db.Read(Range{makeKey(kindHead, 0, 0), makeKey(kindBlock+1, 0, 0)}, 1)
	if err != nil {
		return err
	}
	if len(found) > 0 && string(found[0].Value) != string(first.Value) {
		return fmt.Errorf("%w: the new database is not empty (give each store its own files or table)", persistentlog.ErrFormatted)
	}
	return db.Write(nil, []Record{first})
}

// Open opens an existing store; it never creates one. Depending on the cause, the error may match ErrNotFormatted,
// ErrFormatVersion, ErrInUse or ErrDamaged from package persistentlog.
func Open(dir string, open Opener, options Options) (_ *Log, err error) {
	private := options.FS == nil
	if private {
		dir = workdir.Pin(dir)
	}
	options = options.withDefaults()
	if err := storeKind.CheckBeforeOpen(options.FS, dir, private, options.Logger); err != nil {
		return nil, err
	}
	l := &Log{dir: dir, fence: storeKind.NewFence(options.Logger), groups: make(map[raft.GroupID]*groupState)}
	if l.lock, err = storeKind.Lock(options.FS, dir); err != nil {
		return nil, err
	}
	if err := l.openLocked(open, options); err != nil {
		return nil, errors.Join(err, l.Close())
	}
	return l, nil
}

func (l *Log) openLocked(open Opener, options Options) (err error) {
	if l.identity, _, err = storeKind.ReadIdentity(options.FS, l.dir); err != nil {
		return err
	}
	if l.marker, err = storeKind.OpenSyncMarker(options.FS, l.dir, l.identity.Store, time.Now); err != nil {
		return err
	}
	db, err := open(databasePlace(options.FS, l.dir, l.identity.Store, false))
	if err != nil {
		return fmt.Errorf("dblog: cannot open the database of %s: %w", l.dir, err)
	}
	l.db = db
	if err := l.readGroups(); err != nil {
		return err
	}
	lost, err := l.marker.CheckAndRecordLoss(l.dir, l.head.number)
	if err != nil {
		l.fence.Fail("write", l.marker.Path(), err)
		return l.fence.Check()
	}
	if lost != nil {
		options.Logger.Error("acknowledged saves are missing from the database", "error", lost)
		seen, _ := l.marker.Newest()
		l.head.number = max(l.head.number, seen)
	}
	// A killed process may have left a transaction that is readable but not durable. Commit an empty transaction to
	// make it durable before the server relies on it.
	return l.commitTransaction(new(transaction))
}

// readGroups reads and verifies all records except the blocks.
func (l *Log) readGroups() error {
	var sum uint64
	states := make(map[raft.GroupID]*persistentlog.State)
	for r, err := range l.scanRecords(Range{makeKey(kindHead, 0, 0), makeKey(kindBlock, 0, 0)}, readBytesMax) {
		if err != nil {
			return err
		}
		id := raft.GroupID(binary.BigEndian.Uint64(r.Key[1:]))
		content, seal, ok := verifyChecksum(r)
		if !ok {
			return storedir.Damaged(l.dir, id, 0, "the checksum of the record with key %x does not match", r.Key)
		}
		if r.Key[0] != kindHead && states[id] == nil {
			states[id], l.groups[id] = new(persistentlog.State), new(groupState)
		}
		switch r.Key[0] {
		case kindHead:
			l.head = content.readHead()
		case kindEnd:
			content.readEnd(states[id])
			l.groups[id].endChecksum, sum = seal, sum+uint64(seal)
		case kindState:
			content.readState(states[id])
			l.groups[id].stateChecksum, sum = seal, sum+uint64(seal)
		}
		if content.err != nil {
			return storedir.Damaged(l.dir, id, 0, "key %x: %w", r.Key, content.err)
		}
	}
	switch {
	case l.head.number == 0:
		return storedir.Damaged(l.dir, 0, 0, "the database is empty or has lost its first record")
	case l.head.store != l.identity.Store:
		return fmt.Errorf("dblog: %s contains store %s, but the database belongs to store %s (use the database that "+
			"was created with this directory)",
			l.dir, l.identity.Store, l.head.store)
	case l.head.checksumTotal != sum:
		return storedir.Damaged(l.dir, 0, 0, "the database has lost a record, or has stored only a part of a transaction")
	}
	for id, state := range states {
		metadata, err := persistentlog.NewGroupMetadata(*state)
		if err != nil {
			return storedir.Damaged(l.dir, id, 0, "%w", err)
		}
		l.groups[id].meta = metadata
	}
	return nil
}

// Identity implements persistentlog.PersistentLog.
func (l *Log) Identity() (persistentlog.Identity, error) { return l.identity, nil }

// Close implements persistentlog.PersistentLog. A second Close does nothing.
func (l *Log) Close() (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.closed {
		return nil
	}
	l.closed = true
	if l.db != nil {
		err = l.db.Close()
	}
	if l.marker != nil {
		err = errors.Join(err, l.marker.Close(!l.fence.Failed()))
	}
	return l.fence.WrapCloseError(l.dir, errors.Join(err, l.lock.Close()))
}

// checkUsable returns an error if the log is closed or has stopped after a failure.
func (l *Log) checkUsable() error {
	if l.closed {
		return fmt.Errorf("%w: %s", persistentlog.ErrClosed, l.dir)
	}
	return l.fence.Check()
}
