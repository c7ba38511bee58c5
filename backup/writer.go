package backup

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Writer writes a backup. Call Write for the state, then WriteBlock for the log entries, then Close. Writer buffers one
// frame of the file at a time. After an error, discard the output.
type Writer struct {
	to     io.Writer
	info   Info
	frames uint64
	sum    uint32     // of the frames' checksums
	state  int64      // bytes of the state that were written
	crc    uint32     // of them
	at     raft.Index // the last entry that was written
	chain  uint64     // after it
	buf    []byte
}

// NewWriter starts a backup. info.Snapshot must specify the exact size and checksum of the state to be written, and
// info.Last must be the index of the last entry.
func NewWriter(to io.Writer, info Info) (*Writer, error) {
	w := &Writer{to: to, info: info, at: info.Snapshot.Index, chain: info.Snapshot.Chain}
	w.info.Bytes = 0
	if err := w.write(append([]byte(magic), formatVersion)); err != nil {
		return nil, err
	}
	body, err := info.encode()
	if err != nil {
		return nil, err
	}
	return w, w.frame(kindDescription, body)
}

// Write implements io.Writer. It appends bytes of the snapshot.
func (w *Writer) Write(p []byte) (n int, err error) {
	for len(p) > n {
		part := p[n:min(len(p), n+pieceBytes)]
		if w.state+int64(len(part)) > w.info.Snapshot.Size {
			return n, fmt.Errorf("backup: the snapshot is longer than Info.Snapshot.Size (%d bytes)",
				w.info.Snapshot.Size)
		}
		if err := w.frame(kindState, part); err != nil {
			return n, err
		}
		w.state += int64(len(part))
		w.crc = crc32.Update(w.crc, castagnoli, part)
		n += len(part)
	}
	return n, nil
}

// WriteBlock appends a block of log entries. The blocks must be in order and without gaps, beginning with the entry
// after Info.Snapshot.Index.
func (w *Writer) WriteBlock(b raft.Block) error {
	if err := w.checkState(); err != nil {
		return err
	}
	if b.First() != w.at+1 || b.Chain() != w.chain {
		return fmt.Errorf("backup: the block at %d does not continue the log after entry %d", b.First(), w.at)
	}
	if err := w.frame(kindEntries, b.Bytes()); err != nil {
		return err
	}
	w.at, w.chain = b.Next()-1, b.ChainAfter()
	return nil
}

// Close completes the backup and returns its metadata. It does not close the underlying writer.
func (w *Writer) Close() (Info, error) {
	if err := w.checkState(); err != nil {
		return Info{}, err
	}
	if w.at != w.info.Last {
		return Info{}, fmt.Errorf("backup: the last entry is %d, but Info.Last is %d", w.at, w.info.Last)
	}
	body, err := wire.EncodeClientValue(end{Checksum: w.sum})
	if err != nil {
		return Info{}, err
	}
	return w.info, w.frame(kindEnd, body)
}

func (w *Writer) checkState() error {
	if meta := w.info.Snapshot; w.state != meta.Size || w.crc != meta.Checksum {
		return fmt.Errorf("%w: got %d snapshot bytes (checksum %08x), but Info.Snapshot specifies %d (checksum %08x)",
			ErrDamaged, w.state, w.crc, meta.Size, meta.Checksum)
	}
	return nil
}

func (w *Writer) frame(kind frameKind, body []byte) error {
	w.buf = append(w.buf[:0], 0, 0, 0, 0, byte(kind), 0, 0, 0)
	w.buf = binary.BigEndian.AppendUint32(w.buf, uint32(len(body)))
	w.buf = append(w.buf, body...)
	sum := frameChecksum(w.frames, w.buf[4:])
	binary.BigEndian.PutUint32(w.buf, sum)
	w.sum = crc32.Update(w.sum, castagnoli, w.buf[:4])
	w.frames++
	return w.write(w.buf)
}

func (w *Writer) write(b []byte) error {
	n, err := w.to.Write(b)
	w.info.Bytes += int64(n)
	return err
}

// frameChecksum covers the frame's number, so that a frame at the place of another one is noticed.
func frameChecksum(number uint64, rest []byte) uint32 {
	var at [8]byte
	binary.BigEndian.PutUint64(at[:], number)
	return crc32.Update(crc32.Checksum(at[:], castagnoli), castagnoli, rest)
}
