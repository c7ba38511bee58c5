package hashicorp

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"
)

// boltLog is the log of raft-boltdb, opened for reading. Versions 1 and 2 of that module have the same layout: a bucket
// that maps big-endian indexes to entries in MessagePack.
type boltLog struct {
	path    string
	file    *os.File // the bolt file; once db is open, db.Close closes it
	db      *bbolt.DB
	tx      *bbolt.Tx
	entries *bbolt.Bucket
	last    uint64 // the index of the last entry; 0 if there is none
}

const usualLogName = "raft.db"

var errNoLog = errors.New("it is not a log of raft-boltdb")

// findBoltLog opens the one file in dir that has log entries. Applications choose the names, and many keep the term and
// the vote in a second file of the same kind, whose log is empty.
func findBoltLog(dir string) (found *boltLog, err error) {
	files, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}
	for _, file := range files {
		path := filepath.Join(dir, file.Name())
		if isBolt, err := hasBoltMagic(path); err == nil && !isBolt {
			continue
		}
		log, err := openBoltLog(path)
		switch {
		case errors.Is(err, errNoLog):
		case err != nil:
			found.close()
			return nil, err
		case log.last == 0:
			log.close()
		case found != nil:
			found.close()
			log.close()
			return nil, fmt.Errorf("both %s and %s hold log entries: set ImportOptions.LogFile", found.path, path)
		default:
			found = log
		}
	}
	if found != nil {
		return found, nil
	}
	// Accept an empty log only under its usual name. Any other empty file may be the server's second bolt file, beside
	// a log that is missing or unrecognizable.
	if found, err = openBoltLog(filepath.Join(dir, usualLogName)); errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("no bolt file in %s holds log entries: if the log is elsewhere or empty, set ImportOptions.LogFile; "+
			"if it is a log of raft-wal, convert it first (see docs/go/hashicorp.md)", dir)
	}
	return found, err
}

// hasBoltMagic reports whether path is a regular file that begins as a bolt file does.
func hasBoltMagic(path string) (bool, error) {
	const magic = 0xed0cdaed
	var head [pageHeaderBytes + 4]byte
	if info, err := os.Stat(path); err != nil || !info.Mode().IsRegular() || info.Size() < int64(len(head)) {
		return false, err
	}
	file, err := os.Open(path)
	if err != nil {
		return false, err
	}
	defer file.Close() //nolint:errcheck // The file was only read.
	_, err = file.ReadAt(head[:], 0)
	return binary.NativeEndian.Uint32(head[pageHeaderBytes:]) == magic, err
}

// openBoltLog opens a log read-only, with a shared lock. That fails while the server runs, because it holds an exclusive lock.
func openBoltLog(path string) (*boltLog, error) {
	l := &boltLog{path: path}
	if isBolt, err := hasBoltMagic(path); err != nil {
		return nil, err
	} else if !isBolt {
		return nil, l.damaged("it does not begin as a bolt file does")
	}
	if err := l.guard(l.open); err != nil {
		l.close()
		return nil, err
	}
	return l, nil
}

func (l *boltLog) open() (err error) {
	l.db, err = bbolt.Open(l.path, 0, &bbolt.Options{
		ReadOnly: true, Timeout: time.Millisecond,
		OpenFile: func(name string, flag int, mode os.FileMode) (_ *os.File, err error) {
			l.file, err = os.OpenFile(name, flag, mode)
			return l.file, err
		},
	})
	if errors.Is(err, bolterrors.ErrTimeout) {
		return fmt.Errorf("%w: %s is locked; stop all servers of the old cluster first", ErrRunning, l.path)
	} else if err != nil {
		return l.damaged("%v", err)
	}
	if l.tx, err = l.db.Begin(false); err != nil {
		return l.damaged("%v", err)
	}
	if err := l.checkPages(l.tx.Cursor().Bucket()); err != nil {
		return err
	}
	if l.entries = l.tx.Bucket([]byte("logs")); l.entries == nil || l.tx.Bucket([]byte("conf")) == nil {
		return fmt.Errorf("%s: %w: set ImportOptions.LogFile to the right file", l.path, errNoLog)
	}
	if err := l.checkPages(l.entries); err != nil {
		return err
	}
	if key, _ := l.entries.Cursor().Last(); key != nil {
		if len(key) != 8 || binary.BigEndian.Uint64(key) == 0 {
			return l.damaged("the key of its last entry is invalid")
		}
		l.last = binary.BigEndian.Uint64(key)
	}
	return nil
}

// close releases the file and its lock. It does nothing if l is nil. It ignores errors, because the file was only read.
func (l *boltLog) close() {
	switch {
	case l == nil:
	case l.db != nil:
		if l.tx != nil {
			_ = l.tx.Rollback()
		}
		_ = l.db.Close()
	case l.file != nil:
		_ = l.file.Close()
	}
}

