package config

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/oarlock/oarlock/backup"
	"github.com/oarlock/oarlock/raft"
)

const (
	// momentsName is a file in the data directory: at which time the log was committed up to which entry. It is
	// outside of the replicated state, because clocks differ, and nothing but backups needs it.
	momentsName = "times"
	momentBytes = 20 // index, nanoseconds since 1970, CRC-32C of both
	// momentPause lies between two of them, so that a state can be restored to within that time.
	momentPause = 10 * time.Second
	// momentsMax is how many there are before the older half is dropped: a week of constant writes.
	momentsMax = 60_000
)

// moments notes the time beside the index.
type moments struct {
	path string
	mu   sync.Mutex
	last raft.Index // the latest that was noted
	size int        // how many there are; -1: not known yet
}

func newMoments(dir string) *moments {
	return &moments{path: filepath.Join(dir, momentsName), size: -1}
}

// note appends one, unless nothing was committed since the latest.
func (m *moments) note(index raft.Index, now time.Time) error {
	m.mu.Lock()
	defer m.mu.Unlock()
	if index == m.last {
		return nil
	}
	if m.size < 0 || m.size >= momentsMax {
		if err := m.shorten(); err != nil {
			return err
		}
	}
	file, err := os.OpenFile(m.path, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return fmt.Errorf("config: %w", err)
	}
	_, err = file.Write(appendMoment(nil, backup.Moment{Index: index, Time: now}))
	if err = errors.Join(err, file.Close()); err != nil {
		m.size = -1 // a part of the record may be there, after which no other one could be read
		return fmt.Errorf("config: %s: %w", m.path, err)
	}
	m.last, m.size = index, m.size+1
	return nil
}

// shorten writes the file anew: without a record that a crash has torn, and without the older half if there are too
// many.
func (m *moments) shorten() error {
	all, err := m.read()
	if err != nil {
		return err
	}
	if len(all) >= momentsMax {
		all = all[len(all)/2:]
	}
	var content []byte
	for _, one := range all {
		content = appendMoment(content, one)
	}
	next := m.path + ".tmp"
	if err := errors.Join(os.WriteFile(next, content, 0o600), os.Rename(next, m.path)); err != nil {
		return fmt.Errorf("config: %w", err)
	}
	m.size = len(all)
	return nil
}

// read returns all that can be read, in their order.
func (m *moments) read() (all []backup.Moment, err error) {
	content, err := os.ReadFile(m.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("config: %w", err)
	}
	for ; len(content) >= momentBytes; content = content[momentBytes:] {
		record := content[:momentBytes]
		if crc32.Checksum(record[:16], castagnoli) == binary.BigEndian.Uint32(record[16:]) {
			nanos := int64(binary.BigEndian.Uint64(record[8:]))
			all = append(all, backup.Moment{Index: raft.Index(binary.BigEndian.Uint64(record)), Time: time.Unix(0, nanos).UTC()})
		}
	}
	return all, nil
}

// between returns those of entries from first to last.
func (m *moments) between(first, last raft.Index) ([]backup.Moment, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	all, err := m.read()
	var found []backup.Moment
	for _, one := range all {
		if one.Index >= first && one.Index <= last {
			found = append(found, one)
		}
	}
	return found, err
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

func appendMoment(b []byte, m backup.Moment) []byte {
	at := len(b)
	b = binary.BigEndian.AppendUint64(b, uint64(m.Index))
	b = binary.BigEndian.AppendUint64(b, uint64(m.Time.UnixNano()))
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b[at:], castagnoli))
}

// noteTimes notes them from now on, and gives them to backups.
func (s *Server) noteTimes(dir string) {
	m := newMoments(dir)
	s.SetBackupTimes(m.between)
	s.accepting.Go(func() { s.noteMoments(m) })
}

// noteMoments notes them until the server ends. What cannot be written is missing in backups, and nothing else depends
// on it.
func (s *Server) noteMoments(m *moments) {
	for failed := false; ; {
		pause := time.Second // until something was committed
		if status, ok := s.GroupStatus(raft.DefaultGroup); ok && status.Commit > 0 {
			pause = momentPause
			err := m.note(status.Commit, time.Now())
			if err != nil && !failed {
				s.logger.Warn("cannot record commit times for backups", "error", err)
			}
			failed = err != nil
		}
		timer := time.NewTimer(pause)
		select {
		case <-timer.C:
		case <-s.Done():
			timer.Stop()
			return
		}
	}
}
