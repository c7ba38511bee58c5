//go:build linux

package virtual

import (
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"
	_ "unsafe" // for go:linkname

	"github.com/cockroachdb/pebble/v2/vfs"
)

//go:linkname hookFile os.virtualFile
var hookFile func(op, path string, f *os.File, offset, n int64) error

//go:linkname hookCall syscall.virtualCall
var hookCall func(trap, fd, mode, size uintptr) (err syscall.Errno, done bool)

// syncTime returns the duration of a sync. Even a fast one takes time, so that faults can occur between the steps of a
// change on disk.
func (m *Machine) syncTime() time.Duration {
	if m.SyncTime == 0 {
		return rand.N(4*time.Millisecond) + m.SyncDelay
	}
	return m.SyncTime - rand.N(m.SyncTime/10) + m.SyncDelay
}

// Sync is one sync of a file or a directory. From and To are the System's elapsed times at which the disk begins and ends it.
type Sync struct {
	Path     string
	From, To time.Duration
}

// disk tracks the space that a machine's files use, and the writes that its processes have not synced.
type disk struct {
	capacity int64
	used     int64 // bytes in use; -1 if they must be counted again
	written  []*writtenFile
}

// writtenFile records the writes to a file since its last sync, so that a power cut can undo them.
type writtenFile struct {
	inode    uint64
	fd       int // an open descriptor, which also keeps the inode number from being reused
	unsynced []*overwrite
}

type overwrite struct {
	offset int64
	old    []byte
	size   int64 // the file's size before the write, or -1 if it did not grow
}

// FillDisk leaves only the given number of bytes free on the machine's disk, until the returned function is called.
func (m *Machine) FillDisk(free int64) (empty func()) {
	m.capacity = m.usedBytes() + free
	return func() { m.capacity = m.system.DiskBytes }
}

func (m *Machine) usedBytes() int64 {
	if m.used < 0 {
		m.used = 0
		must(filepath.WalkDir(m.Dir, func(_ string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			info, err := entry.Info()
			if err == nil {
				m.used += info.Size()
			}
			return err
		}))
	}
	return m.used
}

// must panics on an error from the real operating system. Such an error is not a bug in the program under test.
func must(err error) {
	if err != nil {
		panic(fmt.Errorf("package virtual: %w", err))
	}
}

// machineOf returns the machine whose disk has the path, or nil.
func (s *System) machineOf(path string) *Machine {
	for _, m := range s.machines {
		if rest, ok := strings.CutPrefix(path, m.Dir); ok && (rest == "" || rest[0] == '/') {
			return m
		}
	}
	return nil
}

// grow accounts for a file that grows by the given number of bytes. It returns false if the disk is full.
func (m *Machine) grow(bytes int64) bool {
	if m == nil || bytes <= 0 {
		return true
	}
	if m.capacity != m.system.DiskBytes && m.usedBytes()+bytes > m.capacity {
		return false
	}
	if m.used >= 0 {
		m.used += bytes
	}
	return true
}

// usageFS is a vfs.FS that reports the free space of the virtual disks to Pebble and to the logs.
type usageFS struct {
	vfs.FS
	system *System
}

func (u usageFS) GetDiskUsage(path string) (vfs.DiskUsage, error) {
	total := u.system.DiskBytes
	free := total
	if m := u.system.machineOf(path); m != nil {
		free = max(0, m.capacity-m.usedBytes())
	}
	return vfs.DiskUsage{TotalBytes: uint64(total), AvailBytes: uint64(free), UsedBytes: uint64(total - free)}, nil
}

func (s *System) hookDisks() {
	vfs.Default = usageFS{vfs.Default, s}
	hookCall = s.systemCall
	hookFile = func(op, path string, f *os.File, offset, n int64) error {
		if f == os.Stdout || f == os.Stderr {
			return nil
		}
		err := s.beforeFileCall(op, path, f, offset, n)
		if err != nil && op != "write" { // Package os wraps write errors itself, so wrap only the others.
			return &fs.PathError{Op: op, Path: path, Err: err}
		}
		return err
	}
}

// beforeFileCall runs before each file operation, and returns an error to make it fail. For "open", n holds the open flags.
func (s *System) beforeFileCall(op, path string, f *os.File, offset, n int64) error {
	p, m := Current(), s.machineOf(path)
	changes := op != "open" || n&int64(os.O_CREATE|os.O_TRUNC) != 0
	if p != nil {
		p.awaitResume()
		switch {
		case p.dead && changes:
			return syscall.EIO
		case op == "open" && n&syscall.O_DIRECT != 0: // Refuse O_DIRECT, so that runs do not depend on the real file system's support.
			return syscall.EINVAL
		case op == "write":
			return s.beforeWrite(p, m, f, offset, n)
		case s.FileFault != nil:
			if err := s.FileFault(op, path, 0); err != nil {
				return err
			}
		}
		if op == "truncate" || op == "open" && n&int64(os.O_TRUNC) != 0 {
			p.Machine.keepWritesTo(path)
		}
	}
	if m != nil && changes && op != "mkdir" {
		m.used = -1
	}
	return nil
}

