package storedir

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"io/fs"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/internal/store/storefile"
	"github.com/oarlock/oarlock/internal/system/chans"
	"github.com/oarlock/oarlock/persistentlog"
)

// ReserveName is the name of the file that records the target size of a store's disk space reserve. The files that
// occupy the reserved space have the same name with a numeric suffix. All of these files can be removed at any time;
// they are recreated when space is available.
const ReserveName = storefile.ReserveName

const (
	// reserveShareDivisor limits the reserve to a quarter of the file system. A new reserve is also limited to a
	// quarter of the free space.
	reserveShareDivisor = 4
	// marginDivisor sets the margin to a quarter of the reserve's size. The margin is the free space that must remain in
	// addition to the reserve, to absorb the writes between two free space checks.
	marginDivisor = 4
	// reservePieces is the number of files in the reserve. They are released one at a time.
	reservePieces  = 8
	marginBytesMin = 4 << 10
	// allocateRetryDelay is how long to wait before retrying a failed allocation if the free space has not grown.
	allocateRetryDelay = time.Minute
	randomChunkBytes   = 1 << 20
	// checkIntervalFactor limits free space checks before writes to about 1/20 of the elapsed time. The checks must be
	// frequent: another process can fill the disk within milliseconds, and the reserve should be released before the
	// log's next write fails.
	checkIntervalFactor = 20
	// A disk with roomyBytes of free space takes longer to fill, so its checks wait up to roomyPauseMax longer.
	roomyBytes    = 1 << 30
	roomyPauseMax = 10 * time.Millisecond
	reserveMagic  = "oarlock reserve\n"
)

// Reserve is disk space that a store preallocates and releases when the disk fills up. It implements
// persistentlog.SpaceManager.
type Reserve struct {
	fs              vfs.FS
	dir             string
	path            string
	backgroundBytes atomic.Int64 // the space that the log's background work may need

	directory  openDirectory // nil if the file system cannot tell that the store was deleted
	active     atomic.Pointer[activeFile]
	activeLost atomic.Bool // never cleared, because a deleted file cannot get its name back

	spentBytes      atomic.Int64 // the bytes written since the last free space check
	checkAfterBytes atomic.Int64 // the value of spentBytes that forces the next check
	nextCheckNanos  atomic.Int64 // the time after which the next write triggers a check, in Unix nanoseconds
	exhausted       atomic.Bool  // true if the reserve is used up and the disk has almost no free space
	low             atomic.Bool  // true if the last free space check found the disk full or nearly full
	fullWrites      atomic.Uint64
	alarm           chan struct{} // receives a value when a log write hits a full disk

	// growthMu is taken before mu by all but Spend. Look keeps it while it creates a piece without mu.
	growthMu       sync.Mutex
	mu             sync.Mutex
	creating       bool  // a piece is being created; the fields below must not be changed by Spend
	extraBytes     int64 // the additional space that the latest call to Look asked to reserve
	loaded         bool
	targetBytes    int64                // the size that the reserve should have
	recordedTarget int64                // the target size that is recorded in the reserve's file
	pieceBytes     [reservePieces]int64 // the current size of each piece
	full           bool
	hitFullDisk    bool      // set when a log write hits a full disk; cleared when the reserve is complete again
	freeAtFailure  int64     // the free bytes when an allocation last failed; retries wait for more than this
	failedAt       time.Time // when an allocation last failed
}

// NewReserve returns the reserve for the store in dir, or nil if the file system does not report free space.
// backgroundBytes is the number of bytes that the store's background work may need at any time.
func NewReserve(f vfs.FS, dir string, backgroundBytes int64) *Reserve {
	if _, err := f.GetDiskUsage(dir); errors.Is(err, vfs.ErrUnsupported) {
		return nil
	}
	r := &Reserve{fs: f, dir: dir, path: f.PathJoin(dir, ReserveName), alarm: make(chan struct{}, 1)}
	r.backgroundBytes.Store(backgroundBytes)
	return r
}

// openDirectory is implemented by the result of LockDir on systems that can delete open files.
type openDirectory interface{ Lacks(name string) bool }

// Watch makes Look report the deletion of the store, whose directory has the given lock. Call it before the first Look.
func (r *Reserve) Watch(lock io.Closer) {
	if r != nil {
		r.directory, _ = lock.(openDirectory)
	}
}

// activeFile is the open file to which the log appends.
type activeFile struct {
	file vfs.File
	name string // relative to the store's directory
}

