package storetest

import (
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/persistentlog/internal/storedir"
	"github.com/oarlock/oarlock/raft"
)

// SmallDisk is an in-memory disk with limited capacity. Like a real disk, it performs a partial write if the data does
// not all fit.
type SmallDisk struct {
	*vfs.MemFS
	total int64

	mu     sync.Mutex
	rng    *rand.Rand
	others int64 // the bytes that other processes occupy
	until  int   // the file-extending writes left until the disk fills up; negative if not scheduled
	taken  int   // how often the disk has been filled
	sync   error // the error that syncs return, or nil
}

// NewSmallDisk returns a disk that is backed by mem and has a capacity of total bytes.
func NewSmallDisk(mem *vfs.MemFS, total int64, seed uint64) *SmallDisk {
	return &SmallDisk{MemFS: mem, total: total, rng: rand.New(rand.NewPCG(seed, 8)), until: -1}
}

// TakeAllIn simulates other processes using up all free space. This happens just before the nth write from now that
// extends a log file.
func (d *SmallDisk) TakeAllIn(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.until = n
}

// Taken returns the number of times that TakeAllIn has filled the disk.
func (d *SmallDisk) Taken() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.taken
}

// Free releases all space that was used up by TakeAllIn.
func (d *SmallDisk) Free() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.others = 0
}

// FailSyncs makes file syncs fail with err.
func (d *SmallDisk) FailSyncs(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.sync = err
}

func (d *SmallDisk) free() int64 { return max(0, d.total-d.others-d.used(Dir)) }

// usedBytes returns the total size of the files below dir. It ignores files that are removed during the call.
func (d *SmallDisk) used(dir string) (bytes int64) {
	names, _ := d.List(dir)
	for _, name := range names {
		path := d.PathJoin(dir, name)
		if info, err := d.Stat(path); err == nil && info.IsDir() {
			bytes += d.used(path)
		} else if err == nil {
			bytes += info.Size()
		}
	}
	return bytes
}

// GetDiskUsage reports the free space on the simulated disk.
func (d *SmallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return vfs.DiskUsage{AvailBytes: uint64(d.free()), TotalBytes: uint64(d.total)}, nil
}

func (d *SmallDisk) wrap(name string, file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &smallDiskFile{File: file, disk: d, name: name}, nil
}

// Create creates a file.
func (d *SmallDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := d.MemFS.Create(name, c)
	return d.wrap(name, file, err)
}

// OpenReadWrite opens a file for writing.
func (d *SmallDisk) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := d.MemFS.OpenReadWrite(name, c, opts...)
	return d.wrap(name, file, err)
}

// ReuseForWrite renames a file and opens it for writing.
func (d *SmallDisk) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := d.MemFS.ReuseForWrite(from, to, c)
	return d.wrap(to, file, err)
}

type smallDiskFile struct {
	vfs.File
	disk *SmallDisk
	name string
	at   int64 // the offset of the next Write
}

func (f *smallDiskFile) Write(p []byte) (int, error) {
	n, err := f.fit(p, f.at, f.File.Write)
	f.at += int64(n)
	return n, err
}

func (f *smallDiskFile) WriteAt(p []byte, at int64) (int, error) {
	return f.fit(p, at, func(part []byte) (int, error) { return f.File.WriteAt(part, at) })
}

// writeWhatFits writes as much of p as fits on the disk, and returns ENOSPC if that is not all of it.
func (f *smallDiskFile) fit(p []byte, at int64, write func([]byte) (int, error)) (int, error) {
	d := f.disk
	d.mu.Lock()
	defer d.mu.Unlock()
	info, err := f.Stat()
	if err != nil {
		return 0, err
	}
	grows := at + int64(len(p)) - info.Size()
	if grows <= 0 {
		return write(p)
	}
	if d.until >= 0 && !strings.HasPrefix(d.PathBase(f.name), storedir.ReserveName) {
		if d.until--; d.until < 0 {
			d.others += max(0, d.free()-d.rng.Int64N(grows))
			d.taken++
		}
	}
	lacks := min(grows-d.free(), int64(len(p)))
	if lacks <= 0 {
		return write(p)
	}
	n := 0
	if fits := p[:int64(len(p))-lacks]; len(fits) > 0 {
		if n, err = write(fits); err != nil {
			return n, err
		}
	}
	return n, &fs.PathError{Op: "write", Path: f.name, Err: syscall.ENOSPC}
}

