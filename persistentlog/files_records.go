package persistentlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/oarlock/oarlock/raft"
)

// Records is an optional interface of a Snapshots store. It keeps small values that belong to one replica and are not
// replicated, such as the name of the application. Without it, the server forgets these values at a restart,
// and does not help a leader to get a lease.
//
// A name has 1 to 64 lower-case letters, digits and underscores. All methods may be called from any goroutine.
type Records interface {
	// ReadRecord returns a record's value. The error matches ErrNoRecord if the record does not exist, and ErrDamaged
	// if it is damaged.
	ReadRecord(group raft.GroupID, name string) ([]byte, error)

	// WriteRecord creates or replaces a record of at most RecordBytesMax bytes. When it returns nil, the value is
	// durable. After an error or a crash, the record has either its previous value or the new one.
	WriteRecord(group raft.GroupID, name string, value []byte) error

	// DeleteRecord removes a record durably. If the record does not exist, it does nothing.
	DeleteRecord(group raft.GroupID, name string) error
}

var _ Records = (*Files)(nil)

// RecordBytesMax is the maximum size of a record's value.
const RecordBytesMax = 1 << 20

// ErrNoRecord means that there is no such record. It matches fs.ErrNotExist too.
var ErrNoRecord = fmt.Errorf("persistentlog: no such record: %w", fs.ErrNotExist)

// A record's file is named NAME-GENERATION.record. FS.Rename cannot replace a file, so each write creates the next
// generation, and only the highest generation is read. The file contains the magic, the value and a checksum.
const (
	recordMagic     = "oarrecd\x01" // The last byte is the format version.
	suffixRecord    = ".record"
	suffixRecordNew = ".record-new" // a record that is being written
)

func recordFile(group raft.GroupID, name string, generation uint64) string {
	return fmt.Sprintf("%s/%s-%016x%s", groupDir(group), name, generation, suffixRecord)
}

// recordChecksum returns the checksum of b. It also covers the group and the record's name, so that a file copied from
// another group or record is detected.
func recordChecksum(group raft.GroupID, name string, b []byte) uint32 {
	return crc32.Update(crc32.Checksum([]byte(groupDir(group)+"/"+name), castagnoli), castagnoli, b)
}

// listRecord returns the generations of a record, oldest first.
func (f *Files) listRecord(group raft.GroupID, name string) ([]uint64, error) {
	if name == "" || len(name) > 64 || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz0123456789_") != "" {
		return nil, fmt.Errorf("persistentlog: invalid record name %q: use 1 to 64 lower-case letters, digits and underscores", name)
	}
	files, err := f.fs.List(groupDir(group))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, f.recordError("list", groupDir(group), err)
	}
	var generations []uint64
	for _, file := range files {
		generation, err := strconv.ParseUint(strings.TrimSuffix(strings.TrimPrefix(file, name+"-"), suffixRecord), 16, 64)
		if err == nil && recordFile(group, name, generation) == groupDir(group)+"/"+file {
			generations = append(generations, generation)
		}
	}
	slices.Sort(generations)
	return generations, nil
}

// lockRecords serializes the use of a group's record files. The groups share a few locks, which also limits the number
// of open files.
func (f *Files) lockRecords(group raft.GroupID) (unlock func()) {
	mu := &f.recordLocks[uint64(group)%uint64(len(f.recordLocks))]
	mu.Lock()
	return mu.Unlock
}

// ReadRecord implements Records.
func (f *Files) ReadRecord(group raft.GroupID, name string) ([]byte, error) {
	if isPacked(group, name) {
		if value, err := f.packOf(group).read(packKey(group, name)); value != nil || err != nil {
			return value, err
		}
	}
	defer f.lockRecords(group)()
	return f.readOwnFile(group, name)
}

// readOwnFile reads a record that is not in a pack.
func (f *Files) readOwnFile(group raft.GroupID, name string) ([]byte, error) {
	generations, err := f.listRecord(group, name)
	if err != nil {
		return nil, err
	}
	if len(generations) == 0 {
		return nil, fmt.Errorf("%w: %s of group %d", ErrNoRecord, name, group)
	}
	path := recordFile(group, name, slices.Max(generations))
	b, err := f.readRecordFile(path)
	if err != nil {
		return nil, f.recordError("read", path, err)
	}
	end, version := len(b)-checksumBytes, len(recordMagic)-1
	switch {
	case binary.BigEndian.Uint32(b[end:]) != recordChecksum(group, name, b[:end]):
		return nil, f.recordError("read", path, fmt.Errorf("%w: the checksum does not match", ErrDamaged))
	case string(b[:len(recordMagic)]) != recordMagic:
		return nil, f.recordError("read", path, fmt.Errorf("%w: unsupported version %d", ErrFormatVersion, b[version]))
	}
	return b[len(recordMagic):end], nil
}

