package backup

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"slices"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

// Reader reads a backup. First call Read until it returns io.EOF to get the state. After that, call Next until it
// returns io.EOF to get the log entries. Only then is the backup known to be complete. Reader verifies every byte
// before returning it, and buffers one frame of the file at a time.
type Reader struct {
	from   io.Reader
	info   Info
	frames uint64
	sum    uint32 // of the checksums of all frames
	before uint32 // of all but the latest one
	bytes  int64
	buf    []byte

	piece []byte // what Read has not returned yet
	state int64
	crc   uint32
	at    raft.Index // the last entry that was read
	chain uint64     // after it

	whole bool // the state was read to its end
	// The frame that ended the state, until Next has taken it.
	kind  frameKind
	body  []byte
	ended bool
}

// NewReader reads a backup's metadata and returns a Reader for its contents.
func NewReader(from io.Reader) (*Reader, error) {
	r := &Reader{from: from}
	var head [len(magic) + 1]byte
	n, err := io.ReadFull(from, head[:])
	if r.bytes = int64(n); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, err
	}
	switch version := head[len(magic)]; {
	case n > 0 && n < len(head) && string(head[:min(n, len(magic))]) == magic[:min(n, len(magic))]:
		return nil, r.cut()
	case n < len(head) || string(head[:len(magic)]) != magic:
		return nil, ErrFormat
	case version > formatVersion:
		return nil, fmt.Errorf("%w: format %d, but this version reads %d", ErrVersion, version, formatVersion)
	case version != formatVersion:
		return nil, fmt.Errorf("%w: format %d does not exist", ErrDamaged, version)
	}
	kind, body, err := r.frame()
	if err != nil {
		return nil, err
	}
	if kind != kindDescription {
		return nil, r.misplaced(kind)
	}
	if r.info, err = decodeInfo(body); err != nil {
		return nil, err
	}
	r.at, r.chain = r.info.Snapshot.Index, r.info.Snapshot.Chain
	return r, nil
}

// Info returns the backup's metadata. Info.Bytes is set once Next has returned io.EOF.
func (r *Reader) Info() Info { return r.info }

// Read implements io.Reader. It reads the bytes of the snapshot.
func (r *Reader) Read(p []byte) (int, error) {
	for len(r.piece) == 0 {
		if r.whole {
			return 0, io.EOF
		}
		kind, body, err := r.frame()
		if err != nil {
			return 0, err
		}
		if kind != kindState {
			return 0, r.endState(kind, body)
		}
		r.piece, r.state, r.crc = body, r.state+int64(len(body)), crc32.Update(r.crc, castagnoli, body)
		if r.state > r.info.Snapshot.Size {
			return 0, fmt.Errorf("%w: the snapshot is longer than the backup's metadata specifies", ErrDamaged)
		}
	}
	n := copy(p, r.piece)
	r.piece = r.piece[n:]
	return n, nil
}

// endState compares the state with its description.
func (r *Reader) endState(kind frameKind, body []byte) error {
	if meta := r.info.Snapshot; r.state != meta.Size || r.crc != meta.Checksum {
		return fmt.Errorf("%w: the snapshot has %d bytes with checksum %08x, want %d bytes with checksum %08x",
			ErrDamaged, r.state, r.crc, meta.Size, meta.Checksum)
	}
	r.whole, r.kind, r.body = true, kind, body
	return io.EOF
}

// Next returns the next block of log entries, or io.EOF at the end of the backup. It skips any unread part of the
// state. The caller owns the block.
func (r *Reader) Next() (raft.Block, error) {
	if _, err := io.Copy(io.Discard, r); err != nil {
		return raft.Block{}, err
	}
	if r.ended {
		return raft.Block{}, io.EOF
	}
	kind, body := r.kind, r.body
	r.kind, r.body = 0, nil
	if kind == 0 {
		var err error
		if kind, body, err = r.frame(); err != nil {
			return raft.Block{}, err
		}
	}
	switch kind {
	case kindEntries:
		return r.block(body)
	case kindEnd:
		return raft.Block{}, r.finish(body)
	}
	return raft.Block{}, r.misplaced(kind)
}

func (r *Reader) block(body []byte) (raft.Block, error) {
	b, err := raft.ParseBlock(append([]byte(nil), body...))
	if err != nil {
		return raft.Block{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if b.Group() != r.info.Snapshot.Group || b.First() != r.at+1 || b.Chain() != r.chain {
		return raft.Block{}, fmt.Errorf("%w: entry %d does not continue the log after entry %d",
			ErrDamaged, b.First(), r.at)
	}
	r.at, r.chain = b.Next()-1, b.ChainAfter()
	return b, nil
}

// finish reads the last frame. Nothing may follow it.
func (r *Reader) finish(body []byte) error {
	var e end
	if err := wire.DecodeClientValue(body, &e); err != nil {
		return fmt.Errorf("%w: %s", ErrDamaged, err.Error()) // it may match io.EOF, which means something else here
	}
	if e.Checksum != r.before || r.at != r.info.Last {
		return fmt.Errorf("%w: it contains parts of two backups", ErrDamaged)
	}
	var more [1]byte
	if n, err := io.ReadFull(r.from, more[:]); n > 0 {
		return fmt.Errorf("%w: there are more bytes after the end of the backup", ErrDamaged)
	} else if !errors.Is(err, io.EOF) {
		return err
	}
	r.info.Bytes, r.ended = r.bytes, true
	return io.EOF
}

// frame reads one frame and verifies its checksum. The body is good until the next call.
func (r *Reader) frame() (frameKind, []byte, error) {
	var head [frameHeaderBytes]byte
	if err := r.fill(head[:]); err != nil {
		return 0, nil, err
	}
	size := int(binary.BigEndian.Uint32(head[8:]))
	if size > frameBytesMax || size < 0 {
		return 0, nil, fmt.Errorf("%w: the section at byte %d has an impossible length, %d",
			ErrDamaged, r.bytes-frameHeaderBytes, uint32(size))
	}
	r.buf = append(r.buf[:0], head[4:]...)
	// The length is not trusted before the bytes are there: memory grows with what arrives.
	for left := size; left > 0; {
		at, step := len(r.buf), min(left, max(pieceBytes, len(r.buf)))
		r.buf = slices.Grow(r.buf, step)[:at+step]
		if err := r.fill(r.buf[at:]); err != nil {
			return 0, nil, err
		}
		left -= step
	}
	if got, want := frameChecksum(r.frames, r.buf), binary.BigEndian.Uint32(head[:]); got != want {
		return 0, nil, fmt.Errorf("%w: bytes %d to %d have checksum %08x, want %08x",
			ErrDamaged, r.bytes-frameHeaderBytes-int64(size), r.bytes, got, want)
	}
	r.frames++
	r.before, r.sum = r.sum, crc32.Update(r.sum, castagnoli, head[:4])
	return frameKind(head[4]), r.buf[8:], nil
}

// fill reads exactly len(b) bytes.
func (r *Reader) fill(b []byte) error {
	n, err := io.ReadFull(r.from, b)
	r.bytes += int64(n)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return r.cut()
	}
	return err
}

func (r *Reader) cut() error { return fmt.Errorf("%w, after %d bytes", ErrCut, r.bytes) }

func (r *Reader) misplaced(kind frameKind) error {
	return fmt.Errorf("%w: the section that ends at byte %d has unexpected type %d", ErrDamaged, r.bytes, kind)
}
