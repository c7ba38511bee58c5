package statestream

import (
	"bytes"
	"fmt"
	"io"
	"slices"
	"sync"
)

const (
	// queuedBytesMax limits the bytes that wait for the state machine.
	queuedBytesMax = 2 << 20
	// heldBytes is the end of the stream that Read never returns: the trailer, and the snapshot's last byte.
	heldBytes = trailerBytes + 1
)

// Receiver passes a stream's chunks to a restore. It holds back the snapshot's last byte, so that the state machine cannot
// finish before the server allows that. One goroutine may write while another reads.
type Receiver struct {
	queuedBytesMax int // tests lower it

	// Only the writer uses these fields until Verify has returned.
	held   []byte
	digest digest

	mu       sync.Mutex
	changed  *sync.Cond
	queue    [][]byte
	queued   int
	received int64
	released bool
	err      error
}

// NewReceiver returns a Receiver for one stream.
func NewReceiver() *Receiver {
	r := &Receiver{queuedBytesMax: queuedBytesMax}
	r.changed = sync.NewCond(&r.mu)
	return r
}

// Write adds the next chunk, and keeps the slice. It blocks while the reader is behind.
func (r *Receiver) Write(chunk []byte) (int, error) {
	before, rest := r.held, chunk
	if len(chunk) < heldBytes {
		before, rest = nil, slices.Concat(r.held, chunk)
	}
	cut := max(len(rest)-heldBytes, 0)
	r.held = rest[cut:]
	r.digest.add(before)
	r.digest.add(rest[:cut])

	r.mu.Lock()
	defer r.mu.Unlock()
	for r.err == nil && r.queued >= r.queuedBytesMax {
		r.changed.Wait()
	}
	if r.err != nil {
		return 0, r.err
	}
	for _, part := range [...][]byte{before, rest[:cut]} {
		if len(part) > 0 {
			r.queue, r.queued = append(r.queue, part), r.queued+len(part)
		}
	}
	r.received += int64(len(chunk))
	r.changed.Broadcast()
	return len(chunk), nil
}

// Verify compares the stream with its trailer. Call it after the last Write.
func (r *Receiver) Verify() error {
	if len(r.held) < heldBytes {
		return fmt.Errorf("the stream has only %d bytes", len(r.held))
	}
	whole := r.digest
	whole.add(r.held[:1])
	if !bytes.Equal(whole.trailer(), r.held[1:]) {
		return fmt.Errorf("the stream has %d bytes with checksum %08x, but its trailer is %x", whole.size, whole.checksum, r.held[1:])
	}
	return nil
}

// Release lets Read reach io.EOF. Call it only after Verify has succeeded.
func (r *Receiver) Release() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.released = true
	r.changed.Broadcast()
}

// Read returns the snapshot without its last byte. It then waits for Release, and returns io.EOF.
func (r *Receiver) Read(p []byte) (int, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for r.err == nil && r.queued == 0 && !r.released {
		r.changed.Wait()
	}
	if r.err != nil {
		return 0, r.err
	}
	if r.queued == 0 {
		return 0, io.EOF
	}
	n := copy(p, r.queue[0])
	r.queue[0], r.queued = r.queue[0][n:], r.queued-n
	if len(r.queue[0]) == 0 {
		r.queue = slices.Delete(r.queue, 0, 1)
		r.changed.Broadcast()
	}
	return n, nil
}

// LastByte returns the snapshot's last byte. Call it only after Read has returned io.EOF.
func (r *Receiver) LastByte() byte { return r.held[0] }

// Waits reports whether reading to the end would block.
func (r *Receiver) Waits() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.err == nil && !r.released
}

// Received returns the number of bytes that Write has accepted.
func (r *Receiver) Received() int64 {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.received
}

// Close makes all current and later calls of Read and Write fail with the first given error.
func (r *Receiver) Close(why error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.err == nil {
		r.err = why
	}
	r.changed.Broadcast()
}
