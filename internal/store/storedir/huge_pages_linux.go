//go:build !oarlock_portable

package storedir

import (
	"runtime"

	"golang.org/x/sys/unix"
)

// hugePageBytes is the size of a transparent huge page on amd64, and on arm64 with pages of 4 KiB.
const hugePageBytes = 2 << 20

// NewHugePages returns size bytes. A page uses memory only after its first write. Huge pages only add speed, so every
// failure to get them results in ordinary pages.
//
// The bytes are outside Go's heap, because MADV_HUGEPAGE would still apply there after Go has reused the memory.
func NewHugePages(size int) *HugePages {
	mapping, err := unix.Mmap(-1, 0, size+hugePageBytes, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_ANON|unix.MAP_PRIVATE)
	if err != nil {
		return &HugePages{Bytes: AlignedBytes(size)}
	}
	_ = unix.Madvise(mapping, unix.MADV_HUGEPAGE) // It fails if the kernel was built without them.
	_ = unix.Madvise(mapping, unix.MADV_DONTFORK) // Otherwise the first write after a fork of the host splits the page.
	pages := &HugePages{Bytes: alignedPart(mapping, size, hugePageBytes)}
	runtime.AddCleanup(pages, func(mapping []byte) { _ = unix.Munmap(mapping) }, mapping) // It fails only for a wrong address.
	return pages
}
