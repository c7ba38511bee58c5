//go:build gc && (amd64 || arm64) && !purego

package storedir

import (
	"syscall"
	_ "unsafe" // for go:linkname

	"github.com/cockroachdb/pebble/v2/vfs"
)

// yieldingFile is a file whose SyncData lets other goroutines have the processor at once. In an ordinary system call a
// goroutine keeps it until the runtime notices that the call blocks. With few
// processors, messages and results wait meanwhile (decision 48).
type yieldingFile struct{ vfs.File }

// withYieldingSync wraps a file of the operating system.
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

// fdatasync must not grow its stack, or call the race detector, while it has no processor.
//
//go:nosplit
//go:norace
func fdatasync(fd uintptr) syscall.Errno {
	entersyscallblock()
	_, _, errno := syscall.RawSyscall6(syscall.SYS_FDATASYNC, fd, 0, 0, 0, 0, 0)
	exitsyscall()
	return errno
}

// The runtime keeps these two for other packages: https://go.dev/issue/67401.

//go:linkname entersyscallblock runtime.entersyscallblock
func entersyscallblock()

//go:linkname exitsyscall runtime.exitsyscall
func exitsyscall()
