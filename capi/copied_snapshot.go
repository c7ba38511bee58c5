//go:build cgo

package main

import (
	"errors"
	"io"
)

// copiedSnapshot holds the snapshot of a state machine without snapshot_prepare (design/bindings.md#callbacks). It has
// chunks, because one growing slice would need the memory for the state several times.
type copiedSnapshot struct {
	chunks    [][]byte
	size      int
	isLimited bool // the state is on disk, so it may be larger than the memory
}

const (
	copyBytesMax      = 1 << 30 // oarlock.h promises this number
	copyChunkBytesMax = 1 << 20
)

var errCopyTooLarge = errors.New("the snapshot exceeds 1 GiB, and is not copied into memory: provide snapshot_prepare")

func (c *copiedSnapshot) exceedsLimit() bool { return c.isLimited && c.size > copyBytesMax }

// Write implements io.Writer.
func (c *copiedSnapshot) Write(p []byte) (int, error) {
	c.size += len(p)
	if c.exceedsLimit() {
		return 0, errCopyTooLarge
	}
	for rest := p; len(rest) > 0; {
		if len(c.chunks) == 0 || len(c.lastChunk()) == cap(c.lastChunk()) {
			c.chunks = append(c.chunks, make([]byte, 0, min(c.size, copyChunkBytesMax)))
		}
		last := c.lastChunk()
		n := min(len(rest), cap(last)-len(last))
		c.chunks[len(c.chunks)-1] = append(last, rest[:n]...)
		rest = rest[n:]
	}
	return len(p), nil
}

func (c *copiedSnapshot) lastChunk() []byte { return c.chunks[len(c.chunks)-1] }

// WriteTo implements statemachine.Snapshot.
func (c *copiedSnapshot) WriteTo(w io.Writer) (total int64, err error) {
	for _, chunk := range c.chunks {
		n, err := w.Write(chunk)
		total += int64(n)
		if err != nil {
			return total, err
		}
	}
	return total, nil
}

// Close implements statemachine.Snapshot.
func (c *copiedSnapshot) Close() error {
	c.chunks = nil
	return nil
}