func (f *smallDiskFile) Sync() error     { return f.synced(f.File.Sync) }
func (f *smallDiskFile) SyncData() error { return f.synced(f.File.SyncData) }

func (f *smallDiskFile) synced(sync func() error) error {
	f.disk.mu.Lock()
	err := f.disk.sync
	f.disk.mu.Unlock()
	if err != nil {
		return err
	}
	return sync()
}

// LifeOnFullDisk runs a random History while simulated processes fill the disk, which causes some partial writes. The
// log must keep working from its reserve, report the full disk immediately, reopen while the disk is full, and preserve
// all acknowledged saves across a crash. Finally a sync fails for lack of space, which must stop the log like any other
// failed sync.
func LifeOnFullDisk(mem *vfs.MemFS, seed uint64, open, plain Opener) error {
	h, d := NewHistory(seed), NewSmallDisk(mem, 64<<20, seed)
	for life := range 3 {
		l, err := open(d)
		if err != nil {
			return fmt.Errorf("seed %d, process run %d: %w", seed, life, err)
		}
		for i := 0; i < 2 && err == nil; i++ {
			err = h.fill(l, d, plain)
		}
		if err == nil && life == 2 {
			err = h.failSync(l, d)
			_ = l.Close() // Close reports the failed sync again.
		} else {
			err = errors.Join(err, l.Close())
		}
		if err != nil {
			return fmt.Errorf("seed %d, process run %d: %w", seed, life, err)
		}
	}
	return h.Check(func() (persistentlog.PersistentLog, error) { return plain(mem) })
}

// inFlightEntryBytes is the space for incoming entries that a server would pass to Look.
const entriesUnderWay = 8 << 20

// runUntilFull continues the workload while simulated processes fill the disk, and then checks the store.
func (h *History) fill(l persistentlog.PersistentLog, d *SmallDisk, plain Opener) error {
	d.Free()
	room := l.(persistentlog.Roomy).Room()
	alarm := room.(persistentlog.RoomAlarm).Alarm()
	select {
	case <-alarm: // Discard an alarm that was raised during Open.
	default:
	}
	_, _ = room.Look(entriesUnderWay) // The first call restores the reserve.
	state, err := room.Look(entriesUnderWay)
	if err != nil || state.Reserve < state.ReserveMax || state.Reserve == 0 {
		return fmt.Errorf("the reserve is incomplete: %+v, %w", state, err)
	}
	before := d.Taken()
	d.TakeAllIn(h.RNG.IntN(150))
	for after := h.RNG.IntN(8); after >= 0; {
		if err := h.Step(l); err != nil {
			return err
		}
		if d.Taken() > before {
			after--
		}
	}
	select {
	case <-alarm: // The alarm can be late if the write came from a background goroutine.
	case <-time.After(time.Minute):
		return errors.New("a write ran out of space, but the store raised no alarm")
	}
	// The log may have freed a file in the meantime, in which case the reserve is complete again.
	if state, err = room.Look(entriesUnderWay); err != nil || !state.Full && state.Reserve < state.ReserveMax {
		return fmt.Errorf("the disk is full, but the store does not report it: %+v, %w", state, err)
	}
	left := d.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: h.RNG.IntN(101), RNG: h.RNG})
	if err := h.Check(func() (persistentlog.PersistentLog, error) { return plain(left) }); err != nil {
		return fmt.Errorf("after a crash: %w", err)
	}
	return nil
}

// checkSyncFailure makes one sync fail with ENOSPC, and checks that no save succeeds afterwards.
func (h *History) failSync(l persistentlog.PersistentLog, d *SmallDisk) error {
	d.FailSyncs(syscall.ENOSPC)
	defer d.FailSyncs(nil)
	err := l.Save([]persistentlog.Update{{Group: 9, Hard: &raft.HardState{Term: 1}}})
	d.FailSyncs(nil)
	again := l.Save([]persistentlog.Update{{Group: 9, Hard: &raft.HardState{Term: 2}}})
	if !errors.Is(err, persistentlog.ErrFenced) || !errors.Is(again, persistentlog.ErrFenced) {
		return fmt.Errorf("after a sync ran out of space, both saves must return ErrFenced: got %w and %w", err, again)
	}
	return nil
}
