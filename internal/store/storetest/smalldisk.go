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

	"github.com/oarlock/oarlock/internal/store/storedir"
	"github.com/oarlock/oarlock/persistentlog"
	"github.com/oarlock/oarlock/raft"
)

// SmallDisk is an in-memory disk with limited capacity. Like a real disk, it performs a partial write if the data does
// not all fit.
type SmallDisk struct {
	*vfs.MemFS
	totalBytes int64

	mu              sync.Mutex
	rng             *rand.Rand
	usedByOthers    int64 // the bytes that other processes occupy
	writesUntilFull int   // the file-extending writes left until the disk fills up; negative if not scheduled
	timesFilled     int   // how often the disk has been filled
	syncErr         error // the error that syncs return, or nil
}

// NewSmallDisk returns a disk that is backed by mem and has a capacity of total bytes.
func NewSmallDisk(mem *vfs.MemFS, total int64, seed uint64) *SmallDisk {
	return &SmallDisk{MemFS: mem, totalBytes: total, rng: rand.New(rand.NewPCG(seed, 8)), writesUntilFull: -1}
}

// FillAfterWrites simulates other processes using up all free space. This happens just before the nth write from now
// that extends a log file.
func (d *SmallDisk) FillAfterWrites(n int) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.writesUntilFull = n
}

// TimesFilled returns the number of times that FillAfterWrites has filled the disk.
func (d *SmallDisk) TimesFilled() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.timesFilled
}

// Free releases all space that was used up by FillAfterWrites.
func (d *SmallDisk) Free() {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.usedByOthers = 0
}

// FailSyncs makes file syncs fail with err.
func (d *SmallDisk) FailSyncs(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.syncErr = err
}

func (d *SmallDisk) freeBytes() int64 { return max(0, d.totalBytes-d.usedByOthers-d.usedBytes(Dir)) }

