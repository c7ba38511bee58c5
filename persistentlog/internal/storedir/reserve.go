package storedir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/storefile"
	"github.com/oarlock/oarlock/persistentlog"
)

// ReserveName is the name of the file that records the target size of a store's disk space reserve. The files that
// occupy the reserved space have the same name with a numeric suffix. All of these files can be removed at any time;
// they are recreated when space is available.
const ReserveName = storefile.ReserveName

const (
	// reserveShare is which part of a file system a reserve may take, and of the room that there is when it is first
	// made.
	reserveShare = 4
	// reserveMargin is which part of the reserve has to be free beside it: what is written until the next look.
	reserveMargin = 4
	// reservePieces is how many files the reserve has. They are given up one by one.
	reservePieces = 8
	reservePage   = 4 << 10
	// reserveAgain is how long after a piece could not be made it is tried again, though no more is free.
	reserveAgain = time.Minute
	noiseBytes   = 1 << 20
	// lookShare bounds what looks before writes may cost: one part in so many of the time. Another process can take
	// all that is free within milliseconds, and then the reserve has to go before the log's next write and not after
	// it.
	lookShare   = 20
	reserveMark = "oarlock reserve\n"
)

// Reserve is disk space that a store preallocates and releases when the disk fills up. It implements
// persistentlog.Room.
type Reserve struct {
	fs   vfs.FS
	dir  string
	path string
	work atomic.Int64 // what the log's own background work may need

	spent  atomic.Int64 // since the last look,
	step   atomic.Int64 // after which there is another one, at any rate
	next   atomic.Int64 // when there is one before the next write, in Unix time
	scarce atomic.Bool  // nothing of the reserve is left, and hardly anything beside it
	shorts atomic.Uint64
	alarm  chan struct{} // has one when a write of the log found no room

	mu       sync.Mutex
	besides  int64 // what Look was told last
	opened   bool
	max      int64                // how large the reserve is to be
	noted    int64                // what its file says of that
	held     [reservePieces]int64 // how large each piece is
	full     bool
	denied   bool      // a write of the log found no room, and the reserve was not whole again since
	failed   int64     // free bytes when a piece could not be made last: not tried again before there are more
	failedAt time.Time // when that was
}

// NewReserve returns the reserve for the store in dir, or nil if the file system does not report free space. work is
// the number of bytes that the store's background work may need at any time.
func NewReserve(f vfs.FS, dir string, work int64) *Reserve {
	if _, err := f.GetDiskUsage(dir); errors.Is(err, vfs.ErrUnsupported) {
		return nil
	}
	r := &Reserve{fs: f, dir: dir, path: f.PathJoin(dir, ReserveName), alarm: make(chan struct{}, 1)}
	r.work.Store(work)
	return r
}

// SetWork sets the number of bytes that the store's background work may need. The new value takes effect at the next
// free space check.
func (r *Reserve) SetWork(bytes int64) {
	if r != nil {
		r.work.Store(bytes)
	}
}

// Room returns r as a persistentlog.Room, or a nil interface if r is nil. Logs use it to implement persistentlog.Roomy.
func (r *Reserve) Room() persistentlog.Room {
	if r == nil {
		return nil
	}
	return r
}

// Shorts returns the number of log writes whose first attempt failed because the disk was full.
func (r *Reserve) Shorts() uint64 {
	if r == nil {
		return 0
	}
	return r.shorts.Load()
}

// Alarm implements persistentlog.RoomAlarm.
func (r *Reserve) Alarm() <-chan struct{} { return r.alarm }

// short notes that a write of the log found no room. It is logged once, until the reserve is whole again.
func (r *Reserve) short(fence *Fence, path string, err error) {
	r.shorts.Add(1)
	r.mu.Lock()
	first := !r.denied
	r.denied = true
	r.mu.Unlock()
	if first {
		fence.logger.Warn(fence.name+": disk full: the log uses its reserve", "path", path, "error", err)
	}
	r.next.Store(0)
	select {
	case r.alarm <- struct{}{}:
	default:
	}
}

