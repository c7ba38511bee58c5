package pebblestate

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"slices"
	"strings"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/record"

	"github.com/oarlock/oarlock/internal/store/pebblefence"
	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
)

// Pebble replays the write-ahead logs that it finds, on top of the tables that its manifest lists, and notices no gap
// between them. So the batches are numbered (design/storage.md#deleted-files). Each adds the key of its own number, and
// deletes that of the batch before it. The key of number 0 stays. A lost batch thus leaves a key too many, or takes the
// key of number 0 with it.

const walSuffix = ".log"

func batchNumberKey(number uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{spaceBatches}, number)
}

// numberBatch marks the batch as the one that follows batch number previous.
func numberBatch(batch *pebble.Batch, previous uint64) error {
	if err := batch.Set(batchNumberKey(previous+1), nil, nil); err != nil {
		return err
	}
	if previous == 0 {
		return batch.Set(batchNumberKey(0), nil, nil)
	}
	// The key was set only once, so this deletion can vanish together with it, and leaves no tombstone in the tables.
	return batch.SingleDelete(batchNumberKey(previous), nil)
}

// batchHistory describes the numbered batches that a state includes.
type batchHistory struct {
	last   uint64 // 0 if there is none
	hasGap bool
}

// readBatchHistory ignores the write-ahead logs if onlyFlushed is true.
func readBatchHistory(db *pebble.DB, onlyFlushed bool) (batchHistory, error) {
	cursor, err := db.NewIter(&pebble.IterOptions{
		LowerBound: []byte{spaceBatches}, UpperBound: []byte{spaceBatches + 1}, OnlyReadGuaranteedDurable: onlyFlushed,
	})
	if err != nil {
		return batchHistory{}, err
	}
	var numbers []uint64
	for cursor.First(); cursor.Valid(); cursor.Next() {
		numbers = append(numbers, binary.BigEndian.Uint64(cursor.Key()[1:]))
	}
	if err := cursor.Close(); err != nil || len(numbers) == 0 {
		return batchHistory{}, err
	}
	return batchHistory{last: numbers[len(numbers)-1], hasGap: len(numbers) != 2 || numbers[0] != 0}, nil
}

// checkFiles runs before Pebble opens the database for writing, which would flush whatever it finds, and delete the tables
// that it does not know. If a write-ahead log is missing, checkFiles returns the database to its flushed state. It sets
// d.lastBatch.
func (d *database) checkFiles() error {
	dir := d.disk.PathJoin(d.dir, databaseName)
	names, err := d.disk.List(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	holdsData := func(name string) bool { return isWAL(name) || isTable(name) }
	if !slices.ContainsFunc(names, holdsData) { // The database is new, or its creation was interrupted.
		return nil
	}
	if err := d.checkManifest(dir); err != nil {
		return err
	}
	all, flushed, err := d.inspectHistory(dir)
	switch {
	case err != nil:
		return err
	case flushed.hasGap:
		return fmt.Errorf("%w: earlier transactions are missing although later ones are present, probably because a file was deleted",
			persistentlog.ErrDamaged)
	case all.hasGap:
		d.lastBatch = flushed.last
		return d.dropWALs(dir, names)
	}
	d.lastBatch = all.last
	return nil
}

func isWAL(name string) bool { return strings.HasSuffix(name, walSuffix) }

// checkManifest fails if the manifest is lost, because Pebble would take the database for a new one.
func (d *database) checkManifest(dir string) (err error) {
	found, err := pebble.Peek(dir, d.disk)
	if err != nil {
		return err
	}
	if !found.Exists {
		return fmt.Errorf("%w: the file %s is missing", persistentlog.ErrDamaged, d.disk.PathJoin(dir, "marker.manifest.*"))
	}
	file, err := d.disk.Open(found.ManifestFilename)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	// Pebble syncs the first record before it creates the marker, so no crash can have torn it.
	_, err = record.NewReader(file, 0).Next()
	if errors.Is(err, io.EOF) || record.IsInvalidRecord(err) {
		return fmt.Errorf("%w: the file %s is empty or was overwritten", persistentlog.ErrDamaged, found.ManifestFilename)
	}
	return err
}

// inspectHistory reads the history with and without the write-ahead logs, and changes no file.
func (d *database) inspectHistory(dir string) (all, flushed batchHistory, err error) {
	options := d.options.Clone()
	options.ReadOnly = true
	d.fence.Attach(options) // A scheduler of compactions serves only one database.
	db, err := pebblefence.Open(dir, options)
	if err != nil {
		return all, flushed, err
	}
	if all, err = readBatchHistory(db, false); err == nil {
		flushed, err = readBatchHistory(db, true)
	}
	return all, flushed, errors.Join(err, db.Close())
}

// dropWALs deletes all write-ahead logs. If a crash interrupts it, the next start checks the remaining ones again.
func (d *database) dropWALs(dir string, names []string) error {
	d.fence.Logger().Warn("a write-ahead log of the state's database was deleted or emptied, so the database returns to an older "+
		"state, and the server executes its log from there; make sure that no job cleans up *.log files in this directory", "dir", dir)
	for _, name := range names {
		if !isWAL(name) {
			continue
		}
		if err := d.disk.Remove(d.disk.PathJoin(dir, name)); err != nil {
			return err
		}
	}
	return storedir.SyncDir(d.disk, dir)
}
