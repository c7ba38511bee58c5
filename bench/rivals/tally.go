package rivals

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
)

// Tally is the state machine that all benchmarked systems run. It counts commands and combines their first bytes into
// one value. Set Padding to simulate a large snapshot.
type Tally struct {
	count   atomic.Uint64
	digest  uint32
	Padding int64 // number of filler bytes added to each snapshot
}

// Apply executes a command. It is called from one goroutine at a time.
func (t *Tally) Apply(command []byte) {
	if len(command) > 0 {
		t.digest = t.digest*31 + uint32(command[0])
	}
	t.count.Add(1)
}

// Count returns how many commands were applied. It may be called from any goroutine.
func (t *Tally) Count() uint64 { return t.count.Load() }

// Read answers a query.
func (t *Tally) Read() error {
	if t.count.Load() == 0 {
		return errors.New("nothing was applied")
	}
	return nil
}

// Image returns a snapshot of the current state.
func (t *Tally) Image() Image { return Image{t.count.Load(), t.digest, t.Padding} }

// Image is a snapshot of a Tally.
type Image struct {
	count   uint64
	digest  uint32
	padding int64
}

const imageHeaderBytes = 20

// Size returns the number of bytes that WriteTo writes.
func (i Image) Size() int64 { return imageHeaderBytes + i.padding }

// paddingBlock is incompressible, because a library might compress snapshots.
var paddingBlock = func() []byte {
	block, x := make([]byte, 1<<20), uint64(0x9e3779b97f4a7c15)
	for i := 0; i < len(block); i += 8 {
		x ^= x << 13
		x ^= x >> 7
		x ^= x << 17
		binary.LittleEndian.PutUint64(block[i:], x)
	}
	return block
}()

// WriteTo implements io.WriterTo.
func (i Image) WriteTo(w io.Writer) (written int64, err error) {
	header := binary.BigEndian.AppendUint64(nil, i.count)
	header = binary.BigEndian.AppendUint32(header, i.digest)
	header = binary.BigEndian.AppendUint64(header, uint64(i.padding))
	for next, left := header, i.padding; len(next) > 0; next = paddingBlock[:min(left, int64(len(paddingBlock)))] {
		n, err := w.Write(next)
		written += int64(n)
		if err != nil {
			return written, err
		}
		if written > imageHeaderBytes {
			left -= int64(n)
		}
	}
	return written, nil
}

var restored atomic.Uint64

// Restored returns how many snapshots were restored in this process.
func Restored() uint64 { return restored.Load() }

// Restore replaces the state with the snapshot read from r.
func (t *Tally) Restore(r io.Reader) error {
	var header [imageHeaderBytes]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return err
	}
	padding := int64(binary.BigEndian.Uint64(header[12:]))
	if n, err := io.CopyN(io.Discard, r, padding); err != nil {
		return fmt.Errorf("the snapshot is truncated after %d of %d bytes: %w", n, padding, err)
	}
	t.digest = binary.BigEndian.Uint32(header[8:])
	t.count.Store(binary.BigEndian.Uint64(header[:]))
	restored.Add(1)
	return nil
}
