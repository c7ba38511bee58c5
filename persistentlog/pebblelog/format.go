package pebblelog

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/persistentlog"
)

// FormatVersion is the version of the format on disk. A store with a newer version is refused.
const FormatVersion = 1

const pebbleDirName = "pebble"

// storeKind distinguishes this log's directories from those of other logs.
var storeKind = storedir.Kind{Name: "pebblelog", Title: storefile.TitlePebble, Version: FormatVersion}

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
	options.WALPrepareBytes = 0
	fence := pebblefence.New(storeKind, options.Logger)
	f := fence.Guard(options.FS)
	lock, err := storeKind.Claim(options.FS, dir, pebbleDirName, storedir.SyncMarkerName)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }()
	if err := writeNewStore(f, fence, dir, identity, options); err != nil {
		return fmt.Errorf("pebblelog: cannot format %s: %w", dir, err)
	}
	if err := fence.Check(); err != nil {
		return fmt.Errorf("pebblelog: cannot format %s: %w", dir, err)
	}
	return nil
}

// writeNewStore creates the files of an empty store. The identity file is renamed into place last, because a directory
// without that file is not a store.
func writeNewStore(f vfs.FS, fence *pebblefence.Fence, dir string, identity persistentlog.Identity, options Options) error {
	text := storeKind.EncodeIdentity(identity)
	if err := storedir.WriteFile(f, dir, storedir.IdentityTempName, text); err != nil {
		return err
	}
	path := f.PathJoin(dir, pebbleDirName)
	if err := f.RemoveAll(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// Open the database twice, to get a write-ahead log in the current format. Pebble creates a database in its oldest format and
	// then upgrades it, but the first write-ahead log keeps the old format, in which damage looks like the end of the log.
	db, err := openPebble(&damageLocator{fs: f, dir: path}, options.pebbleOptions(f, fence))
	if err != nil {
		return err
	}
	if err := db.Close(); err != nil {
		return err
	}
	if db, err = openPebble(&damageLocator{fs: f, dir: path}, options.pebbleOptions(f, fence)); err != nil {
		return err
	}
	if err := errors.Join(writeStoreRecord(db, text), db.Close()); err != nil {
		return err
	}
	if err := storedir.CreateSyncMarker(f, dir, identity.Store, 1, 0); err != nil {
		return err
	}
	// If a write above failed, the fence skips this step, and Format reports the failure.
	return storedir.FinishFormat(f, dir)
}

// writeStoreRecord stores a copy of the identity in the database, so that Open detects a database from a different
// store.
func writeStoreRecord(db *pebble.DB, identity []byte) (err error) {
	batch := db.NewBatch()
	defer func() { err = errors.Join(err, batch.Close()) }()
	if err := appendSaveRange(batch, 0, 1); err != nil {
		return err
	}
	k := makeKey(0, kindStore, 0)
	if err := batch.Set(k[:], appendChecksum(k, identity), nil); err != nil {
		return err
	}
	return commitBatch(batch)
}

// diskFormat is the Pebble format version of a store. It is pinned because the application chooses the version of
// Pebble: upgrading Pebble alone must not convert a store, or the previous build of the application could no longer
// open it. docs/dev/internal-formats.md describes how to raise the version.
const diskFormat = pebble.FormatValueSeparation
