package replica

import (
	"fmt"
	"io"
	"sync"
	"sync/atomic"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// DiskSpace tracks the free space of the log's storage, for all replicas of a server.
type DiskSpace struct {
	storage          persistentlog.SpaceManager
	inflightBytesMax int64        // the limit on uncommitted entries
	writtenBytes     atomic.Int64 // the bytes written since the server started
	snapshotBytes    atomic.Int64 // the total size of the newest snapshots of all groups
	// the bytes that may be written before the next measurement
	bytesUntilCheck atomic.Int64
	lastState       atomic.Pointer[persistentlog.SpaceState] // the last measurement, or nil
	checkNow        chan struct{}                            // signalled when bytesUntilCheck is used up
	// diskFull is signalled when the log finds the disk full. It is nil if the log cannot report that.
	diskFull <-chan struct{}

	mu       sync.Mutex
	reserved map[raft.GroupID]int64 // each group's part of snapshotBytes
}

// newDiskSpace returns a tracker for the log's storage, or nil if the log does not report its free space.
func newDiskSpace(o *Config) *DiskSpace {
	if reporter, ok := o.Log.(persistentlog.SpaceManaged); ok {
		if space := reporter.Room(); space != nil {
			r := &DiskSpace{storage: space, inflightBytesMax: int64(o.UncommittedBytesMax), checkNow: make(chan struct{}, 1)}
			r.reserved = make(map[raft.GroupID]int64)
			if notifier, ok := space.(persistentlog.SpaceAlarm); ok {
				r.diskFull = notifier.Alarm()
			}
			return r
		}
	}
	return nil
}

// Alarms returns the channels that call for a measurement: after many writes, and when the log finds the disk full.
func (r *DiskSpace) Alarms() (checkNow, diskFull <-chan struct{}) { return r.checkNow, r.diskFull }

// reserveSnapshot sets the space for a group's next snapshot. A closed group keeps it, because it may open on a full disk.
func (r *DiskSpace) reserveSnapshot(group raft.GroupID, bytes int64) {
	if r == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.snapshotBytes.Add(bytes - r.reserved[group])
	r.reserved[group] = bytes
	if bytes == 0 {
		delete(r.reserved, group)
	}
}

// Measure measures the free space. The reserve must cover the log's own needs, the entries in flight, and the next
// snapshot of each group, which may be somewhat larger than the last one. A panic in the log's code is returned as an
// error and does not stop the server.
func (r *DiskSpace) Measure() (state persistentlog.SpaceState, err error) {
	defer panics.Recover(func() string { return "check the log's disk space" }, &err)
	snapshots := r.snapshotBytes.Load()
	entries := r.inflightBytes()
	state, err = r.storage.Look(snapshots + snapshots/4 + entries)
	left := state.Free / 8
	if entries < r.inflightBytesMax {
		left = min(left, entries/4)
	}
	r.bytesUntilCheck.Store(max(left, 64<<10))
	if err == nil {
		r.lastState.Store(&state)
	}
	return state, err
}

// cannotHold reports whether a file would leave the log less than a quarter of its reserve, where Spend refuses writes. A
// larger margin would refuse files that fit. The result is false if the space is unknown.
func (r *DiskSpace) cannotHold(bytes int64) bool {
	if r == nil {
		return false
	}
	state, err := r.Measure() // The space monitor reports the error.
	return err == nil && !spaceHolds(state, bytes)
}

func spaceHolds(state persistentlog.SpaceState, bytes int64) bool {
	return state.Free+state.Reserve >= bytes+state.ReserveMax/4
}

// lastKnown returns the last measurement, or nil if there is none.
func (r *DiskSpace) lastKnown() *persistentlog.SpaceState {
	if r == nil {
		return nil
	}
	return r.lastState.Load()
}

// inflightBytesMin is the space that a newly started server reserves for entries in flight.
const inflightBytesMin = 4 << 20

// inflightBytes returns the space to reserve for entries in flight. A server that has written little since its start
// cannot have many of them. The reserve therefore starts small, and grows ahead of the writes up to inflightBytesMax.
func (r *DiskSpace) inflightBytes() int64 {
	bytes := int64(inflightBytesMin)
	for written := r.writtenBytes.Load(); bytes < r.inflightBytesMax && bytes < 4*written; {
		bytes *= 2
	}
	return min(bytes, r.inflightBytesMax)
}

// RecordWrite accounts for bytes that are about to be written. After many bytes it triggers a measurement at once,
// because a fast writer can fill a small disk between two regular measurements.
func (r *DiskSpace) RecordWrite(bytes int64) (err error) {
	defer panics.Recover(func() string { return "check the log's disk space" }, &err)
	r.writtenBytes.Add(bytes)
	if r.bytesUntilCheck.Add(-bytes) < 0 {
		chans.Notify(r.checkNow)
	}
	return r.storage.Spend(bytes)
}

// FormatMiB formats a size in MiB. It rounds up, so that freeing the printed amount is enough.
func FormatMiB(n int64) string {
	const mega = 1 << 20
	if n < 10*mega {
		return fmt.Sprintf("%.1f MiB", float64((n*10+mega-1)/mega)/10)
	}
	return fmt.Sprintf("%d MiB", (n+mega-1)/mega)
}

// spaceLimitedWriter keeps a snapshot from using the disk space that is reserved for the log.
type spaceLimitedWriter struct {
	io.Writer
	space *DiskSpace
}

// Write writes p unless that would use disk space reserved for the log.
func (w spaceLimitedWriter) Write(p []byte) (int, error) {
	if w.space != nil {
		if err := w.space.RecordWrite(int64(len(p))); err != nil {
			return 0, err
		}
	}
	return w.Writer.Write(p)
}

// needsDiskSpace reports whether a proposal is refused while disks are full: a command, or the opening of a session.
// Existing sessions can still be kept alive. Otherwise they would expire, and a command whose response was lost could
// be executed twice. rollbacks.checkStep decides about rollback steps.
func (p *proposal) needsDiskSpace() bool { return p.Kind == raft.KindCommand || p.opensSession() }

func (p *proposal) opensSession() bool { return p.Kind == raft.KindSession && p.Session == 0 }
