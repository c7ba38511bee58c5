package server

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/oarlock/oarlock/internal/panics"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// How often the room of the log is looked at: seldom where there is plenty. What is written in between counts by
// itself (Room.Spend).
const (
	spaceCheckInterval    = time.Second
	lowSpaceCheckInterval = 100 * time.Millisecond
)

// diskSpace is the room that the log's storage has, for all replicas of a server.
type diskSpace struct {
	storage          persistentlog.Room
	inflightBytesMax int64        // bytes of entries that may be under way
	writtenBytes     atomic.Int64 // since the server was started
	snapshotBytes    atomic.Int64 // the size of the newest snapshots of all groups
	watched          atomic.Bool
	bytesUntilCheck  atomic.Int64                            // how much may be written before the next look
	lastState        atomic.Pointer[persistentlog.RoomState] // of the last look; nil: there was none
	checkNow         chan struct{}                           // has one when it was more
	// diskFull has one when the log found the disk full; nil: the log does not tell.
	diskFull <-chan struct{}
}

// newDiskSpace returns the room of a log's storage, nil where nothing is known of that.
func newDiskSpace(o *Options) *diskSpace {
	if roomy, ok := o.Log.(persistentlog.Roomy); ok {
		if room := roomy.Room(); room != nil {
			r := &diskSpace{storage: room, inflightBytesMax: int64(o.UncommittedBytesMax), checkNow: make(chan struct{}, 1)}
			if alarming, ok := room.(persistentlog.RoomAlarm); ok {
				r.diskFull = alarming.Alarm()
			}
			return r
		}
	}
	return nil
}

