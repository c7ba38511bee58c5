package pebblestate

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/objstorage/objstorageprovider"
	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A staged table has the name of one of Pebble's temporary files, which Pebble deletes when it opens the database.
const (
	stagedSuffix     = ".dbtmp"
	stagedNameFormat = "temporary.%06d" + stagedSuffix
)

// stagedTables writes sorted keys into tables, and then adds those to the database (decision 122). Each byte reaches the
// disk once. In a batch, it would pass through the write-ahead log, a flush and compactions.
type stagedTables struct {
	db     *database
	paths  []string        // the tables that are not ingested yet
	writer *sstable.Writer // writes the last of paths; nil if that table is finished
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
	if int64(s.writer.Raw().EstimatedSize()) < s.db.options.TargetFileSizes[0] {
		return nil
	}
	return s.finishTable()
}

func (s *stagedTables) startTable() error {
	o := s.db.options
	path := o.FS.PathJoin(s.db.dir, databaseName, fmt.Sprintf(stagedNameFormat, len(s.paths)))
	file, err := o.FS.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: o.BytesPerSync})
	s.paths = append(s.paths, path)
	s.writer = sstable.NewWriter(objstorageprovider.NewFileWritable(file), o.MakeWriterOptions(0, s.db.TableFormat()))
	return nil
}

// finishTable syncs and closes the open table, if there is one.
func (s *stagedTables) finishTable() error {
	w := s.writer
	if s.writer = nil; w == nil {
		return nil
	}
	return errors.Join(w.Close(), s.db.err())
}

// ingest durably adds all keys to the database.
func (s *stagedTables) ingest() error {
	if err := s.finishTable(); err != nil || len(s.paths) == 0 {
		return err
	}
	// Sync the earlier transactions first. A crash could otherwise keep these tables but lose the previous restore's switch.
	// Their keys would then be two generations ahead, where Open does not delete them, and would join a later state.
	if err := s.db.LogData(nil, pebble.Sync); err != nil {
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
	err := s.finishTable()
	for _, path := range s.paths {
		err = errors.Join(err, tableFS{s.db.disk}.Remove(path))
	}
	return err
}
