package limit

import (
	"encoding/binary"
	"fmt"
	"os"
	"path/filepath"

	"github.com/cockroachdb/pebble/v2"
	"golang.org/x/sys/unix"
)

// journal stores a member's batches. append makes the frames durable with one sync. Only one goroutine may use a
// journal.
type journal interface {
	append(first uint64, frames [][]byte) error
	close() error
}

// ringJournal is a fixed-size file that is zero-filled once and then reused as a ring buffer. A sync therefore never has
// to record a new file length or extent.
type ringJournal struct {
	file   *os.File
	size   int64
	offset int64
	buf    []byte
}

func openRingJournal(dir string, size int64) (journal, error) {
	file, err := os.OpenFile(filepath.Join(dir, "ring"), os.O_CREATE|os.O_EXCL|os.O_RDWR, 0o600)
	if err != nil {
		return nil, fmt.Errorf("limit: %w", err)
	}
	zeros := make([]byte, 1<<20)
	for at := int64(0); at < size; at += int64(len(zeros)) {
		if _, err := file.WriteAt(zeros[:min(int64(len(zeros)), size-at)], at); err != nil {
			file.Close()
			return nil, fmt.Errorf("limit: preparing %s: %w", file.Name(), err)
		}
	}
	if err := file.Sync(); err != nil {
		file.Close()
		return nil, fmt.Errorf("limit: preparing %s: %w", file.Name(), err)
	}
	return &ringJournal{file: file, size: size}, nil
}

func (r *ringJournal) append(_ uint64, frames [][]byte) error {
	whole := frames[0]
	if len(frames) > 1 {
		r.buf = r.buf[:0]
		for _, f := range frames {
			r.buf = append(r.buf, f...)
		}
		whole = r.buf
	}
	if r.offset+int64(len(whole)) > r.size {
		r.offset = 0
	}
	if _, err := r.file.WriteAt(whole, r.offset); err != nil {
		return fmt.Errorf("limit: %w", err)
	}
	r.offset += int64(len(whole))
	if err := unix.Fdatasync(int(r.file.Fd())); err != nil {
		return fmt.Errorf("limit: fdatasync of %s: %w", r.file.Name(), err)
	}
	return nil
}

func (r *ringJournal) close() error { return r.file.Close() }

// pebbleJournal stores one Pebble record per batch, and deletes the oldest records beyond a size limit.
type pebbleJournal struct {
	db       *pebble.DB
	retain   int64
	written  int64          // bytes written since the last compaction
	retained []storedRecord // stored records, oldest first
	bytes    int64
}

type storedRecord struct {
	key  uint64
	size int64
}

func openPebbleJournal(dir string, retain int64) (journal, error) {
	db, err := pebble.Open(filepath.Join(dir, "pebble"), &pebble.Options{
		MemTableSize:                64 << 20,
		MemTableStopWritesThreshold: 4,
		Logger:                      silentLogger{},
	})
	if err != nil {
		return nil, fmt.Errorf("limit: %w", err)
	}
	return &pebbleJournal{db: db, retain: retain}, nil
}

func (t *pebbleJournal) append(first uint64, frames [][]byte) error {
	batch := t.db.NewBatch()
	defer batch.Close()
	for i, f := range frames {
		key := first + uint64(i)
		if err := batch.Set(recordKey(key), f, nil); err != nil {
			return fmt.Errorf("limit: %w", err)
		}
		t.retained = append(t.retained, storedRecord{key, int64(len(f))})
		t.bytes += int64(len(f))
		t.written += int64(len(f))
	}
	// Compacting at every write would add one tombstone per batch, so compact only after a quarter of the limit was
	// written.
	if t.bytes > t.retain && t.written > t.retain/4 {
		n := 0
		for ; t.bytes > t.retain && n < len(t.retained)-1; n++ {
			t.bytes -= t.retained[n].size
		}
		if err := batch.DeleteRange(recordKey(0), recordKey(t.retained[n].key), nil); err != nil {
			return fmt.Errorf("limit: %w", err)
		}
		t.retained = append(t.retained[:0], t.retained[n:]...)
		t.written = 0
	}
	if err := batch.Commit(pebble.Sync); err != nil {
		return fmt.Errorf("limit: %w", err)
	}
	return nil
}

func recordKey(n uint64) []byte { return binary.BigEndian.AppendUint64(nil, n) }

func (t *pebbleJournal) close() error { return t.db.Close() }

// silentLogger discards Pebble's log messages. Fatalf still ends the process, as Pebble expects.
type silentLogger struct{}

func (silentLogger) Infof(string, ...any)  {}
func (silentLogger) Errorf(string, ...any) {}
func (silentLogger) Fatalf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "pebble: "+format+"\n", args...)
	os.Exit(1)
}