func (s *System) beforeWrite(p *Process, m *Machine, f *os.File, offset, n int64) error {
	fd := int(f.Fd())
	var stat syscall.Stat_t
	if err := syscall.Fstat(fd, &stat); err != nil {
		return os.ErrClosed
	}
	if offset < 0 {
		flags, _, _ := syscall.RawSyscall(syscall.SYS_FCNTL, uintptr(fd), syscall.F_GETFL, 0)
		offset = stat.Size
		if flags&syscall.O_APPEND == 0 {
			var err error
			offset, err = syscall.Seek(fd, 0, io.SeekCurrent)
			must(err)
		}
	}
	if s.FileFault != nil {
		if err := s.FileFault("write", f.Name(), offset+n); err != nil {
			return err
		}
	}
	if !m.grow(offset + n - stat.Size) {
		return syscall.ENOSPC
	}
	s.record(p.Machine, int(n))
	s.spend(int(n >> 12))
	file := p.Machine.writtenFile(stat.Ino)
	if file == nil {
		own, err := syscall.Open(fdPath(fd), syscall.O_RDWR|syscall.O_CLOEXEC, 0)
		must(err)
		file = &writtenFile{inode: stat.Ino, fd: own}
		p.Machine.written = append(p.Machine.written, file)
	}
	undo := &overwrite{offset, make([]byte, max(0, min(n, stat.Size-offset))), -1}
	if offset+n > stat.Size {
		undo.size = stat.Size
	}
	if len(undo.old) > 0 {
		_, err := syscall.Pread(file.fd, undo.old, offset)
		must(err)
	}
	file.unsynced = append(file.unsynced, undo)
	return nil
}

func fdPath(fd int) string { return fmt.Sprint("/proc/self/fd/", fd) }

func pathOf(fd int) string {
	path, err := os.Readlink(fdPath(fd))
	must(err)
	return path
}

func (d *disk) writtenFile(inode uint64) *writtenFile {
	if i := slices.IndexFunc(d.written, func(f *writtenFile) bool { return f.inode == inode }); i >= 0 {
		return d.written[i]
	}
	return nil
}

// keepWritesTo makes the earlier writes to a file durable, because they cannot be undone across a truncation.
func (d *disk) keepWritesTo(path string) {
	var stat syscall.Stat_t
	if syscall.Stat(path, &stat) == nil && d.writtenFile(stat.Ino) != nil {
		d.writtenFile(stat.Ino).unsynced = nil
	}
}

// systemCall simulates fsync, fdatasync and fallocate.
func (s *System) systemCall(trap, fd, mode, size uintptr) (err syscall.Errno, done bool) {
	p := Current()
	if p == nil {
		return 0, false
	}
	p.awaitResume()
	var stat syscall.Stat_t
	if syscall.Fstat(int(fd), &stat) != nil || p.dead {
		return syscall.EIO, true
	}
	if trap == syscall.SYS_FALLOCATE {
		return s.allocate(int(fd), stat.Size, mode, int64(size)), true
	}
	file := p.Machine.writtenFile(stat.Ino)
	var last *overwrite // Only the writes before the call become durable.
	if file != nil && len(file.unsynced) > 0 {
		last = file.unsynced[len(file.unsynced)-1]
	}
	if p.Machine.OnSync != nil {
		p.Machine.OnSync()
	}
	length := p.Machine.syncTime()
	p.Syncs = append(p.Syncs, Sync{Path: pathOf(int(fd)), From: s.Elapsed(), To: s.Elapsed() + length})
	time.Sleep(length)
	if p.dead {
		return syscall.EIO, true
	}
	if last != nil {
		file.unsynced = file.unsynced[slices.Index(file.unsynced, last)+1:]
	}
	return 0, true
}

// allocate simulates fallocate by extending the file sparsely, which uses no memory. Only a store's reserve gets real
// blocks, because the store would otherwise spend processor time to fill it with random bytes.
func (s *System) allocate(fd int, size int64, mode uintptr, wanted int64) syscall.Errno {
	if mode != 0 || wanted <= size {
		return 0
	}
	path := pathOf(fd)
	if !s.machineOf(path).grow(wanted - size) {
		return syscall.ENOSPC
	}
	if !strings.HasPrefix(filepath.Base(path), "reserve.") {
		must(syscall.Ftruncate(fd, wanted))
	} else if _, _, errno := syscall.RawSyscall6(syscall.SYS_FALLOCATE, uintptr(fd), 0, 0, uintptr(wanted), 0, 0); errno != 0 {
		must(errno)
	}
	return 0
}

// loseUnsynced undoes a random number of each file's unsynced writes, newest first.
func (m *Machine) loseUnsynced() {
	for _, file := range m.written {
		for _, undo := range slices.Backward(file.unsynced[rand.N(len(file.unsynced)+1):]) {
			_, err := syscall.Pwrite(file.fd, undo.old, undo.offset)
			must(err)
			if undo.size >= 0 {
				must(syscall.Ftruncate(file.fd, undo.size))
			}
		}
		file.unsynced = nil
	}
	for _, other := range m.system.machines {
		other.used = -1
	}
}

func (d *disk) closeSyncedFiles() {
	d.written = slices.DeleteFunc(d.written, func(file *writtenFile) bool {
		var stat syscall.Stat_t
		must(syscall.Fstat(file.fd, &stat))
		if len(file.unsynced) > 0 && stat.Nlink > 0 {
			return false
		}
		must(syscall.Close(file.fd))
		return true
	})
}