// measure finds out how much room there is. Besides the log's own work there may be the next snapshot of each group, a
// little larger than the last one, and entries that are under way. A log's own code may panic: that is no reason to
// stop.
func (r *diskSpace) measure() (state persistentlog.RoomState, err error) {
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

// lastKnown returns the result of the last look, or nil if there is none.
func (r *diskSpace) lastKnown() *persistentlog.RoomState {
	if r == nil {
		return nil
	}
	return r.lastState.Load()
}

// inflightBytesMin is for how many bytes of entries there is room beside the log from the beginning.
const inflightBytesMin = 4 << 20

// inflightBytes returns how many bytes of entries may be under way: as many as the server takes. A server that has written little
// since its start has not that many, so its reserve may be small, and grows before they can be.
func (r *diskSpace) inflightBytes() int64 {
	bytes := int64(inflightBytesMin)
	for written := r.writtenBytes.Load(); bytes < r.inflightBytesMax && bytes < 4*written; {
		bytes *= 2
	}
	return min(bytes, r.inflightBytesMax)
}

// recordWrite says that bytes are about to be written. After many of them the next look comes at once: a fast writer fills
// a small disk between two.
func (r *diskSpace) recordWrite(bytes int64) (err error) {
	defer panics.Recover(func() string { return "check the log's disk space" }, &err)
	r.writtenBytes.Add(bytes)
	if r.bytesUntilCheck.Add(-bytes) < 0 {
		select {
		case r.checkNow <- struct{}{}:
		default:
		}
	}
	return r.storage.Spend(bytes)
}

// spaceMonitor looks at the room beside the loops, which wait for no disk, and tells the replicas of it.
type spaceMonitor struct {
	s        *Server
	last     persistentlog.RoomState
	notified map[*group]persistentlog.RoomState
}

// startSpaceMonitor keeps an eye on the log's room, from the first turn on, before which nothing is written, until the last
// save was made.
func (s *Server) startSpaceMonitor() {
	room := s.shared.space
	if room == nil || room.watched.Load() || room.watched.Swap(true) {
		return
	}
	s.writer.space.Store(room)
	w := &spaceMonitor{s: s, notified: make(map[*group]persistentlog.RoomState)}
	s.pool.run(func() {
		for {
			w.checkSpace()
			pause := spaceCheckInterval
			if w.last.Low {
				pause = lowSpaceCheckInterval
			}
			c, stop := s.clock.NewTimer(pause)
			select {
			case <-c:
			case <-room.checkNow:
				stop()
			case <-room.diskFull:
				stop()
			case <-s.writer.done:
				stop()
				return
			}
		}
	})
}

func (w *spaceMonitor) checkSpace() {
	s := w.s
	state, err := s.shared.space.measure()
	if err != nil {
		s.SetTrouble("room", err)
		return
	}
	before := w.last
	w.last = state
	text := spaceProblem(state)
	switch news := s.shared.problems.set("room", text); {
	case state.Full != before.Full && !state.Full:
		s.hub.publish([]Event{{Kind: EventTrouble, Err: fmt.Errorf("resolved: disk space is available on %s again, and this server accepts new commands", state.Path)}})
	case news && (state.Full != before.Full || state.Low != before.Low): // the figures alone change all the time
		s.hub.publish([]Event{{Kind: EventTrouble, Err: text}})
	}
	for _, g := range s.sortedGroups() {
		if told, ok := w.notified[g]; !ok || told.Full != state.Full || told.Low != state.Low || text != nil && told.Missing != state.Missing {
			w.notified[g] = state
			g.inbox.setSpace(state)
			g.wake()
		}
	}
}

// spaceProblem says what is wrong and how much has to go; nil: nothing is.
func spaceProblem(s persistentlog.RoomState) error {
	switch {
	case s.Full:
		return fmt.Errorf("disk full: free up %s on the file system of %s; until then this server uses its reserve of %s, and new commands are refused unless a majority of servers has free space",
			formatMiB(s.Missing), s.Path, formatMiB(s.Reserve))
	case s.Low:
		return fmt.Errorf("disk almost full: %s are left on the file system of %s; free up %s to prevent new commands from being refused",
			formatMiB(s.Free), s.Path, formatMiB(s.Missing))
	}
	return nil
}

// formatMiB is a size for people, in MiB and rounded up, so that to free that much is enough.
func formatMiB(n int64) string {
	const mega = 1 << 20
	if n < 10*mega {
		return fmt.Sprintf("%.1f MiB", float64((n*10+mega-1)/mega)/10)
	}
	return fmt.Sprintf("%d MiB", (n+mega-1)/mega)
}

// spaceLimitedWriter keeps a snapshot from taking what the log needs.
type spaceLimitedWriter struct {
	io.Writer
	space *diskSpace
}

// Write writes p unless that would use disk space reserved for the log.
func (w spaceLimitedWriter) Write(p []byte) (int, error) {
	if w.space != nil {
		if err := w.space.recordWrite(int64(len(p))); err != nil {
			return 0, err
		}
	}
	return w.Writer.Write(p)
}

// spaceState is what a replica knows of the room on disks.
type spaceState struct {
	persistentlog.RoomState
	readOnly        bool          // this leader takes no new commands
	snapshotFailed  bool          // the last snapshot could not be taken
	snapshotDue     bool          // there is less room than at the last snapshot for its sake
	snapshotTriedAt time.Duration // when a snapshot was last wanted because there is little room
}

// lowSpaceSnapshotInterval is how often a replica tries to make room by a snapshot, which lets the log be cut.
const lowSpaceSnapshotInterval = time.Minute

// updateSpace takes news of the log's room. Where it gets little a snapshot is taken while there is still room for one,
// and where it is used up another one: what was written in between is cut from the log by nothing else.
func (r *replica) updateSpace(now time.Duration, news *persistentlog.RoomState) {
	v := &r.space
	if news != nil {
		v.snapshotDue = (news.Low || news.Full) && (v.snapshotDue || !v.Low || news.Full && !v.Full)
		v.RoomState = *news
		r.node.SetFull(now, news.Full)
	}
	if now >= r.spaceSnapshotDeadline() {
		v.snapshotDue, v.snapshotTriedAt, r.snapshot.wanted = false, now, true
	}
}

// spaceSnapshotDeadline is when a snapshot is to be taken because there is little room.
func (r *replica) spaceSnapshotDeadline() time.Duration {
	switch v := &r.space; {
	case !v.snapshotDue && !(v.Full && v.snapshotFailed):
		return raft.Never
	case v.snapshotTriedAt == 0:
		return 0
	default:
		return v.snapshotTriedAt + lowSpaceSnapshotInterval
	}
}

// needsDiskSpace reports whether a proposal is a new command, or what only new commands are for. Sessions that there are go
// on: if they could not be kept they would expire, and a command whose answer was lost would be executed twice.
// checkRollbackStep decides about the steps of a set-back.
func (p *proposal) needsDiskSpace() bool { return p.Kind == raft.KindCommand || p.opensSession() }

func (p *proposal) opensSession() bool { return p.Kind == raft.KindSession && p.Session == 0 }

// diskFullError is what a client is told whose command is not taken.
func (r *replica) diskFullError() error {
	return fmt.Errorf("%w: the command was not executed (reads still work): %s", ErrDiskFull, r.describeFullServers())
}

// describeFullServers says which servers have no room, and what is known of how much is needed.
func (r *replica) describeFullServers() string {
	var full []string
	s := r.node.Status()
	if s.Full {
		full = append(full, fmt.Sprintf("server %d (free up %s on the file system of %s)", s.ID, formatMiB(r.space.Missing), r.space.Path))
	}
	for _, p := range s.Progress {
		if p.Full {
			full = append(full, fmt.Sprintf("server %d", p.ID))
		}
	}
	return "too few servers have disk space to form a majority; the disk is full on " + strings.Join(full, ", ") + "; run `oarlock status` to see how much space to free on each server"
}

// reportReadOnly makes known that this leader takes no new commands any more, and when it takes them again.
func (r *replica) reportReadOnly() {
	now := r.node.ReadOnly()
	if now == r.space.readOnly {
		return
	}
	r.space.readOnly = now
	name := fmt.Sprintf("read-only %d", r.group.ID)
	if !now {
		r.shared.problems.set(name, nil)
		r.emitEvent(Event{Kind: EventTrouble, Err: errors.New("resolved: this server no longer refuses commands for lack of disk space (space was freed, or the leader changed)")})
		return
	}
	why := fmt.Errorf("group %d accepts no new commands: %s", r.group.ID, r.describeFullServers())
	r.shared.problems.set(name, why)
	r.emitEvent(Event{Kind: EventTrouble, Err: why})
}

// setSnapshotSize notes how large this group's newest snapshot is, and so about how large the next one will be.
func (r *replica) setSnapshotSize(bytes int64) {
	if r.shared.space != nil {
		r.shared.space.snapshotBytes.Add(bytes - r.snapshot.bytes)
	}
	r.snapshot.bytes = bytes
}

// setSnapshotProblem names a snapshot that could not be taken in the status until one was.
func (r *replica) setSnapshotProblem(err error) {
	r.space.snapshotFailed = err != nil
	if err != nil {
		err = fmt.Errorf("group %d has no new snapshot, so its log grows: %w", r.group.ID, err)
	}
	r.shared.problems.set(fmt.Sprintf("snapshot %d", r.group.ID), err)
}