// WatchActive makes Look also report the deletion of the file to which the log appends from now on. name is relative to
// the store's directory. The log must not rename or remove the file before it has called WatchActive with the next one.
func (r *Reserve) WatchActive(file vfs.File, name string) {
	if r != nil && r.directory != nil {
		r.checkActive() // The previous file may have been deleted since the last Look.
		r.active.Store(&activeFile{file, name})
	}
}

// checkActive needs two proofs of a deletion, because a name can be moved, and some file systems count no links.
func (r *Reserve) checkActive() {
	a := r.active.Load()
	if a == nil || !r.directory.Lacks(a.name) {
		return
	}
	// A closed file proves nothing. Nor does one that the log has left meanwhile, because the log may have removed it.
	if info, err := a.file.Stat(); err == nil && hasNoLinks(info) && r.active.Load() == a {
		r.activeLost.Store(true)
	}
}

// isDeleted reports whether a file is gone without which the store cannot open again.
func (r *Reserve) isDeleted() bool {
	if r.directory == nil {
		return false
	}
	r.checkActive()
	return r.activeLost.Load() || r.directory.Lacks(IdentityName)
}

// SetBackgroundBytes sets the number of bytes that the store's background work may need. The new value takes effect at
// the next free space check.
func (r *Reserve) SetBackgroundBytes(bytes int64) {
	if r != nil {
		r.backgroundBytes.Store(bytes)
	}
}

// Room returns r as a persistentlog.SpaceManager, or a nil interface if r is nil. Logs use it to implement
// persistentlog.SpaceManaged.
func (r *Reserve) Room() persistentlog.SpaceManager {
	if r == nil {
		return nil
	}
	return r
}

// FullDiskWrites returns the number of log writes whose first attempt failed because the disk was full.
func (r *Reserve) FullDiskWrites() uint64 {
	if r == nil {
		return 0
	}
	return r.fullWrites.Load()
}

// IsLow reports whether the disk was full or nearly full at the last free space check.
func (r *Reserve) IsLow() bool { return r != nil && r.low.Load() }

// Alarm implements persistentlog.SpaceAlarm.
func (r *Reserve) Alarm() <-chan struct{} { return r.alarm }

// lock takes mu at a time when no piece is being created.
func (r *Reserve) lock() {
	r.growthMu.Lock()
	r.mu.Lock()
}

func (r *Reserve) unlock() {
	r.mu.Unlock()
	r.growthMu.Unlock()
}

// recordDiskFull records that a log write hit a full disk, and signals the Alarm channel. It logs one warning, and then
// no more until the reserve is complete again.
func (r *Reserve) recordDiskFull(fence *Fence, path string, err error) {
	r.fullWrites.Add(1)
	r.lock()
	first := !r.hitFullDisk
	r.hitFullDisk = true
	r.unlock()
	if first {
		fence.logger.Warn(fence.name+": disk full: the log uses its reserve", "path", path, "error", err)
	}
	r.nextCheckNanos.Store(0)
	chans.Notify(r.alarm)
}

// releasePiece deletes one piece of the reserve to make space for a log write. It returns false if no piece is left.
func (r *Reserve) releasePiece() bool {
	r.lock()
	defer r.unlock()
	for k := reservePieces - 1; k >= 0; k-- {
		there := r.pieceBytes[k] > 0
		if !r.loaded { // Ask the file system: pieceBytes does not yet include an earlier process's files.
			there, _ = Exists(r.fs, r.piecePath(k))
		}
		if there && r.fs.Remove(r.piecePath(k)) == nil {
			r.pieceBytes[k] = 0
			return true
		}
	}
	return false
}

// Look implements persistentlog.SpaceManager.
func (r *Reserve) Look(extraBytes int64) (s persistentlog.SpaceState, err error) {
	if r.isDeleted() {
		return persistentlog.SpaceState{Path: r.dir, Full: true, Deleted: true}, nil
	}
	r.lock()
	defer r.unlock()
	r.extraBytes = extraBytes
	// Allow a failed allocation to be retried after the delay.
	if r.freeAtFailure != 0 && time.Since(r.failedAt) >= allocateRetryDelay {
		r.freeAtFailure = 0
	}
	return r.checkFreeSpace(true)
}

// Spend implements persistentlog.SpaceManager. It neither creates pieces nor waits for a Look that does. That takes many
// syncs, and a save that waited for them would make a slow disk look hung.
func (r *Reserve) Spend(bytes int64) error {
	due := r.spentBytes.Add(bytes) >= r.checkAfterBytes.Load() || time.Now().UnixNano() >= r.nextCheckNanos.Load()
	if due {
		if err := r.checkBeforeWrite(); err != nil {
			return err
		}
	}
	if r.exhausted.Load() {
		return fmt.Errorf("%w: %s: the remaining space is reserved for the log; free some space", persistentlog.ErrNoSpace, r.dir)
	}
	return nil
}

