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
	to             io.Writer
	info           Info
	frames         uint64
	framesChecksum uint32     // the checksum over the checksums of all frames so far
	stateBytes     int64      // the number of snapshot bytes written
	stateChecksum  uint32     // the checksum of those bytes
	lastIndex      raft.Index // the index of the last entry that was written
	chain          uint64     // the chain hash after that entry
	buf            []byte
}

// NewWriter starts a backup. info.Snapshot must specify the exact size and checksum of the state to be written, and
// info.Last must be the index of the last entry.
func NewWriter(to io.Writer, info Info) (*Writer, error) {
	w := &Writer{to: to, info: info, lastIndex: info.Snapshot.Index, chain: info.Snapshot.Chain}
	w.info.Bytes = 0
	if err := w.write(append([]byte(magic), formatVersion)); err != nil {
		return nil, err
	}
	body, err := info.encode()
	if err != nil {
		return nil, err
	}
	return w, w.writeFrame(kindDescription, body)
}

// Write implements io.Writer. It appends bytes of the snapshot.
func (w *Writer) Write(p []byte) (n int, err error) {
	for len(p) > n {
		part := p[n:min(len(p), n+stateFrameBytesMax)]
		if w.stateBytes+int64(len(part)) > w.info.Snapshot.Size {
			return n, fmt.Errorf("backup: the snapshot is longer than Info.Snapshot.Size (%d bytes)",
				w.info.Snapshot.Size)
		}
		if err := w.writeFrame(kindState, part); err != nil {
			return n, err
		}
		w.stateBytes += int64(len(part))
		w.stateChecksum = crc32.Update(w.stateChecksum, castagnoli, part)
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
	if b.First() != w.lastIndex+1 || b.Chain() != w.chain {
		return fmt.Errorf("backup: the block at %d does not continue the log after entry %d", b.First(), w.lastIndex)
	}
	if err := w.writeFrame(kindEntries, b.Bytes()); err != nil {
		return err
	}
	w.lastIndex, w.chain = b.Next()-1, b.ChainAfter()
	return nil
}

// Close completes the backup and returns its metadata. It does not close the underlying writer.
func (w *Writer) Close() (Info, error) {
	if err := w.checkState(); err != nil {
		return Info{}, err
	}
	if w.lastIndex != w.info.Last {
		return Info{}, fmt.Errorf("backup: the last entry is %d, but Info.Last is %d", w.lastIndex, w.info.Last)
	}
	body, err := wire.EncodeClientValue(endFrame{Checksum: w.framesChecksum})
	if err != nil {
		return Info{}, err
	}
	return w.info, w.writeFrame(kindEnd, body)
}

func (w *Writer) checkState() error {
	if meta := w.info.Snapshot; w.stateBytes != meta.Size || w.stateChecksum != meta.Checksum {
		return fmt.Errorf("%w: got %d snapshot bytes (checksum %08x), but Info.Snapshot specifies %d (checksum %08x)",
			ErrDamaged, w.stateBytes, w.stateChecksum, meta.Size, meta.Checksum)
	}
	return nil
}

func (w *Writer) writeFrame(kind frameKind, body []byte) error {
	w.buf = append(w.buf[:0], 0, 0, 0, 0, byte(kind), 0, 0, 0)
	w.buf = binary.BigEndian.AppendUint32(w.buf, uint32(len(body)))
	w.buf = append(w.buf, body...)
	sum := frameChecksum(w.frames, w.buf[4:])
	binary.BigEndian.PutUint32(w.buf, sum)
	w.framesChecksum = crc32.Update(w.framesChecksum, castagnoli, w.buf[:4])
	w.frames++
	return w.write(w.buf)
}

func (w *Writer) write(b []byte) error {
	n, err := w.to.Write(b)
	w.info.Bytes += int64(n)
	return err
}

// frameChecksum returns the checksum of a frame's number and bytes. The number reveals a frame in the wrong position.
func frameChecksum(number uint64, rest []byte) uint32 {
	var at [8]byte
	binary.BigEndian.PutUint64(at[:], number)
	return crc32.Update(crc32.Checksum(at[:], castagnoli), castagnoli, rest)
}
