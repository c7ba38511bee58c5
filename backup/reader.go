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
	from                   io.Reader
	info                   Info
	frames                 uint64
	framesChecksum         uint32 // the checksum over the checksums of all frames so far
	previousFramesChecksum uint32 // framesChecksum without the latest frame
	bytes                  int64
	buf                    []byte

	unread        []byte // the rest of the current state frame, which Read has not returned yet
	stateBytes    int64
	stateChecksum uint32
	lastIndex     raft.Index // the index of the last entry that was read
	chain         uint64     // the chain hash after that entry

	stateDone bool // the snapshot has been read to its end
	// pendingKind and pendingBody hold the first frame after the snapshot. Read consumes that frame to find the snapshot's
	// end, and saves it for Next.
	pendingKind frameKind
	pendingBody []byte
	ended       bool
	inSet       bool // the backup is part of a set, so more data follows its last frame

	catalog *catalogSearch // nil unless a SetReader reads a backup of only the default group
}

// NewReader reads a backup's metadata and returns a Reader for its contents. For a backup set, the error is ErrSet.
func NewReader(from io.Reader) (*Reader, error) {
	r := &Reader{from: from}
	var head [len(magic) + 1]byte
	n, err := io.ReadFull(from, head[:])
	r.bytes = int64(n)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return nil, err
	}
	switch version := head[len(magic)]; {
	case n > 0 && n < len(head) && string(head[:min(n, len(magic))]) == magic[:min(n, len(magic))]:
		return nil, r.truncatedError()
	case n < len(head) || string(head[:len(magic)]) != magic:
		return nil, ErrFormat
	case version == setVersion:
		return nil, ErrSet
	case version > setVersion:
		return nil, fmt.Errorf("%w: format %d, but this version reads up to %d", ErrVersion, version, setVersion)
	case version != formatVersion:
		return nil, fmt.Errorf("%w: format %d does not exist", ErrDamaged, version)
	}
	kind, body, err := r.readFrame()
	if err != nil {
		return nil, err
	}
	if kind != kindDescription {
		return nil, r.unexpectedFrameError(kind)
	}
	if r.info, err = decodeInfo(body); err != nil {
		return nil, err
	}
	r.lastIndex, r.chain = r.info.Snapshot.Index, r.info.Snapshot.Chain
	return r, nil
}

// Info returns the backup's metadata. Info.Bytes is set once Next has returned io.EOF.
func (r *Reader) Info() Info { return r.info }

// Read implements io.Reader. It reads the bytes of the snapshot.
func (r *Reader) Read(p []byte) (int, error) {
	for len(r.unread) == 0 {
		if r.stateDone {
			return 0, io.EOF
		}
		kind, body, err := r.readFrame()
		if err != nil {
			return 0, err
		}
		if kind != kindState {
			return 0, r.finishState(kind, body)
		}
		r.unread, r.stateBytes, r.stateChecksum = body, r.stateBytes+int64(len(body)), crc32.Update(r.stateChecksum, castagnoli, body)
		r.catalog.addState(body)
		if r.stateBytes > r.info.Snapshot.Size {
			return 0, fmt.Errorf("%w: the snapshot is longer than the backup's metadata specifies", ErrDamaged)
		}
	}
	n := copy(p, r.unread)
	r.unread = r.unread[n:]
	return n, nil
}

// finishState checks the snapshot's size and checksum against the metadata, and saves the following frame for Next.
func (r *Reader) finishState(kind frameKind, body []byte) error {
	if meta := r.info.Snapshot; r.stateBytes != meta.Size || r.stateChecksum != meta.Checksum {
		return fmt.Errorf("%w: the snapshot has %d bytes with checksum %08x, want %d bytes with checksum %08x",
			ErrDamaged, r.stateBytes, r.stateChecksum, meta.Size, meta.Checksum)
	}
	r.stateDone, r.pendingKind, r.pendingBody = true, kind, body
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
	kind, body := r.pendingKind, r.pendingBody
	r.pendingKind, r.pendingBody = 0, nil
	if kind == 0 {
		var err error
		if kind, body, err = r.readFrame(); err != nil {
			return raft.Block{}, err
		}
	}
	switch kind {
	case kindEntries:
		return r.parseBlock(body)
	case kindEnd:
		return raft.Block{}, r.checkEndFrame(body)
	}
	return raft.Block{}, r.unexpectedFrameError(kind)
}