// checkBeforeWrite never skips the check, because a snapshot can fill the disk during one Look.
func (r *Reserve) checkBeforeWrite() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.creating {
		_, err := r.checkFreeSpace(false)
		return err
	}
	free, _, err := r.diskBytes()
	if err == nil {
		r.exhausted.Store(free+r.totalBytes() < r.marginBytes())
	}
	return err
}

func (r *Reserve) diskBytes() (free, total int64, err error) {
	usage, err := r.fs.GetDiskUsage(r.dir)
	if err != nil {
		return 0, 0, fmt.Errorf("cannot check the free space in %s: %w", r.dir, err)
	}
	return clampToInt64(usage.AvailBytes), clampToInt64(usage.TotalBytes), nil
}

func (r *Reserve) marginBytes() int64 { return max(r.targetBytes/marginDivisor, marginBytesMin) }

func (r *Reserve) checkFreeSpace(mayGrow bool) (s persistentlog.SpaceState, err error) {
	began := time.Now()
	r.spentBytes.Store(0)
	defer func() {
		interval := checkIntervalFactor * time.Since(began)
		if s.Free >= roomyBytes {
			interval += min(checkIntervalFactor*interval, roomyPauseMax)
		}
		r.nextCheckNanos.Store(time.Now().Add(interval).UnixNano())
	}()
	free, total, err := r.diskBytes()
	if err != nil {
		return s, err
	}
	want := min(r.backgroundBytes.Load()+max(r.extraBytes, 0), total/reserveShareDivisor)
	if !r.loaded {
		if err := r.loadFromDisk(want, free); err != nil {
			return s, err
		}
	}
	available := free + r.totalBytes()
	switch affordable := available / reserveShareDivisor; {
	case r.targetBytes > want || affordable >= want: // The target shrinks, or the disk has space for the full target.
		r.targetBytes = want
	case affordable >= 2*r.targetBytes: // The disk has space to grow the target part of the way.
		r.targetBytes = affordable
	}
	margin := r.marginBytes()
	end := r.targetBytes + 2*margin // Once full, the disk counts as full until this much space is available.
	// Consider hitFullDisk as well as the reported free space, which can mislead: the log may have freed a file since the
	// failed write, and a disk with an exhausted quota still reports free space although recreating the reserve fails.
	r.full = available < r.targetBytes+margin || (r.full || r.hitFullDisk) && available < end || r.hitFullDisk && r.freeAtFailure != 0
	r.checkAfterBytes.Store(margin / 4)
	r.exhausted.Store(available < margin) // before resize, during which Spend can store a newer value
	err = r.resize(free, margin, mayGrow)
	r.hitFullDisk = r.hitFullDisk && r.totalBytes() < r.targetBytes
	s = persistentlog.SpaceState{
		Path: r.dir, Free: max(0, available-r.totalBytes()), Reserve: r.totalBytes(), ReserveMax: r.targetBytes, Full: r.full, Low: r.full || available < end+r.targetBytes,
	}
	r.low.Store(s.Low)
	switch {
	case s.Full && available < end:
		s.Missing = end - available
	case s.Full:
		s.Missing = r.targetBytes - s.Reserve
	case s.Low:
		s.Missing = end + r.targetBytes - available
	}
	return s, err
}

func clampToInt64(n uint64) int64 { return int64(min(n, 1<<62)) }

func (r *Reserve) totalBytes() (all int64) {
	for _, held := range r.pieceBytes {
		all += held
	}
	return all
}

func (r *Reserve) piecePath(k int) string { return fmt.Sprintf("%s.%d", r.path, k+1) }

// loadFromDisk reads the recorded target size and the sizes of the existing pieces. A store without a recorded target
// may have run well on a nearly full disk for years, so it reserves only a share of the free space and is not reported
// as full.
func (r *Reserve) loadFromDisk(want, free int64) error {
	r.targetBytes = min(want, free/reserveShareDivisor)
	b, err := ReadSmallFile(r.fs, r.path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) && !errors.Is(err, persistentlog.ErrDamaged) {
		return fmt.Errorf("cannot read the reserve's size in %s: %w", r.path, err)
	}
	at := len(reserveMagic)
	if len(b) == at+12 && string(b[:at]) == reserveMagic && binary.BigEndian.Uint32(b[at+8:]) == crc32.ChecksumIEEE(b[:at+8]) {
		r.recordedTarget = clampToInt64(binary.BigEndian.Uint64(b[at:]))
		r.targetBytes = min(want, r.recordedTarget)
	}
	for k := range r.pieceBytes {
		info, err := r.fs.Stat(r.piecePath(k))
		switch {
		case err == nil:
			r.pieceBytes[k] = allocatedBytes(info) // A sparse piece counts as too small, so resize replaces it.
		case !errors.Is(err, fs.ErrNotExist):
			return fmt.Errorf("cannot check the reserve %s: %w", r.piecePath(k), err)
		}
	}
	r.loaded = true
	return nil
}