func (f *Files) readRecordFile(path string) (b []byte, err error) {
	file, err := f.fs.Open(path, false)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	size, err := file.Size()
	if err != nil {
		return nil, err
	}
	if value := size - int64(len(recordMagic)) - checksumBytes; value < 0 || value > RecordBytesMax {
		return nil, fmt.Errorf("%w: a record cannot have %d bytes", ErrDamaged, size)
	}
	b = make([]byte, size)
	return b, readFull(file, b, 0)
}

// WriteRecord implements Records.
func (f *Files) WriteRecord(group raft.GroupID, name string, value []byte) error {
	if len(value) > RecordBytesMax {
		return fmt.Errorf("persistentlog: record %s of group %d has %d bytes, the maximum is %d", name, group, len(value), RecordBytesMax)
	}
	packed := isPacked(group, name)
	if packed && len(value) <= packValueMax {
		return f.packOf(group).write(packKey(group, name), append([]byte{}, value...))
	}
	defer f.lockRecords(group)()
	if err := f.writeOwnFile(group, name, value); err != nil || !packed {
		return err
	}
	return f.packOf(group).write(packKey(group, name), nil)
}

func (f *Files) writeOwnFile(group raft.GroupID, name string, value []byte) error {
	generations, err := f.listRecord(group, name)
	if err != nil {
		return err
	}
	dir := groupDir(group)
	temporary, path := dir+"/"+name+suffixRecordNew, recordFile(group, name, slices.Max(append(generations, 0))+1)
	b := append([]byte(recordMagic), value...)
	b = binary.BigEndian.AppendUint32(b, recordChecksum(group, name, b))
	for _, step := range []func() error{
		func() error { return f.fs.Mkdir(dir) },
		func() error { return f.fs.SyncDir(".") },
		func() error { return f.writeRecordFile(temporary, b) },
		func() error { return f.fs.Rename(temporary, path) },
		func() error { return f.fs.SyncDir(dir) },
	} {
		if err := step(); err != nil {
			return f.recordError("write", path, err)
		}
	}
	for _, generation := range generations {
		// The error can be ignored: an older generation is never read, and the next write or deletion removes it.
		_ = f.fs.Remove(recordFile(group, name, generation))
	}
	return nil
}

func (f *Files) writeRecordFile(path string, b []byte) (err error) {
	if err := f.fs.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) { // Remove any file left by a crash.
		return err
	}
	file, err := f.fs.Create(path)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, file.Close()) }()
	if _, err := file.WriteAt(b, 0); err != nil {
		return err
	}
	return file.Sync()
}

// DeleteRecord implements Records.
func (f *Files) DeleteRecord(group raft.GroupID, name string) error {
	defer f.lockRecords(group)()
	// Delete the record's separate file before its pack entry. That file may hold an older value, which a crash in between
	// would otherwise make visible.
	if err := f.deleteOwnFile(group, name); err != nil || !isPacked(group, name) {
		return err
	}
	return f.packOf(group).write(packKey(group, name), nil)
}

func (f *Files) deleteOwnFile(group raft.GroupID, name string) error {
	generations, err := f.listRecord(group, name)
	if err != nil {
		return err
	}
	dir := groupDir(group)
	for _, generation := range generations {
		// Sync before each removal, so that older generations are durably removed first. Otherwise a crash could bring an
		// older value back.
		if err := f.fs.SyncDir(dir); err != nil {
			return f.recordError("sync", dir, err)
		}
		if err := f.fs.Remove(recordFile(group, name, generation)); err != nil {
			return f.recordError("remove", recordFile(group, name, generation), err)
		}
	}
	// Sync even if nothing was removed: an earlier deletion may have failed just before this step.
	if err := f.fs.SyncDir(dir); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f.recordError("sync", dir, err)
	}
	return nil
}

func (f *Files) recordError(what, name string, err error) error {
	return fmt.Errorf("persistentlog: cannot %s record %s: %w", what, filepath.Join(f.dir, name), err)
}
