//go:build gc && (amd64 || arm64) && !purego

package storedir

import (
	"syscall"
	_ "unsafe" // for go:linkname

	"github.com/cockroachdb/pebble/v2/vfs"
)

// yieldingFile is a file whose SyncData immediately releases its processor to other goroutines. During an ordinary
// system call, a goroutine keeps the processor until the runtime notices that the call blocks. With few processors,
// that delays messages and results (decision 48).
type yieldingFile struct{ vfs.File }

// withYieldingSync wraps file in a yieldingFile, unless it is an in-memory file.
func withYieldingSync(file vfs.File) vfs.File {
	if file.Fd() == vfs.InvalidFd {
		return file
	}
	return yieldingFile{file}
}

func (f yieldingFile) SyncData() error {
	if errno := fdatasync(f.Fd()); errno != 0 {
		return errno
	}
	return nil
}

// fdatasync makes the system call without holding a processor. In that state it must not grow its stack or call the
// race detector, hence the directives.
//
//go:nosplit
//go:norace
func fdatasync(fd uintptr) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(syscall.SYS_FDATASYNC, fd, 0, 0, 0, 0, 0)
	exitsyscall()
	return errno
}

// The runtime keeps these two functions available for go:linkname: https://go.dev/issue/67401.

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()