func (r *Reader) parseBlock(body []byte) (raft.Block, error) {
	b, err := raft.ParseBlock(append([]byte(nil), body...))
	if err != nil {
		return raft.Block{}, fmt.Errorf("%w: %w", ErrDamaged, err)
	}
	if b.Group() != r.info.Snapshot.Group || b.First() != r.lastIndex+1 || b.Chain() != r.chain {
		return raft.Block{}, fmt.Errorf("%w: entry %d does not continue the log after entry %d",
			ErrDamaged, b.First(), r.lastIndex)
	}
	r.lastIndex, r.chain = b.Next()-1, b.ChainAfter()
	r.catalog.addBlock(b)
	return b, nil
}

// checkEndFrame verifies the last frame, and that no data follows it.
func (r *Reader) checkEndFrame(body []byte) error {
	var e endFrame
	if err := wire.DecodeClientValue(body, &e); err != nil {
		// The error is not wrapped: it may match io.EOF, which callers would take for the regular end of the backup.
		return fmt.Errorf("%w: %s", ErrDamaged, err.Error())
	}
	if e.Checksum != r.previousFramesChecksum || r.lastIndex != r.info.Last {
		return fmt.Errorf("%w: it contains parts of two backups", ErrDamaged)
	}
	if !r.inSet {
		if err := r.checkNothingFollows(); err != nil {
			return err
		}
	}
	r.info.Bytes, r.ended = r.bytes, true
	return io.EOF
}

// skipToEnd reads and verifies the rest of the backup.
func (r *Reader) skipToEnd() (err error) {
	for err == nil {
		_, err = r.Next()
	}
	if errors.Is(err, io.EOF) {
		return nil
	}
	return err
}

func (r *Reader) checkNothingFollows() error {
	var more [1]byte
	if n, err := io.ReadFull(r.from, more[:]); n > 0 {
		return fmt.Errorf("%w: there are more bytes after the end of the backup", ErrDamaged)
	} else if !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// readFrame reads one frame and verifies its checksum. The body is valid until the next call.
func (r *Reader) readFrame() (frameKind, []byte, error) {
	var head [frameHeaderBytes]byte
	if err := r.readFull(head[:]); err != nil {
		return 0, nil, err
	}
	size := int(binary.BigEndian.Uint32(head[8:]))
	start, isBlock := r.bytes-frameHeaderBytes, frameKind(head[4]) == kindEntries
	impossible := func() error {
		return fmt.Errorf("%w: the section at byte %d has an impossible length, %d", ErrDamaged, start, uint32(size))
	}
	if size > frameBytesMax || size < 0 || !isBlock && size > otherFrameBytesMax {
		return 0, nil, impossible()
	}
	r.buf = append(r.buf[:0], head[4:]...)
	// The length may be corrupt, so the buffer grows only as data arrives.
	for left := size; left > 0; {
		at, step := len(r.buf), min(left, max(stateFrameBytesMax, len(r.buf)))
		r.buf = slices.Grow(r.buf, step)[:at+step]
		if err := r.readFull(r.buf[at:]); err != nil {
			return 0, nil, err
		}
		if left -= step; left > 0 && isBlock { // A block repeats its length in its own header.
			if _, entries, err := raft.ParseBlockHeader(r.buf[8:]); err != nil || raft.BlockHeaderSize+entries != size {
				return 0, nil, impossible()
			}
		}
	}
	if got, want := frameChecksum(r.frames, r.buf), binary.BigEndian.Uint32(head[:]); got != want {
		return 0, nil, fmt.Errorf("%w: bytes %d to %d have checksum %08x, want %08x",
			ErrDamaged, start, r.bytes, got, want)
	}
	r.frames++
	r.previousFramesChecksum, r.framesChecksum = r.framesChecksum, crc32.Update(r.framesChecksum, castagnoli, head[:4])
	return frameKind(head[4]), r.buf[8:], nil
}

// readFull reads exactly len(b) bytes.
func (r *Reader) readFull(b []byte) error {
	n, err := io.ReadFull(r.from, b)
	r.bytes += int64(n)
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return r.truncatedError()
	}
	return err
}

func (r *Reader) truncatedError() error { return fmt.Errorf("%w, after %d bytes", ErrCut, r.bytes) }

func (r *Reader) unexpectedFrameError(kind frameKind) error {
	return fmt.Errorf("%w: the section that ends at byte %d has unexpected type %d", ErrDamaged, r.bytes, kind)
}