// resize releases pieces if the free space is below the margin, and with mayGrow recreates missing pieces if there is
// enough space.
func (r *Reserve) resize(free, margin int64, mayGrow bool) error {
	each := (r.targetBytes + reservePieces - 1) / reservePieces
	for k := reservePieces - 1; k >= 0; k-- {
		if r.pieceBytes[k] > 0 && (free < margin || mayGrow && r.pieceBytes[k] > 2*each) {
			if err := r.fs.Remove(r.piecePath(k)); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return fmt.Errorf("cannot release the reserve %s: %w", r.piecePath(k), err)
			}
			free, r.pieceBytes[k] = free+r.pieceBytes[k], 0
		}
	}
	if !mayGrow || r.freeAtFailure != 0 && free <= r.freeAtFailure+margin {
		return nil
	}
	r.freeAtFailure = 0
	for k := range r.pieceBytes {
		if r.pieceBytes[k] >= each || free < each+2*margin {
			continue
		}
		if err := r.createPieceUnlocked(k, each); err != nil {
			r.freeAtFailure, r.failedAt = free, time.Now()
			return fmt.Errorf("cannot create the reserve %s: %w", r.piecePath(k), err)
		}
		free, r.pieceBytes[k] = free+r.pieceBytes[k]-each, each
	}
	return nil
}

// createPieceUnlocked releases mu while it creates piece k.
func (r *Reserve) createPieceUnlocked(k int, size int64) (err error) {
	var removed bool
	r.creating = true
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		r.creating = false
		if removed {
			r.pieceBytes[k] = 0
		}
	}()
	removed, err = r.createPiece(k, size)
	return err
}

// createPiece creates piece k of the reserve and makes sure that it occupies size bytes of disk blocks. removed reports
// that a failure has also cost the smaller piece that it was to replace.
func (r *Reserve) createPiece(k int, size int64) (removed bool, err error) {
	if r.recordedTarget != r.targetBytes {
		b := binary.BigEndian.AppendUint64([]byte(reserveMagic), uint64(r.targetBytes))
		if err := WriteFile(r.fs, r.dir, ReserveName, binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))); err != nil {
			return false, err
		}
		r.recordedTarget = r.targetBytes
	}
	path := r.piecePath(k)
	file, err := r.fs.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		return false, err
	}
	if !tryAllocate(file, size) {
		err = writeRandomBytes(file, size)
	}
	if err = errors.Join(err, file.Close()); err != nil {
		return true, errors.Join(err, r.fs.Remove(path))
	}
	return false, nil
}

// tryAllocate tries to allocate size bytes of disk blocks for file without writing them. It reports whether the blocks
// were really allocated.
func tryAllocate(file vfs.File, size int64) bool {
	if allocate(file, size) != nil {
		return false
	}
	info, err := file.Stat()
	return err == nil && allocatedBytes(info) == size
}

// writeRandomBytes fills file with random bytes and syncs it. The bytes never repeat, within a file or across files, so
// a file system cannot save blocks by compression or deduplication.
func writeRandomBytes(file vfs.File, size int64) error {
	noise, random := make([]byte, min(size, randomChunkBytes)+8), rand.NewPCG(rand.Uint64(), rand.Uint64())
	for left := size; left > 0; left -= randomChunkBytes {
		for at := 0; at+8 <= len(noise); at += 8 {
			binary.LittleEndian.PutUint64(noise[at:], random.Uint64())
		}
		if _, err := file.Write(noise[:min(left, randomChunkBytes)]); err != nil {
			return err
		}
	}
	return file.SyncData()
}

// checkSpaceForOptionalFile returns an error if writing size more bytes would use more than half of the free space. An
// optional file must never cause the full disk that stops the store.
func checkSpaceForOptionalFile(f vfs.FS, dir string, size int64) error {
	usage, err := f.GetDiskUsage(dir)
	if free := clampToInt64(usage.AvailBytes); err == nil && free < 2*size {
		return fmt.Errorf("%w: only %d bytes are free in %s", persistentlog.ErrNoSpace, free, dir)
	}
	return nil
}
