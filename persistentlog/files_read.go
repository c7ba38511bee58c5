package persistentlog

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/oarlock/oarlock/raft"
)

// readFull fills b from the given file offset. If the file ends early, the error matches ErrDamaged.
func readFull(file File, b []byte, at int64) error {
	switch n, err := file.ReadAt(b, at); {
	case n == len(b):
		return nil
	case errors.Is(err, io.EOF):
		return fmt.Errorf("%w: unexpected end of file at byte %d", ErrDamaged, at+int64(n))
	default:
		return err
	}
}

// readPiece reads one piece into buf and verifies its checksum. buf must have capacity for the piece and the checksum.
func readPiece(file File, l fileLayout, piece int64, size int, buf []byte) ([]byte, error) {
	buf = buf[:size+checksumBytes]
	if err := readFull(file, buf, l.pieceOffset(piece)); err != nil {
		return nil, err
	}
	got, want := pieceChecksum(piece, buf[:size]), binary.BigEndian.Uint32(buf[size:])
	if got != want {
		return nil, fmt.Errorf("%w: bytes %d to %d of the snapshot data have checksum %08x, want %08x",
			ErrDamaged, piece*l.pieceBytes, piece*l.pieceBytes+int64(size), got, want)
	}
	return buf[:size], nil
}

// fileReader reads a committed snapshot. It verifies each piece before returning any of its bytes. If reading started
// at offset 0, it also verifies the checksum of the whole snapshot before returning the last piece.
type fileReader struct {
	files  *Files
	name   string
	file   File
	meta   raft.SnapshotMeta
	layout fileLayout

	nextPiece int64  // the number of the next piece to read
	skipBytes int    // the bytes to skip at the start of nextPiece, to reach the requested offset
	buf       []byte // the buffer for one piece and its checksum
	unread    []byte // the bytes of the current piece that Read has not returned yet
	fromStart bool   // true if reading started at offset 0
	checksum  uint32 // the checksum of the bytes read so far, if fromStart is true
	err       error
}

// Read implements io.Reader. If the file is damaged, this call and all later calls return an error that matches
// ErrDamaged.
func (r *fileReader) Read(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	for len(r.unread) == 0 {
		if r.err == nil {
			r.err = r.loadNextPiece()
		}
		if r.err != nil {
			return 0, r.err
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

func (r *fileReader) loadNextPiece() error {
	from := r.nextPiece * r.layout.pieceBytes
	if from >= r.meta.Size {
		return io.EOF
	}
	size := min(r.layout.pieceBytes, r.meta.Size-from)
	if r.buf == nil {
		r.buf = make([]byte, size+checksumBytes)
	}
	b, err := readPiece(r.file, r.layout, r.nextPiece, int(size), r.buf)
	if err != nil {
		return r.files.wrapError("read", r.name, err)
	}
	if r.fromStart {
		r.checksum = crc32.Update(r.checksum, castagnoli, b)
		if from+size == r.meta.Size && r.checksum != r.meta.Checksum {
			return r.files.wrapError("read", r.name, fmt.Errorf("%w: the snapshot data has checksum %08x, want %08x", ErrDamaged, r.checksum, r.meta.Checksum))
		}
	}
	r.nextPiece++
	r.unread, r.skipBytes = b[r.skipBytes:], 0
	return nil
}

// Close closes the reader. If the snapshot was removed while it was open, the last reader to close deletes the file.
func (r *fileReader) Close() error {
	if r.file == nil {
		return nil
	}
	err := r.file.Close()
	r.file, r.unread, r.err = nil, nil, ErrClosed
	return errors.Join(err, r.files.releaseReader(r.name))
}

// Open reads a committed snapshot from the given offset. The offset may equal the snapshot's size.
func (f *Files) Open(meta raft.SnapshotMeta, offset int64) (io.ReadCloser, error) {
	if offset < 0 || offset > meta.Size {
		return nil, fmt.Errorf("persistentlog: snapshot of group %d at index %d: read offset %d is out of range (the "+
			"snapshot has %d bytes)", meta.Group, meta.Index, offset, meta.Size)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	found, err := f.findCommitted(meta)
	if err != nil {
		return nil, err
	}
	file, err := f.fs.Open(found.name, false)
	if err != nil {
		return nil, f.wrapError("open", found.name, err)
	}
	f.openReaders[found.name]++
	r := &fileReader{files: f, name: found.name, file: file, meta: found.meta, layout: found.layout, fromStart: offset == 0}
	r.nextPiece = offset / r.layout.pieceBytes
	r.skipBytes = int(offset % r.layout.pieceBytes)
	return r, nil
}
