package datadir

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"os"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

const (
	// TimesInterval is the time between two records, and so the accuracy of a restore to a point in time.
	TimesInterval = 10 * time.Second
	// timeRecordBytes is the size of a record: an index, nanoseconds since 1970, and the CRC-32C of both.
	timeRecordBytes = 20
	// timeRecordsMax is the number of records at which the older half is dropped: a week of constant writes.
	timeRecordsMax = 60_000
)

// CommitTimes records the wall time at which the log was committed up to an index. The records are not part of the
// replicated state, because clocks differ between servers and only backups need them.
type CommitTimes struct {
	path  string
	mu    sync.Mutex
	last  raft.Index // the index of the latest record
	count int        // the number of records in the file, or -1 if unknown
}

// CommitTimes returns the directory's record of commit times.
func (d Dir) CommitTimes() *CommitTimes { return &CommitTimes{path: d.Path(TimesName), count: -1} }

// Record appends a record, unless nothing was committed since the latest one.
func (t *CommitTimes) Record(index raft.Index, now time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if index == t.last {
		return nil
	}
	if t.count < 0 || t.count >= timeRecordsMax {
		if err := t.rewrite(); err != nil {
			return err
		}
	}
	file, err := os.OpenFile(t.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = file.Write(appendTimeRecord(nil, backup.Moment{Index: index, Time: now}))
	if err = errors.Join(err, file.Close()); err != nil {
		t.count = -1 // A partial record would misalign all later ones, so the next call rewrites the file.
		return err
	}
	t.last, t.count = index, t.count+1
	return nil
}

// rewrite replaces the file. It drops a record that a crash has torn, and the older half if there are too many records.
func (t *CommitTimes) rewrite() error {
	all, err := t.read()
	if err != nil {
		return err
	}
	if len(all) >= timeRecordsMax {
		all = all[len(all)/2:]
	}
	var content []byte
	for _, one := range all {
		content = appendTimeRecord(content, one)
	}
	next := t.path + ".tmp"
	if err := errors.Join(os.WriteFile(next, content, 0o600), os.Rename(next, t.path)); err != nil {
		return err
	}
	t.count = len(all)
	return nil
}

// read returns all records with a correct checksum, oldest first.
func (t *CommitTimes) read() (all []backup.Moment, err error) {
	content, err := os.ReadFile(t.path)
	if ignoreMissing(err) != nil {
		return nil, err
	}
	for ; len(content) >= timeRecordBytes; content = content[timeRecordBytes:] {
		record := content[:timeRecordBytes]
		if crc32.Checksum(record[:16], castagnoli) == binary.BigEndian.Uint32(record[16:]) {
			nanos := int64(binary.BigEndian.Uint64(record[8:]))
			all = append(all, backup.Moment{Index: raft.Index(binary.BigEndian.Uint64(record)), Time: time.Unix(0, nanos).UTC()})
		}
	}
	return all, nil
}

// Between returns the records for the indexes from first to last, both included.
func (t *CommitTimes) Between(first, last raft.Index) ([]backup.Moment, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	all, err := t.read()
	var found []backup.Moment
	for _, one := range all {
		if one.Index >= first && one.Index <= last {
			found = append(found, one)
		}
	}
	return found, err
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func appendTimeRecord(b []byte, m backup.Moment) []byte {
	at := len(b)
	b = binary.BigEndian.AppendUint64(b, uint64(m.Index))
	b = binary.BigEndian.AppendUint64(b, uint64(m.Time.UnixNano()))
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b[at:], castagnoli))
}
