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
	// reserveShareDivisor limits the reserve to a quarter of the file system. A new reserve is also limited to a
	// quarter of the free space.
	reserveShare = 4
	// marginDivisor sets the margin to a quarter of the reserve's size. The margin is the free space that must remain
	// next to the reserve, to absorb the writes between two checks.
	reserveMargin = 4
	// reservePieces is the number of files in the reserve. They are released one at a time.
	reservePieces = 8
	reservePage   = 4 << 10
	// allocateRetryDelay is how long to wait before retrying a failed allocation if the free space has not grown.
	reserveAgain = time.Minute
	noiseBytes   = 1 << 20
	// checkIntervalFactor limits free space checks before writes to about 1/20 of the elapsed time. The checks must be
	// frequent: another process can fill the disk within milliseconds, and the reserve should be released before the
	// log's next write fails.
	lookShare   = 20
	reserveMark = "oarlock reserve\n"
)

// Reserve is disk space that a store preallocates and releases when the disk fills up. It implements
// persistentlog.Room.
type Reserve struct {
	fs   vfs.FS
	dir  string
	path string
	work atomic.Int64 // the space that the log's background work may need

	spent  atomic.Int64 // the bytes written since the last free space check
	step   atomic.Int64 // the value of spentBytes that forces the next check
	next   atomic.Int64 // the time after which the next write triggers a check, in Unix nanoseconds
	scarce atomic.Bool  // true if the reserve is used up and the disk has almost no free space
	shorts atomic.Uint64
	alarm  chan struct{} // receives a value when a log write hits a full disk

	mu       sync.Mutex
	besides  int64 // the argument of the most recent call to Look
	opened   bool
	max      int64                // the size that the reserve should have
	noted    int64                // the target size that is recorded in the reserve's file
	held     [reservePieces]int64 // the current size of each piece
	full     bool
	denied   bool      // true from a log write that hit a full disk until the reserve is complete again
	failed   int64     // the free bytes when an allocation last failed; retries wait for more than this
	failedAt time.Time // the time of that failure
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

// recordDiskFull records that a log write hit a full disk, and raises the alarm. It logs only the first such write
// until the reserve is complete again.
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

// releasePiece deletes one piece of the reserve to make space for a log write. It returns false if no piece is left.
func (r *Reserve) yield() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for k := reservePieces - 1; k >= 0; k-- {
		there := r.held[k] > 0
		if !r.opened { // Before the first check, pieceBytes does not include the files of an earlier process.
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
	// Only Look retries. If Spend did, a failed allocation would abort a snapshot.
	if r.failed != 0 && time.Since(r.failedAt) >= reserveAgain {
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
	case r.max > want || affordable >= want: // The target shrinks, or the disk has space for the full target.
		r.max = want
	case affordable >= 2*r.max: // The disk has space to grow the target part of the way.
		r.max = affordable
	}
	margin := max(r.max/reserveMargin, reservePage)
	end := r.max + 2*margin // The disk counts as full until this much space is available.
	// A write that hit a full disk proves that the disk was full, even if the log has freed a file since. If a quota is
	// exhausted, the disk still reports free space, but recreating the reserve fails.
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

// loadFromDisk reads the recorded target size and the sizes of the existing pieces. A store without a recorded target
// may have run well on a nearly full disk for years, so it reserves only a share of the free space and is not reported
// as full.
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

// resize releases pieces if the free space is below the margin, and recreates missing pieces if there is enough space.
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

// createPiece creates piece k of the reserve and makes sure that it occupies size bytes of disk blocks.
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

// checkSpaceForOptionalFile returns an error if writing size more bytes would use more than half of the free space. An
// optional file must never cause the full disk that stops the store.
func spacious(f vfs.FS, dir string, size int64) error {
	usage, err := f.GetDiskUsage(dir)
	if free := clamp(usage.AvailBytes); err == nil && free < 2*size {
		return fmt.Errorf("%w: only %d bytes are free in %s", persistentlog.ErrNoRoom, free, dir)
	}
	return nil
}
