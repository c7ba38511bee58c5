// Package downloads holds the backups, saved states and snapshots that clients read from a server part by part.
package downloads

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/wire"
	"github.com/oarlock/oarlock/raft"
)

const (
	// PartBytes is the length of the parts in which a download is read.
	PartBytes = 1 << 20
	// openMax limits the downloads of a Registry, including those that are starting. Each one uses about 2 MiB of memory
	// and keeps a snapshot file open.
	openMax = 8
	// idleTimeout is how long a download stays open without being read.
	idleTimeout = time.Minute
)

// Source produces the bytes of a download. Its methods are called one at a time, and may wait for the disk.
type Source interface {
	// Next appends the next bytes to buffer, and reports whether they were the last. An error ends the download.
	Next(buffer []byte) (_ []byte, ended bool, err error)
	// Close releases the source. It may be called again.
	Close()
}

// Download is a Source that a client is reading. It keeps the latest part, so that the client can read that again after
// losing its connection.
type Download struct {
	Group  raft.GroupID
	Source Source
	// Check is called before each read. An error ends the download.
	Check func() error
	// Pace throttles the download: it may pause, and must then call produce. If Pace is nil, the download runs at full speed.
	Pace func(produce func())

	// busy is a lock that is held while a part is produced, including any pause. Requests acquire it in order, so a
	// request from a lost connection cannot run after those from the client's next connection.
	busy      chan struct{}
	buffer    []byte // the latest part, followed by the beginning of the next one
	partBytes int    // the length of the latest part
	offset    int64  // the position of the latest part
	ended     bool
	closed    bool
	fullyRead atomic.Bool // all parts were read; the download stays open in case the last response was lost
	idleTimer *time.Timer
}

// Registry holds downloads by number. The zero value is empty. It is safe for concurrent use.
type Registry struct {
	mu     sync.Mutex
	open   map[uint64]*Download // the value is nil while the download is starting
	closed bool
}

// Reserve allocates the number for a new download, unless the registry is at its limit.
func (r *Registry) Reserve() (uint64, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.closed {
		return 0, wire.ErrClosed
	}
	if r.open == nil {
		r.open = make(map[uint64]*Download)
	}
	making := 0
	for _, one := range r.open {
		if one == nil || !one.fullyRead.Load() {
			making++
		}
	}
	if making >= openMax {
		return 0, fmt.Errorf("%w: this server is already making %d backups, which is the limit; try again later (idle backups expire after %v)",
			wire.ErrBusy, making, idleTimeout)
	}
	for {
		number := rand.Uint64()
		if _, taken := r.open[number]; !taken && number != 0 {
			r.open[number] = nil
			return number, nil
		}
	}
}

// Register stores a started download under its reserved number. If opened is nil, Register releases the number instead.
// If the registry is closed, it closes the download and returns false.
func (r *Registry) Register(number uint64, opened *Download) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if opened == nil {
		delete(r.open, number)
		return true
	}
	opened.busy = make(chan struct{}, 1)
	if r.closed {
		opened.close()
		return false
	}
	opened.idleTimer = time.AfterFunc(idleTimeout, func() { r.Remove(number) })
	r.open[number] = opened
	return true
}

// lookup returns an open download, or nil, and restarts its idle timer.
func (r *Registry) lookup(number uint64) *Download {
	r.mu.Lock()
	defer r.mu.Unlock()
	opened := r.open[number]
	if opened != nil {
		opened.idleTimer.Reset(idleTimeout)
	}
	return opened
}

// Remove closes a download, and releases its number.
func (r *Registry) Remove(number uint64) {
	r.mu.Lock()
	opened := r.open[number]
	delete(r.open, number)
	r.mu.Unlock()
	if opened != nil {
		opened.close()
	}
}

// Close closes all downloads, and refuses new ones.
func (r *Registry) Close() {
	r.mu.Lock()
	r.closed = true
	open := r.open
	r.open = nil
	r.mu.Unlock()
	for _, opened := range open {
		if opened != nil {
			opened.close()
		}
	}
}

// IsReading reports whether a client has an unfinished download of the group.
func (r *Registry) IsReading(group raft.GroupID) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, d := range r.open {
		if d != nil && d.Group == group && !d.fullyRead.Load() {
			return true
		}
	}
	return false
}

// Read reads the part of a download at the given offset, and passes it to the use callback. It runs the slow work through
// the background callback. An empty part marks the end.
//
// The part is valid only until the use callback returns. Allocating each part would create as much garbage as the state
// is large, and with a large heap the collector would let all of it accumulate.
func (r *Registry) Read(group raft.GroupID, number, offset uint64, background func(func()), use func(part []byte, err error)) {
	d := r.lookup(number)
	if d == nil || d.Group != group {
		use(nil, fmt.Errorf("%w: backup %d is not open here: the server was restarted, or the backup expired after being idle for %v; "+
			"begin a new backup", wire.ErrBackup, number, idleTimeout))
		return
	}
	background(func() {
		var err error
		produce := func() {
			var part []byte
			if part, err = d.read(int64(offset)); err == nil {
				use(part, nil)
			}
		}
		d.busy <- struct{}{}
		if d.Pace != nil && !d.ended {
			d.Pace(produce)
		} else {
			produce()
		}
		<-d.busy
		if err != nil {
			r.Remove(number)
			use(nil, err)
		}
	})
}

// read returns the part at offset. The caller holds d.busy.
func (d *Download) read(offset int64) (part []byte, err error) {
	defer panics.Recover(func() string { return "read a backup" }, &err)
	if err := d.Check(); err != nil {
		return nil, err
	}
	switch offset {
	case d.offset + int64(d.partBytes):
	case d.offset:
		return d.buffer[:d.partBytes], nil
	default:
		return nil, fmt.Errorf("%w: a backup must be read in order: expected offset %d, got %d",
			wire.ErrMalformed, d.offset+int64(d.partBytes), offset)
	}
	if d.closed && !d.ended { // Refuse the request, because a closed source might report an early end.
		return nil, fmt.Errorf("%w: the backup was closed while this request waited; begin a new backup", wire.ErrBackup)
	}
	d.buffer, d.offset, d.partBytes = append(d.buffer[:0], d.buffer[d.partBytes:]...), offset, 0
	for len(d.buffer) < PartBytes && !d.ended {
		if d.buffer, d.ended, err = d.Source.Next(d.buffer); err != nil {
			return nil, fmt.Errorf("%w: %w", wire.ErrBackup, err)
		}
	}
	if d.ended {
		d.Source.Close()
	}
	if d.partBytes = min(len(d.buffer), PartBytes); d.partBytes == 0 {
		d.buffer = nil
		d.fullyRead.Store(true)
	}
	return d.buffer[:d.partBytes], nil
}

func (d *Download) close() {
	if d.idleTimer != nil {
		d.idleTimer.Stop()
	}
	d.busy <- struct{}{}
	defer func() { <-d.busy }()
	d.closed = true
	d.Source.Close()
}
