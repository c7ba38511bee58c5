package storedir

import (
	"math"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/system/chans"
)

// Pacer throttles the zero-filling of a spare file to the rate at which the log is written. Writing 64 MiB of zeros in
// one burst would delay every concurrent save.
type Pacer struct {
	writtenBytes atomic.Int64 // the number of bytes written to the log so far
	awaitedBytes atomic.Int64 // the value of writtenBytes that Prepare is waiting for
	reached      chan struct{}
}

// NewPacer returns a Pacer for a newly opened log.
func NewPacer() *Pacer {
	p := &Pacer{reached: make(chan struct{}, 1)}
	p.awaitedBytes.Store(math.MaxInt64)
	return p
}

// RecordWrite records that the log has grown by the given number of bytes.
func (p *Pacer) RecordWrite(bytes int64) {
	if p == nil || p.writtenBytes.Add(bytes) < p.awaitedBytes.Load() {
		return
	}
	chans.Notify(p.reached)
}

// Prepare creates a zero-filled spare file, which is an optimization only. Writing is paced to finish by the time the log
// has grown by `during` bytes. That can take days, and other processes may fill the disk in the meantime, so Prepare
// checks the free space before writing each piece. Only one goroutine may call Prepare. The error matches ErrStopped if
// stop is closed. For direct, see WriteZeros.
func (p *Pacer) Prepare(f vfs.FS, path string, size, during int64, direct bool, stop <-chan struct{}) error {
	began := p.writtenBytes.Load()
	return WriteZeros(f, path, size, direct, func(done int64) error {
		if err := p.waitForWrites(began+int64(float64(during)*float64(done)/float64(size)), stop); err != nil {
			return err
		}
		return checkSpaceForOptionalFile(f, f.PathDir(path), size-done)
	})
}

// waitForWrites waits until the given total number of bytes has been written to the log.
func (p *Pacer) waitForWrites(mark int64, stop <-chan struct{}) error {
	p.awaitedBytes.Store(mark)
	defer p.awaitedBytes.Store(math.MaxInt64)
	for p.writtenBytes.Load() < mark {
		select {
		case <-stop:
			return ErrStopped
		case <-p.reached:
		}
	}
	if chans.IsClosed(stop) {
		return ErrStopped
	}
	return nil
}