// usedBytes returns the total size of the files below dir. It ignores files that are removed during the call.
func (d *SmallDisk) usedBytes(dir string) (bytes int64) {
	names, _ := d.List(dir)
	for _, name := range names {
		path := d.PathJoin(dir, name)
		if info, err := d.Stat(path); err == nil && info.IsDir() {
			bytes += d.usedBytes(path)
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
	return vfs.DiskUsage{AvailBytes: uint64(d.freeBytes()), TotalBytes: uint64(d.totalBytes)}, nil
}

func (d *SmallDisk) wrapFile(name string, file vfs.File, err error) (vfs.File, error) {
	if err != nil {
		return nil, err
	}
	return &smallDiskFile{File: file, disk: d, name: name}, nil
}

// Create creates a file.
func (d *SmallDisk) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := d.MemFS.Create(name, c)
	return d.wrapFile(name, file, err)
}

// OpenReadWrite opens a file for writing.
func (d *SmallDisk) OpenReadWrite(name string, c vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	file, err := d.MemFS.OpenReadWrite(name, c, opts...)
	return d.wrapFile(name, file, err)
}

// ReuseForWrite renames a file and opens it for writing.
func (d *SmallDisk) ReuseForWrite(from, to string, c vfs.DiskWriteCategory) (vfs.File, error) {
	file, err := d.MemFS.ReuseForWrite(from, to, c)
	return d.wrapFile(to, file, err)
}

type smallDiskFile struct {
	vfs.File
	disk   *SmallDisk
	name   string
	offset int64 // the offset of the next Write
}

func (f *smallDiskFile) Write(p []byte) (int, error) {
	n, err := f.writeWhatFits(p, f.offset, f.File.Write)
	f.offset += int64(n)
	return n, err
}

func (f *smallDiskFile) WriteAt(p []byte, at int64) (int, error) {
	return f.writeWhatFits(p, at, func(part []byte) (int, error) { return f.File.WriteAt(part, at) })
}

// writeWhatFits writes as much of p as fits on the disk, and returns ENOSPC if that is not all of it.
func (f *smallDiskFile) writeWhatFits(p []byte, at int64, write func([]byte) (int, error)) (int, error) {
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
	// Measure only once. The log may delete a file at any time, and the write that fills the disk must fail all the same.
	free := d.freeBytes()
	if d.writesUntilFull >= 0 && !strings.HasPrefix(d.PathBase(f.name), storedir.ReserveName) {
		d.writesUntilFull--
		if d.writesUntilFull < 0 {
			taken := max(0, free-d.rng.Int64N(grows))
			d.usedByOthers += taken
			free -= taken
			d.timesFilled++
		}
	}
	lacks := min(grows-free, int64(len(p)))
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

func (f *smallDiskFile) Sync() error     { return f.syncOrFail(f.File.Sync) }
func (f *smallDiskFile) SyncData() error { return f.syncOrFail(f.File.SyncData) }

func (f *smallDiskFile) syncOrFail(sync func() error) error {
	f.disk.mu.Lock()
	err := f.disk.syncErr
	f.disk.mu.Unlock()
	if err != nil {
		return err
	}
	return sync()
}

// RunOnFullDisk runs a random Workload while simulated processes fill the disk, which causes some partial writes. The
// log must keep working from its reserve, report the full disk immediately, reopen while the disk is full, and preserve
// all acknowledged saves across a crash. Finally a sync fails for lack of space, which must stop the log like any other
// failed sync.
func RunOnFullDisk(mem *vfs.MemFS, seed uint64, open, plain Opener) error {
	h, d := NewWorkload(seed), NewSmallDisk(mem, 64<<20, seed)
	for run := range 3 {
		l, err := open(d)
		if err != nil {
			return fmt.Errorf("seed %d, process run %d: %w", seed, run, err)
		}
		for i := 0; i < 2 && err == nil; i++ {
			err = h.runUntilFull(l, d, plain)
		}
		if err == nil && run == 2 {
			err = h.checkSyncFailure(l, d)
			_ = l.Close() // Close reports the failed sync again.
		} else {
			err = errors.Join(err, l.Close())
		}
		if err != nil {
			return fmt.Errorf("seed %d, process run %d: %w", seed, run, err)
		}
	}
	return h.Check(func() (persistentlog.PersistentLog, error) { return plain(mem) })
}

// inFlightEntryBytes is the disk space that a server would ask SpaceManager.Look to reserve for incoming entries.
const inFlightEntryBytes = 8 << 20

// runUntilFull continues the workload while simulated processes fill the disk, and then checks the store.
func (h *Workload) runUntilFull(l persistentlog.PersistentLog, d *SmallDisk, plain Opener) error {
	d.Free()
	space := l.(persistentlog.SpaceManaged).Room()
	alarm := space.(persistentlog.SpaceAlarm).Alarm()
	select {
	case <-alarm: // Discard an alarm that was raised during Open.
	default:
	}
	_, _ = space.Look(inFlightEntryBytes) // The first call restores the reserve.
	state, err := space.Look(inFlightEntryBytes)
	if err != nil || state.Reserve < state.ReserveMax || state.Reserve == 0 {
		return fmt.Errorf("the reserve is incomplete: %+v, %w", state, err)
	}
	before := d.TimesFilled()
	d.FillAfterWrites(h.RNG.IntN(150))
	for after := h.RNG.IntN(8); after >= 0; {
		if err := h.Step(l); err != nil {
			return err
		}
		if d.TimesFilled() > before {
			after--
		}
	}
	select {
	case <-alarm: // Wait, because the failed write may come from a background goroutine.
	case <-time.After(time.Minute):
		return errors.New("a write ran out of space, but the store raised no alarm")
	}
	// Accept a complete reserve instead of state.Full: the log may have freed a file in the meantime.
	if state, err = space.Look(inFlightEntryBytes); err != nil || !state.Full && state.Reserve < state.ReserveMax {
		return fmt.Errorf("the disk is full, but the store does not report it: %+v, %w", state, err)
	}
	left := d.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: h.RNG.IntN(101), RNG: h.RNG})
	if err := h.Check(func() (persistentlog.PersistentLog, error) { return plain(left) }); err != nil {
		return fmt.Errorf("after a crash: %w", err)
	}
	return nil
}

// checkSyncFailure makes one sync fail with ENOSPC, and checks that no save succeeds afterwards.
func (h *Workload) checkSyncFailure(l persistentlog.PersistentLog, d *SmallDisk) error {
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