func (l *boltLog) damaged(format string, args ...any) error {
	return fmt.Errorf("%w: log %s: %s; leave this server out, or use another copy of its directory",
		ErrDamaged, l.path, fmt.Sprintf(format, args...))
}

// guard calls read, and converts panics and memory faults into errors. A damaged file can cause both in bbolt.
func (l *boltLog) guard(read func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if r := recover(); r != nil {
			err = l.damaged("%v", r)
		}
	}()
	return read()
}

// each visits the entries from an index on, in order.
func (l *boltLog) each(from uint64, visit func(*raft.Log) error) error {
	return l.guard(func() error {
		// Scan all keys from the start, because Seek could skip entries if a key is damaged.
		cursor, previous := l.entries.Cursor(), uint64(0)
		for key, value := cursor.First(); key != nil; key, value = cursor.Next() {
			if len(key) != 8 || binary.BigEndian.Uint64(key) <= previous {
				return l.damaged("the key after that of entry %d is invalid", previous)
			}
			if previous = binary.BigEndian.Uint64(key); previous < from {
				continue
			}
			log, err := l.decode(previous, value)
			if err == nil {
				err = visit(log)
			}
			if err != nil {
				return err
			}
		}
		return nil
	})
}

// get returns an entry, or nil if the log does not have it.
func (l *boltLog) get(index uint64) (log *raft.Log, err error) {
	err = l.guard(func() (err error) {
		if value := l.entries.Get(binary.BigEndian.AppendUint64(nil, index)); value != nil {
			log, err = l.decode(index, value)
		}
		return err
	})
	return log, err
}

func (l *boltLog) decode(index uint64, value []byte) (*raft.Log, error) {
	log := new(raft.Log)
	switch err := decodeMessagePack(value, log); {
	case err != nil:
		return nil, l.damaged("entry %d cannot be decoded: %v", index, err)
	case log.Index != index || log.Term == 0 || log.Type > raft.LogConfiguration:
		return nil, l.damaged("entry %d has the index %d, the term %d and the type %d", index, log.Index, log.Term, log.Type)
	}
	return log, nil
}

// messagePack refuses unknown fields, because a damaged name would otherwise just leave its field empty.
var messagePack = func() *codec.MsgpackHandle {
	handle := new(codec.MsgpackHandle)
	handle.ErrorIfNoField = true
	return handle
}()

// decodeMessagePack decodes exactly one value. It copies the data, so the result stays valid after the bolt file is unmapped.
func decodeMessagePack(encoded []byte, into any) error {
	from := bytes.NewReader(encoded)
	if err := codec.NewDecoder(from, messagePack).Decode(into); err != nil {
		return err
	}
	if from.Len() > 0 {
		return fmt.Errorf("%d bytes follow the value", from.Len())
	}
	return nil
}

// The layout of a bolt page: an id, flags, a count of elements and a count of further pages, and then the elements. The
// last 8 bytes of a branch's element are the id of a child.
const (
	pageHeaderBytes  = 16
	pageElementBytes = 16
	branchFlag       = 1
	leafFlag         = 2
)

// checkPages returns an error unless a bucket's pages form a tree within the file. bbolt follows a cycle until the
// stack overflows, which no program can recover from.
func (l *boltLog) checkPages(bucket *bbolt.Bucket) error {
	if bucket.Root() == 0 { // The bucket is stored within its parent's page.
		return nil
	}
	order, pageBytes := binary.NativeEndian, int64(l.db.Info().PageSize)
	seen := make(map[uint64]bool)
	for todo := []uint64{uint64(bucket.Root())}; len(todo) > 0; todo = todo[1:] {
		id, header := todo[0], make([]byte, pageHeaderBytes)
		if seen[id] || id >= uint64(l.tx.Size()/pageBytes) {
			return l.damaged("page %d is used twice, or does not exist", id)
		}
		seen[id] = true
		if _, err := l.file.ReadAt(header, int64(id)*pageBytes); err != nil {
			return l.damaged("page %d cannot be read: %v", id, err)
		}
		flags, count := order.Uint16(header[8:]), int(order.Uint16(header[10:]))
		if order.Uint64(header) != id || flags != leafFlag && (flags != branchFlag || count == 0) {
			return l.damaged("page %d has an invalid header", id)
		}
		if flags == leafFlag {
			continue
		}
		elements := make([]byte, count*pageElementBytes)
		if _, err := l.file.ReadAt(elements, int64(id)*pageBytes+pageHeaderBytes); err != nil {
			return l.damaged("page %d cannot be read: %v", id, err)
		}
		for i := range count {
			todo = append(todo, order.Uint64(elements[i*pageElementBytes+8:]))
		}
	}
	return nil
}
