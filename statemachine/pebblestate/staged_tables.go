package pebblestate

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/panics"
)

// A staged table has the name of one of Pebble's temporary files, which Pebble deletes when it opens the database.
const (
	stagedSuffix     = ".dbtmp"
	stagedNameFormat = "temporary.%06d" + stagedSuffix
)

// stagedTables writes sorted keys into tables, and then adds those to the database (design/storage.md#pebble). Each
// byte reaches the disk once. In a batch, it would pass through the write-ahead log, a flush and compactions.
type stagedTables struct {
	db     *database
	paths  []string        // the tables that are not ingested yet
	writer *sstable.Writer // writes the last of paths; nil if that table is finished

	closing  sync.WaitGroup // syncs and closes a full table while the next one is written
	closeErr error          // the error of that; valid once closing is done
}

// add adds a key, which must be greater than all earlier keys.
func (s *stagedTables) add(key, value []byte) error {
	if s.writer == nil {
		if err := s.startTable(); err != nil {
			return err
		}
	}
	if err := s.writer.Set(key, value); err != nil {
		return err
	}
	if s.writer.Raw().EstimatedSize() < uint64(s.db.sizes.StagedBytes) {
		return nil
	}
	return s.startClosing()
}

func (s *stagedTables) startTable() error {
	o := s.db.options
	path := o.FS.PathJoin(s.db.dir, databaseName, fmt.Sprintf(stagedNameFormat, s.db.stagedCount.Add(1)))
	file, err := o.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: s.db.sizes.SyncBytes})
	s.paths = append(s.paths, path)
	s.writer = sstable.NewWriter(objstorageprovider.NewFileWritable(file), o.MakeWriterOptions(0, s.db.TableFormat()))
	return nil
}

// startClosing syncs and closes the open table in the background, if there is one. It first waits for the previous
// table, and returns its error.
func (s *stagedTables) startClosing() error {
	err := s.awaitClosing()
	if w := s.writer; w != nil {
		s.writer = nil
		s.closing.Go(func() {
			defer panics.Recover(func() string { return "close a table" }, &s.closeErr)
			s.closeErr = errors.Join(w.Close(), s.db.err())
		})
	}
	return err
}

func (s *stagedTables) awaitClosing() (err error) {
	s.closing.Wait()
	err, s.closeErr = s.closeErr, nil
	return err
}

// finishTables returns when all tables are synced and closed.
func (s *stagedTables) finishTables() error { return errors.Join(s.startClosing(), s.awaitClosing()) }

// ingest durably adds all keys to the database.
func (s *stagedTables) ingest() error {
	if err := s.finishTables(); err != nil || len(s.paths) == 0 {
		return err
	}
	if err := cmp.Or(s.db.Ingest(context.Background(), s.paths), s.db.err()); err != nil {
		return err
	}
	s.paths = nil
	return nil
}

// discard deletes the tables that were not ingested. It does so even after a failure, because they may have filled the disk.
func (s *stagedTables) discard() error {
	err := s.finishTables()
	for _, path := range s.paths {
		err = errors.Join(err, tableFS{s.db.disk}.Remove(path))
	}
	return err
}
