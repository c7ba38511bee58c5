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
	roomEvery    = time.Second
	roomEveryLow = 100 * time.Millisecond
)

// diskRoom is the room that the log's storage has, for all replicas of a server.
type diskRoom struct {
	room          persistentlog.Room
	entriesMax    int64        // bytes of entries that may be under way
	written       atomic.Int64 // since the server was started
	snapshotBytes atomic.Int64 // the size of the newest snapshots of all groups
	watched       atomic.Bool
	left          atomic.Int64                            // how much may be written before the next look
	latest        atomic.Pointer[persistentlog.RoomState] // of the last look; nil: there was none
	soon          chan struct{}                           // has one when it was more
	// alarm has one when the log found the disk full; nil: the log does not tell.
	alarm <-chan struct{}
}

// roomOf returns the room of a log's storage, nil where nothing is known of that.
func roomOf(o *Options) *diskRoom {
	if roomy, ok := o.Log.(persistentlog.Roomy); ok {
		if room := roomy.Room(); room != nil {
			r := &diskRoom{room: room, entriesMax: int64(o.UncommittedBytesMax), soon: make(chan struct{}, 1)}
			if alarming, ok := room.(persistentlog.RoomAlarm); ok {
				r.alarm = alarming.Alarm()
			}
			return r
		}
	}
	return nil
}

// look finds out how much room there is. Besides the log's own work there may be the next snapshot of each group, a
// little larger than the last one, and entries that are under way. A log's own code may panic: that is no reason to
// stop.
func (r *diskRoom) look() (state persistentlog.RoomState, err error) {
	defer panics.Recover(func() string { return "check the log's disk space" }, &err)
	snapshots := r.snapshotBytes.Load()
	entries := r.entries()
	state, err = r.room.Look(snapshots + snapshots/4 + entries)
	left := state.Free / 8
	if entries < r.entriesMax {
		left = min(left, entries/4)
	}
	r.left.Store(max(left, 64<<10))
	if err == nil {
		r.latest.Store(&state)
	}
	return state, err
}

// known returns the result of the last look, or nil if there is none.
func (r *diskRoom) known() *persistentlog.RoomState {
	if r == nil {
		return nil
	}
	return r.latest.Load()
}

// entriesMin is for how many bytes of entries there is room beside the log from the beginning.
const entriesMin = 4 << 20

// entries returns how many bytes of entries may be under way: as many as the server takes. A server that has written little
// since its start has not that many, so its reserve may be small, and grows before they can be.
func (r *diskRoom) entries() int64 {
	bytes := int64(entriesMin)
	for written := r.written.Load(); bytes < r.entriesMax && bytes < 4*written; {
		bytes *= 2
	}
	return min(bytes, r.entriesMax)
}

// spend says that bytes are about to be written. After many of them the next look comes at once: a fast writer fills
// a small disk between two.
func (r *diskRoom) spend(bytes int64) (err error) {
	defer panics.Recover(func() string { return "check the log's disk space" }, &err)
	r.written.Add(bytes)
	if r.left.Add(-bytes) < 0 {
		select {
		case r.soon <- struct{}{}:
		default:
		}
	}
	return r.room.Spend(bytes)
}

// roomWatch looks at the room beside the loops, which wait for no disk, and tells the replicas of it.
type roomWatch struct {
	s    *Server
	last persistentlog.RoomState
	told map[*group]persistentlog.RoomState
}

// watchRoom keeps an eye on the log's room, from the first turn on, before which nothing is written, until the last
// save was made.
func (s *Server) watchRoom() {
	room := s.shared.room
	if room == nil || room.watched.Load() || room.watched.Swap(true) {
		return
	}
	s.writer.room.Store(room)
	w := &roomWatch{s: s, told: make(map[*group]persistentlog.RoomState)}
	s.elastic.run(func() {
		for {
			w.look()
			pause := roomEvery
			if w.last.Low {
				pause = roomEveryLow
			}
			c, stop := s.clock.NewTimer(pause)
			select {
			case <-c:
			case <-room.soon:
				stop()
			case <-room.alarm:
				stop()
			case <-s.writer.done:
				stop()
				return
			}
		}
	})
}

func (w *roomWatch) look() {
	s := w.s
	state, err := s.shared.room.look()
	if err != nil {
		s.SetTrouble("room", err)
		return
	}
	before := w.last
	w.last = state
	text := roomText(state)
	switch news := s.shared.troubles.set("room", text); {
	case state.Full != before.Full && !state.Full:
		s.hub.publish([]Event{{Kind: EventTrouble, Err: fmt.Errorf("resolved: disk space is available on %s again, and this server accepts new commands", state.Path)}})
	case news && (state.Full != before.Full || state.Low != before.Low): // the figures alone change all the time
		s.hub.publish([]Event{{Kind: EventTrouble, Err: text}})
	}
	for _, g := range s.sorted() {
		if told, ok := w.told[g]; !ok || told.Full != state.Full || told.Low != state.Low || text != nil && told.Missing != state.Missing {
			w.told[g] = state
			g.inbox.room(state)
			g.wake()
		}
	}
}