// yield gives up one piece of the reserve for a write of the log that found no room. It reports false where none is left.
func (r *Reserve) yield() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for k := reservePieces - 1; k >= 0; k-- {
		there := r.held[k] > 0
		if !r.opened { // before the first look nobody knows what an earlier run left
			there, _ = Exists(r.fs, r.piece(k))
		}
		if there && r.fs.Remove(r.piece(k)) == nil {
			r.held[k] = 0
			return true
		}
	}
	return false
}

// Look implements persistentlog.Room.
func (r *Reserve) Look(besides int64) (s persistentlog.RoomState, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.besides = besides
	if r.failed != 0 && time.Since(r.failedAt) >= reserveAgain { // not in Spend, where it could end a snapshot
		r.failed = 0
	}
	return r.look()
}

// Spend implements persistentlog.Room.
func (r *Reserve) Spend(bytes int64) error {
	if r.spent.Add(bytes) >= r.step.Load() || time.Now().UnixNano() >= r.next.Load() {
		r.mu.Lock()
		_, err := r.look()
		r.mu.Unlock()
		if err != nil {
			return err
		}
	}
	if r.scarce.Load() {
		return fmt.Errorf("%w: %s: the remaining space is reserved for the log; free some space", persistentlog.ErrNoRoom, r.dir)
	}
	return nil
}

func (r *Reserve) look() (s persistentlog.RoomState, err error) {
	began := time.Now()
	r.spent.Store(0)
	defer func() { r.next.Store(time.Now().Add(lookShare * time.Since(began)).UnixNano()) }()
	usage, err := r.fs.GetDiskUsage(r.dir)
	if err != nil {
		return s, fmt.Errorf("cannot check the free space in %s: %w", r.dir, err)
	}
	free, total := clamp(usage.AvailBytes), clamp(usage.TotalBytes)
	want := min(r.work.Load()+max(r.besides, 0), total/reserveShare)
	if !r.opened {
		if err := r.open(want, free); err != nil {
			return s, err
		}
	}
	room := free + r.size()
	switch affordable := room / reserveShare; {
	case r.max > want || affordable >= want: // less suffices, or there is room for what is wanted now
		r.max = want
	case affordable >= 2*r.max: // there is room for some of it
		r.max = affordable
	}
	margin := max(r.max/reserveMargin, reservePage)
	end := r.max + 2*margin // of being full
	// A disk on which a write found no room was full, though the log may have freed a file since. A user's share of a disk
	// may be used up while the disk has room: then the reserve cannot be made again.
	r.full = room < r.max+margin || (r.full || r.denied) && room < end || r.denied && r.failed != 0
	err = r.resize(free, margin)
	r.denied = r.denied && r.size() < r.max
	r.step.Store(margin / 4)
	r.scarce.Store(room < margin)
	s = persistentlog.RoomState{
		Path: r.dir, Free: max(0, room-r.size()), Reserve: r.size(), ReserveMax: r.max, Full: r.full, Low: r.full || room < end+r.max,
	}
	switch {
	case s.Full && room < end:
		s.Missing = end - room
	case s.Full:
		s.Missing = r.max - s.Reserve
	case s.Low:
		s.Missing = end + r.max - room
	}
	return s, err
}

func clamp(n uint64) int64 { return int64(min(n, 1<<62)) }

func (r *Reserve) size() (all int64) {
	for _, held := range r.held {
		all += held
	}
	return all
}

func (r *Reserve) piece(k int) string { return fmt.Sprintf("%s.%d", r.path, k+1) }