// roomText says what is wrong and how much has to go; nil: nothing is.
func roomText(s persistentlog.RoomState) error {
	switch {
	case s.Full:
		return fmt.Errorf("disk full: free up %s on the file system of %s; until then this server uses its reserve of %s, and new commands are refused unless a majority of servers has free space",
			bytesText(s.Missing), s.Path, bytesText(s.Reserve))
	case s.Low:
		return fmt.Errorf("disk almost full: %s are left on the file system of %s; free up %s to prevent new commands from being refused",
			bytesText(s.Free), s.Path, bytesText(s.Missing))
	}
	return nil
}

// bytesText is a size for people, in MiB and rounded up, so that to free that much is enough.
func bytesText(n int64) string {
	const mega = 1 << 20
	if n < 10*mega {
		return fmt.Sprintf("%.1f MiB", float64((n*10+mega-1)/mega)/10)
	}
	return fmt.Sprintf("%d MiB", (n+mega-1)/mega)
}

// roomWriter keeps a snapshot from taking what the log needs.
type roomWriter struct {
	io.Writer
	room *diskRoom
}

// Write writes p unless that would use disk space reserved for the log.
func (w roomWriter) Write(p []byte) (int, error) {
	if w.room != nil {
		if err := w.room.spend(int64(len(p))); err != nil {
			return 0, err
		}
	}
	return w.Writer.Write(p)
}

// roomView is what a replica knows of the room on disks.
type roomView struct {
	persistentlog.RoomState
	readOnly bool          // this leader takes no new commands
	failed   bool          // the last snapshot could not be taken
	due      bool          // there is less room than at the last snapshot for its sake
	triedAt  time.Duration // when a snapshot was last wanted because there is little room
}

// roomSnapshotEvery is how often a replica tries to make room by a snapshot, which lets the log be cut.
const roomSnapshotEvery = time.Minute

// takeRoom takes news of the log's room. Where it gets little a snapshot is taken while there is still room for one,
// and where it is used up another one: what was written in between is cut from the log by nothing else.
func (r *replica) takeRoom(now time.Duration, news *persistentlog.RoomState) {
	v := &r.room
	if news != nil {
		v.due = (news.Low || news.Full) && (v.due || !v.Low || news.Full && !v.Full)
		v.RoomState = *news
		r.node.SetFull(now, news.Full)
	}
	if now >= r.roomDeadline() {
		v.due, v.triedAt, r.snapshot.wanted = false, now, true
	}
}

// roomDeadline is when a snapshot is to be taken because there is little room.
func (r *replica) roomDeadline() time.Duration {
	switch v := &r.room; {
	case !v.due && !(v.Full && v.failed):
		return raft.Never
	case v.triedAt == 0:
		return 0
	default:
		return v.triedAt + roomSnapshotEvery
	}
}

// writes reports whether a proposal is a new command, or what only new commands are for. Sessions that there are go
// on: if they could not be kept they would expire, and a command whose answer was lost would be executed twice.
// checkStep decides about the steps of a set-back.
func (p *proposal) writes() bool { return p.Kind == raft.KindCommand || p.opensSession() }

func (p *proposal) opensSession() bool { return p.Kind == raft.KindSession && p.Session == 0 }

// diskFull is what a client is told whose command is not taken.
func (r *replica) diskFull() error {
	return fmt.Errorf("%w: the command was not executed (reads still work): %s", ErrDiskFull, r.fullServers())
}

// fullServers says which servers have no room, and what is known of how much is needed.
func (r *replica) fullServers() string {
	var full []string
	s := r.node.Status()
	if s.Full {
		full = append(full, fmt.Sprintf("server %d (free up %s on the file system of %s)", s.ID, bytesText(r.room.Missing), r.room.Path))
	}
	for _, p := range s.Progress {
		if p.Full {
			full = append(full, fmt.Sprintf("server %d", p.ID))
		}
	}
	return "too few servers have disk space to form a majority; the disk is full on " + strings.Join(full, ", ") + "; run `oarlock status` to see how much space to free on each server"
}

// tellReadOnly makes known that this leader takes no new commands any more, and when it takes them again.
func (r *replica) tellReadOnly() {
	now := r.node.ReadOnly()
	if now == r.room.readOnly {
		return
	}
	r.room.readOnly = now
	name := fmt.Sprintf("read-only %d", r.group.ID)
	if !now {
		r.shared.troubles.set(name, nil)
		r.event(Event{Kind: EventTrouble, Err: errors.New("resolved: this server no longer refuses commands for lack of disk space (space was freed, or the leader changed)")})
		return
	}
	why := fmt.Errorf("group %d accepts no new commands: %s", r.group.ID, r.fullServers())
	r.shared.troubles.set(name, why)
	r.event(Event{Kind: EventTrouble, Err: why})
}

// noteSnapshotSize notes how large this group's newest snapshot is, and so about how large the next one will be.
func (r *replica) noteSnapshotSize(bytes int64) {
	if r.shared.room != nil {
		r.shared.room.snapshotBytes.Add(bytes - r.snapshot.bytes)
	}
	r.snapshot.bytes = bytes
}

// snapshotTrouble names a snapshot that could not be taken in the status until one was.
func (r *replica) snapshotTrouble(err error) {
	r.room.failed = err != nil
	if err != nil {
		err = fmt.Errorf("group %d has no new snapshot, so its log grows: %w", r.group.ID, err)
	}
	r.shared.troubles.set(fmt.Sprintf("snapshot %d", r.group.ID), err)
}