// open finds what there is of the reserve. A store that has none yet may have run well with little room for years: it
// reserves a part of what there is, so that it is not taken for full.
func (r *Reserve) open(want, free int64) error {
	r.max = min(want, free/reserveShare)
	b, err := ReadSmallFile(r.fs, r.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, persistentlog.ErrDamaged) {
		return fmt.Errorf("cannot read the reserve's size in %s: %w", r.path, err)
	}
	at := len(reserveMark)
	if len(b) == at+12 && string(b[:at]) == reserveMark && binary.BigEndian.Uint32(b[at+8:]) == crc32.ChecksumIEEE(b[:at+8]) {
		r.noted = clamp(binary.BigEndian.Uint64(b[at:]))
		r.max = min(want, r.noted)
	}
	for k := range r.held {
		info, err := r.fs.Stat(r.piece(k))
		switch {
		case err == nil:
			r.held[k] = allocatedBytes(info) // A sparse piece counts as too small, so resize replaces it.
		case !errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("cannot check the reserve %s: %w", r.piece(k), err)
		}
	}
	r.opened = true
	return nil
}

// resize gives up what may be needed within the next moment, and makes the reserve whole where there is room.
func (r *Reserve) resize(free, margin int64) error {
	each := (r.max + reservePieces - 1) / reservePieces
	for k := reservePieces - 1; k >= 0; k-- {
		if r.held[k] > 0 && (free < margin || r.held[k] > 2*each) {
			if err := r.fs.Remove(r.piece(k)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("cannot release the reserve %s: %w", r.piece(k), err)
			}
			free, r.held[k] = free+r.held[k], 0
		}
	}
	if r.failed != 0 && free <= r.failed+margin {
		return nil
	}
	r.failed = 0
	for k := range r.held {
		if r.held[k] >= each || free < each+2*margin {
			continue
		}
		if err := r.make(k, each); err != nil {
			r.failed, r.failedAt = free, time.Now()
			return fmt.Errorf("cannot create the reserve %s: %w", r.piece(k), err)
		}
		free, r.held[k] = free+r.held[k]-each, each
	}
	return nil
}

// make makes one piece. Its blocks are allocated, and where that takes writing them they hold bytes that no file
// system can leave out.
func (r *Reserve) make(k int, size int64) (err error) {
	if r.noted != r.max {
		b := binary.BigEndian.AppendUint64([]byte(reserveMark), uint64(r.max))
		if err := WriteFile(r.fs, r.dir, ReserveName, binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))); err != nil {
			return err
		}
		r.noted = r.max
	}
	path := r.piece(k)
	file, err := r.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if !tryAllocate(file, size) {
		err = writeNoise(file, size)
	}
	if err = errors.Join(err, file.Close()); err != nil {
		r.held[k] = 0
		err = errors.Join(err, r.fs.Remove(path))
	}
	return err
}

// tryAllocate tries to give file size bytes of disk blocks without writing them, and reports whether the file has them.
func tryAllocate(file vfs.File, size int64) bool {
	if allocate(file, size) != nil {
		return false
	}
	info, err := file.Stat()
	return err == nil && allocatedBytes(info) == size
}

// writeNoise fills file with random bytes and syncs it. The bytes never repeat, within a file or across files, so a
// file system cannot save blocks by compression or deduplication.
func writeNoise(file vfs.File, size int64) error {
	noise, random := make([]byte, min(size, noiseBytes)+8), rand.NewPCG(rand.Uint64(), rand.Uint64())
	for left := size; left > 0; left -= noiseBytes {
		for at := 0; at+8 <= len(noise); at += 8 {
			binary.LittleEndian.PutUint64(noise[at:], random.Uint64())
		}
		if _, err := file.Write(noise[:min(left, noiseBytes)]); err != nil {
			return err
		}
	}
	return file.SyncData()
}

// spacious returns an error if size more bytes of a file that a store can do without would take more than half of what is
// free: such a file must never bring about the full disk that stops the store.
func spacious(f vfs.FS, dir string, size int64) error {
	usage, err := f.GetDiskUsage(dir)
	if free := clamp(usage.AvailBytes); err == nil && free < 2*size {
		return fmt.Errorf("%w: only %d bytes are free in %s", persistentlog.ErrNoRoom, free, dir)
	}
	return nil
}
